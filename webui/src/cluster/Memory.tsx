import type { JSX } from 'preact';
import { nodes, type SeenNode } from '../lib/cluster';
import { bytes, timeOfDay } from '../lib/format';
import { barsOf, byName, changeInWords, residentInWords, residentsOf } from '../lib/memory';
import { withoutLatest } from '../lib/models';
import { colourOf, MemoryBar } from './MemoryBar';

/** Memory shows what each machine holds, and why. It needs useLive. */
export function Memory(): JSX.Element {
  return <ul class="cards nodes">{nodes.value.map((node) => node.member.state !== 'left' && <MachineMemory key={node.member.id} node={node} />)}</ul>;
}

function MachineMemory({ node }: { node: SeenNode }): JSX.Element {
  const { member } = node;
  const memory = residentsOf(node);
  const changes = (member.memory_changes ?? []).toReversed();
  const failed = member.state === 'failed';
  return (
    <li class={failed ? 'card memory lost' : 'card memory'}>
      <h2 class="wrap">{member.name}</h2>
      {!memory && <p class="hint">{failed ? 'unreachable' : (member.detail ?? 'no report yet')}</p>}
      {memory &&
        barsOf(memory).map((bar) => (
          <div key={bar.label}>
            <p class="hint">
              {bar.label}: {bar.words}
              {bar.free !== undefined && `; ${bytes(bar.free)} free`}
            </p>
            <MemoryBar bar={bar} />
          </div>
        ))}
      {memory && byName(memory).length === 0 && <p class="hint">No model is loaded.</p>}
      {memory && (
        <ul class="residents">
          {byName(memory).map((resident, i) => (
            <li key={i}>
              <span class={`swatch ${colourOf(resident.name)}`} /> <strong>{withoutLatest(resident.name)}</strong> <span class="hint">{residentInWords(resident)}</span>
              {resident.reason && <p class="hint">Why loaded: {resident.reason}</p>}
            </li>
          ))}
        </ul>
      )}
      {changes.length > 0 && (
        <details>
          <summary>Recent loads and evictions</summary>
          <ol class="residents">
            {changes.map((change, i) => (
              <li key={i}>
                <time class="hint" dateTime={change.time}>
                  {timeOfDay(Date.parse(change.time))}
                </time>{' '}
                {changeInWords(change)}
              </li>
            ))}
          </ol>
        </details>
      )}
    </li>
  );
}
