import { signal } from '@preact/signals';
import { useMemo } from 'preact/hooks';

/**
 * ActionQueue runs the actions of one group of controls in order. The controls stay enabled
 * meanwhile: a live update can show an action's result before its request returns, and a
 * disabled control would drop the next key press and lose the focus.
 */
export class ActionQueue {
  /** The name of the action queued last, until it finishes; otherwise ''. */
  readonly pending = signal('');
  private tail: Promise<void> = Promise.resolve();

  /** run queues an action, which reports its own errors. Repeating the pending one, as a double click does, has no effect. */
  run(name: string, action: () => Promise<void>): Promise<void> {
    if (this.pending.value === name) return this.tail;
    this.pending.value = name;
    const done: Promise<void> = this.tail.then(action, action).finally(() => {
      if (this.tail === done) this.pending.value = '';
    });
    this.tail = done;
    return done;
  }
}

export function useActionQueue(): ActionQueue {
  return useMemo(() => new ActionQueue(), []);
}
