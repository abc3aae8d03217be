// What the key of this browser may do.

import { effect, signal } from '@preact/signals';
import { apiKey, getJSON, keyChanges, reachable, setApiKey, toFailure } from './api';

/** The response of GET /auth/key. */
export interface Access {
  key_required: boolean;
  name?: string;
  scopes: string[];
  client_key?: string;
}

export type Scope = 'infer' | 'admin';

/** access is null until the node has been asked. */
export const access = signal<Access | null>(null);

export function may(scope: Scope): boolean {
  return access.value?.scopes.includes(scope) ?? false;
}

/** followAccess asks the node now, and again when the key changes or the node returns. */
export function followAccess(): void {
  let latest = 0;
  const ask = async (turn: number): Promise<void> => {
    const found = await getJSON<Access>('/auth/key').catch((err: unknown): Access => {
      if (toFailure(err).status === 401) return { key_required: true, scopes: [] };
      return access.peek() ?? { key_required: false, scopes: ['infer', 'admin'] }; // each page then reports the failure itself
    });
    if (turn === latest) access.value = found;
  };
  effect(() => {
    void keyChanges.value;
    if (reachable.value) void ask(++latest);
  });
}

/** clientKey is the key to give to programs, which can only use models; '' if there is none. */
export function clientKey(own: Access | null, key: string = apiKey()): string {
  return own?.client_key ?? (own?.key_required && own.scopes.join() === 'infer' ? key : '');
}

/** signOut forgets the key, and by reloading everything that was read with it. */
export function signOut(): void {
  setApiKey('', false);
  location.reload();
}
