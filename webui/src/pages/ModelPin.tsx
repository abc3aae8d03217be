import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';
import { toFailure } from '../lib/api';
import { here, nameOfNode } from '../lib/cluster';
import { plural } from '../lib/format';
import { pinInWords, pinModel, unpinModel } from '../lib/memory';
import { sameModel } from '../lib/models';
import { useActionQueue } from '../lib/queue';
import { announce } from '../ui/announce';

/** ModelPin shows a model's pin, and sets or ends it. Among several nodes it first asks where. */
export function ModelPin({ name, ids }: { name: string; ids: string[] }): JSX.Element {
  const queue = useActionQueue();
  const button = useRef<HTMLButtonElement>(null);
  const failure = useSignal<string | null>(null);
  const choosing = useSignal(false);
  const pin = here.value?.pins?.find(({ model }) => sameModel(model, name));
  const act = (done: string, work: () => Promise<void>) =>
    queue.run(done, async () => {
      failure.value = null;
      try {
        await work();
        if (choosing.value) button.current?.focus();
        choosing.value = false;
        announce(`${name} is ${done}`);
      } catch (err) {
        failure.value = toFailure(err).message;
      }
    });
  const set = (where: number | string[]) => void act('pinned', () => pinModel(name, where));
  const asks = !pin && ids.length > 1;
  const press = () => {
    if (pin) void act('no longer pinned', () => unpinModel(pin.model));
    else if (asks) choosing.value = !choosing.value;
    else set(1);
  };
  return (
    <>
      <div class="on-node">
        <p class={pin?.problem ? 'hint misfit wrap' : 'hint wrap'}>{pin ? pinInWords(pin) : 'Not pinned'}</p>
        <button ref={button} type="button" class="button" aria-busy={queue.pending.value !== ''} aria-expanded={asks ? choosing.value : undefined} aria-label={`${pin ? 'Unpin' : 'Pin'} ${name}`} onClick={press}>
          {pin ? 'Unpin' : asks ? 'Pin…' : 'Pin'}
        </button>
      </div>
      {asks && choosing.value && <PinForm ids={ids} pin={set} />}
      {failure.value && (
        <p class="note bad" role="alert">
          {failure.value}
        </p>
      )}
    </>
  );
}

function PinForm({ ids, pin }: { ids: string[]; pin: (where: number | string[]) => void }) {
  const replicas = useSignal(1); // 0: the chosen nodes
  const chosen = useSignal<string[]>([]);
  const submit = (event: Event) => {
    event.preventDefault();
    pin(replicas.value || chosen.value);
  };
  return (
    <form class="row pin-form" onSubmit={submit}>
      <label class="check">
        <span>Keep it loaded on</span>
        <select value={replicas.value} onChange={(event) => (replicas.value = Number(event.currentTarget.value))}>
          {ids.map((_, i) => (
            <option key={i} value={i + 1}>
              any {plural(i + 1, 'machine')}
            </option>
          ))}
          <option value={0}>these machines:</option>
        </select>
      </label>
      {replicas.value === 0 &&
        ids.map((id) => (
          <label key={id} class="check">
            <input type="checkbox" checked={chosen.value.includes(id)} onChange={(event) => (chosen.value = event.currentTarget.checked ? [...chosen.value, id] : chosen.value.filter((other) => other !== id))} />
            <span>{nameOfNode(id)}</span>
          </label>
        ))}
      <button type="submit" class="button primary" disabled={replicas.value === 0 && chosen.value.length === 0}>
        Pin
      </button>
    </form>
  );
}
