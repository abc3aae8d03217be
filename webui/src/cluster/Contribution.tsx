import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { count, keyName, listOf, milliseconds, rate, seconds } from '../lib/format';
import { tokensOf, type Group, type Period, type Usage } from '../lib/usage';
import { Figure } from '../ui/Figure';
import { Sentence } from '../ui/Sentence';
import { Meter, Table } from '../ui/Table';

const periods: Record<Period, string> = { hour: 'Hour', day: 'Day', week: 'Week', month: 'Month' };
const groupings = { nodes: 'Machine', models: 'Model', keys: 'Key' };

const known = (value: number | undefined, format: (value: number) => string): string => (value ? format(value) : '–');

const speed = (value: number): string => `${rate(value)} tokens/s`;

const columns: Record<string, (group: Group) => string> = {
  Requests: (group) => count(group.requests ?? 0),
  Tokens: (group) => count(tokensOf(group)),
  Reading: (group) => known(group.prefill_tokens_per_second, speed),
  Writing: (group) => known(group.decode_tokens_per_second, speed),
  'First token': (group) => known(group.mean_ttft_seconds, (ttft) => milliseconds(1000 * ttft)),
  Asleep: (group) => known(group.asleep_seconds, seconds),
};

export function PeriodChoice({ period, choose }: { period: Period; choose: (period: Period) => void }): JSX.Element {
  return <Choice label="Period" options={periods} chosen={period} choose={choose} />;
}

const gained = ({ verdict, gain_seconds = 0, failed_without = 0 }: Group): boolean => Boolean(verdict) && (gain_seconds > 0 || failed_without > 0);
const adviceFor = ({ advice }: Usage, name: string): string | undefined => advice?.find((text) => text.startsWith(`${name} `));

/** Gain says what a machine is worth, and why if it did not help. The node withholds its verdict until it has enough data. */
export function Gain({ usage, name }: { usage: Usage | string | null; name: string }): JSX.Element | null {
  if (usage === null || typeof usage === 'string') return null;
  const own = usage.nodes.find((group) => group.name === name);
  const advice = adviceFor(usage, name);
  return (
    <>
      {own?.verdict && <p class={gained(own) ? 'note good' : 'hint'}>{own.verdict}</p>}
      {advice && <p class="note"><Sentence text={advice} /></p>}
    </>
  );
}

/** Contribution says who served the tokens, and what the caches saved. */
export function Contribution({ usage }: { usage: Usage | string | null }): JSX.Element {
  if (usage === null || typeof usage === 'string') return <p class="empty">{usage ?? 'Loading…'}</p>;
  const { total, summary, notes = [] } = usage;
  const used = tokensOf(total) > 0;
  const others = usage.nodes.filter((group) => !gained(group) && (group.verdict || adviceFor(usage, group.name)));
  const gain = ({ name }: Group): JSX.Element => <Gain key={name} usage={usage} name={name} />;
  return (
    <section class="contribution" aria-label="Contribution">
      {used && (
        <dl class="figures">
          <Figure name="Requests" value={count(total.requests ?? 0)} />
          <Figure name="Prompt tokens" value={count(total.prompt_tokens ?? 0)} />
          <Figure name="Tokens written" value={count(total.completion_tokens ?? 0)} />
          <Figure name="Mean first token" value={columns['First token']!(total)} />
        </dl>
      )}
      <div class={used || total.asleep_seconds ? 'card' : 'empty'}>
        {(used || Boolean(total.asleep_seconds)) && <Totals usage={usage} />}
        {usage.nodes.filter(gained).map(gain)}
        <p class="hint wrap">{[...summary, ...notes].join(' ')}</p>
        {others.length > 0 && (
          <details>
            <summary>How {listOf(others.map(({ name }) => name))} could help more</summary>
            {others.map(gain)}
          </details>
        )}
      </div>
    </section>
  );
}

function Totals({ usage }: { usage: Usage }): JSX.Element {
  const [grouping, setGrouping] = useState<keyof typeof groupings>('nodes');
  const groups = usage[grouping];
  const shown = Object.entries(columns).filter(([, format]) => groups.some((group) => format(group) !== '–'));
  return (
    <>
      <div class="row between">
        <h2>Share of the work</h2>
        <Choice label="Group by" options={groupings} chosen={grouping} choose={setGrouping} />
      </div>
      <Table
        columns={[groupings[grouping], 'Share', ...shown.map(([title]) => (grouping === 'nodes' && title === 'Requests' ? 'Answered' : title))]}
        rows={groups.map((group) => [grouping === 'keys' ? keyName(group.name) || 'no key' : group.name, <Meter key="share" share={group.share} text={`${Math.round(100 * group.share)}\u00a0%`} />, ...shown.map(([, format]) => format(group))])}
      />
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
