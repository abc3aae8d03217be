import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { count, milliseconds, rate, seconds } from '../lib/format';
import { estimate, tokensOf, type Group, type Period, type Usage } from '../lib/usage';

const periods: Record<Period, string> = { hour: 'Hour', day: 'Day', week: 'Week', month: 'Month' };
const groupings = { nodes: 'Node', models: 'Model', keys: 'Key' };

const known = (value: number | undefined, format: (value: number) => string): string => (value ? format(value) : '–');

const columns: Record<string, (group: Group) => string> = {
  Requests: (group) => count(group.requests ?? 0),
  Tokens: (group) => count(tokensOf(group)),
  'Prefill tok/s': (group) => known(group.prefill_tokens_per_second, rate),
  'Decode tok/s': (group) => known(group.decode_tokens_per_second, rate),
  'Mean TTFT': (group) => known(group.mean_ttft_seconds, (ttft) => milliseconds(1000 * ttft)),
  'Cache saved': (group) => estimate(group.cache_gain_seconds),
  Asleep: (group) => known(group.asleep_seconds, seconds),
};

export function PeriodChoice({ period, choose }: { period: Period; choose: (period: Period) => void }): JSX.Element {
  return <Choice label="Period" options={periods} chosen={period} choose={choose} />;
}

/** Gain says what a machine is worth, and why if it did not help. */
export function Gain({ usage, name }: { usage: Usage | string | null; name: string }): JSX.Element | null {
  if (usage === null || typeof usage === 'string') return null;
  const verdict = usage.nodes.find((group) => group.name === name)?.verdict;
  const advice = usage.advice?.find((text) => text.startsWith(`${name} `));
  return (
    <>
      {verdict && <p class="gain">{verdict}</p>}
      {advice && <p class="note warn">{advice.split('`').map((part, i) => (i % 2 === 1 ? <code key={i}>{part}</code> : part))}</p>}
    </>
  );
}

/** Contribution says who served the tokens, and what the caches saved. */
export function Contribution({ usage }: { usage: Usage | string | null }): JSX.Element {
  const read = usage !== null && typeof usage !== 'string';
  const hasTotals = read && (tokensOf(usage.total) > 0 || (usage.total.asleep_seconds ?? 0) > 0);
  return (
    <section class="card contribution" aria-label="Contribution">
      <p class="wrap">{read ? usage.summary.join(' ') : (usage ?? 'Loading…')}</p>
      {hasTotals && (
        <details>
          <summary>By node, model and key</summary>
          <Totals usage={usage} />
        </details>
      )}
      {read && usage.notes && usage.notes.length > 0 && <p class="hint">{usage.notes.join(' ')}</p>}
    </section>
  );
}

function Totals({ usage }: { usage: Usage }): JSX.Element {
  const [grouping, setGrouping] = useState<keyof typeof groupings>('nodes');
  const groups = usage[grouping];
  const shown = Object.entries(columns).filter(([title]) => title !== 'Asleep' || groups.some((group) => group.asleep_seconds));
  return (
    <>
      <table role="table" class="totals">
        <thead role="rowgroup">
          <tr role="row">
            {[groupings[grouping], 'Share of tokens', ...shown.map(([title]) => title)].map((title) => (
              <th key={title} role="columnheader" scope="col">{title}</th>
            ))}
          </tr>
        </thead>
        <tbody role="rowgroup">
          {groups.map((group) => (
            <tr role="row" key={group.name}>
              <th role="rowheader" scope="row">{group.name || 'no key'}</th>
              <td role="cell" class="part">
                <progress aria-hidden="true" value={group.share} /> {Math.round(100 * group.share)}&nbsp;%
              </td>
              {shown.map(([title, format]) => (
                <td key={title} role="cell" data-label={title}>{format(group)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      <div class="row between">
        <Choice label="Group by" options={groupings} chosen={grouping} choose={setGrouping} />
        <p class="hint">Speeds are per request, while it ran. ≈ marks an estimate from the measured prefill speed.</p>
      </div>
    </>
  );
}

function Choice<T extends string>({ label, options, chosen, choose }: { label: string; options: Record<T, string>; chosen: T; choose: (value: T) => void }): JSX.Element {
  return (
    <div class="choice" role="group" aria-label={label}>
      {(Object.keys(options) as T[]).map((value) => (
        <button key={value} type="button" aria-pressed={value === chosen} onClick={() => choose(value)}>
          {options[value]}
        </button>
      ))}
    </div>
  );
}
