import type { JSX } from 'preact';
import { useEffect, useMemo, useState } from 'preact/hooks';
import { getJSON, toFailure } from '../lib/api';
import { answering, at, nameOfNode, type SeenNode } from '../lib/cluster';
import { milliseconds, rate } from '../lib/format';
import { asleep } from '../lib/status';
import { Chart, clock, valueOf, type Metric } from './Chart';
import { samplesOf, sinceFirstUse, type History } from './history';

const refreshMilliseconds = 10_000;
const fewestSamples = 20; // ten minutes
const compact = new Intl.NumberFormat('en', { notation: 'compact' }).format;
const ttft: Metric = { field: 'ttft', title: 'First token', colour: '#8c75cc', format: milliseconds, tick: (ms) => `${compact(ms / 1000)}s` };
const charted: Metric[] = [
  { field: 'decode', title: 'Writing, tokens/s', colour: '#2a9784', format: rate, tick: compact, summary: 'while working' },
  { field: 'prefill', title: 'Reading, tokens/s', colour: '#c08226', format: rate, tick: compact, summary: 'while working' },
  ttft,
  { field: 'hitRate', title: 'From the cache', colour: '#3f8fc5', format: (share) => `${Math.round(share)} %`, tick: (share) => `${share}%`, max: 100 },
];
const tabled: Metric[] = [...charted, { ...ttft, field: 'ttftMax', title: 'Slowest first token' }];

/** useHistories polls the reachable nodes. A string says why a node has no history. */
function useHistories(): Record<string, History | string> {
  const [histories, setHistories] = useState<Record<string, History | string>>({});
  const ids = answering().join();
  useEffect(() => {
    const controller = new AbortController();
    const read = async (id: string): Promise<void> => {
      const signal = AbortSignal.any([controller.signal, AbortSignal.timeout(refreshMilliseconds)]);
      const history = await getJSON<History>(at(id, '/admin/history'), { background: true, signal }).catch((err: unknown) => (toFailure(err).status === 404 ? 'older version' : 'unreachable'));
      if (!controller.signal.aborted) setHistories((old) => ({ ...old, [id]: history }));
    };
    const readAll = (): void => void (document.hidden || ids.split(',').map(read));
    setHistories((old) => Object.fromEntries(Object.entries(old).filter(([id]) => ids.split(',').includes(id))));
    readAll();
    const timer = setInterval(readAll, refreshMilliseconds);
    document.addEventListener('visibilitychange', readAll, { signal: controller.signal });
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [ids]);
  return histories;
}

/** LastHour charts the whole cluster's finished requests, and offers the same data as a table. */
export function LastHour({ seen }: { seen: SeenNode[] }): JSX.Element | null {
  const histories = useHistories();
  const { samples, rows, hour } = useMemo(() => {
    const known = Object.values(histories).filter((history) => typeof history !== 'string');
    const now = Date.now() / 1000;
    return { samples: sinceFirstUse(samplesOf(known, 30, now), fewestSamples), rows: samplesOf(known, 300, now).toReversed(), hour: samplesOf(known, 3600, now)[0]! };
  }, [histories]);
  const missing = seen.flatMap(({ member, silent }) => {
    const { id, state } = member;
    const reason = silent || state === 'failed' ? 'unreachable' : asleep(member) ? state : histories[id];
    return typeof reason === 'string' ? [`${nameOfNode(id)} (${reason})`] : [];
  });
  if (hour.ttft === null) return null; // no request, so nothing to chart
  return (
    <section aria-label="Last hour">
      <h2>Last hour</h2>
      <div class="charts">
        {charted.map((metric) => (
          <Chart key={metric.field} metric={metric} samples={samples} hour={hour} />
        ))}
      </div>
      {missing.length > 0 && <p class="hint">Excludes requests received by {missing.join(', ')}.</p>}
      <details>
        <summary>Show as a table</summary>
        <table class="hour">
          <caption>Five-minute intervals. A request is counted once it has finished.</caption>
          <thead>
            <tr>
              <th scope="col">From</th>
              {tabled.map(({ title }) => (
                <th key={title} scope="col">{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.map((row, i) => (
              <tr key={i}>
                <th scope="row">{clock(row.time)}</th>
                {tabled.map((metric) => (
                  <td key={metric.field}>{valueOf(metric, row)}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </details>
    </section>
  );
}
