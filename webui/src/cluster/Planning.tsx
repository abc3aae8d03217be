import type { JSX } from 'preact';
import { here, nameOfNode, nodes } from '../lib/cluster';
import { listOf, milliseconds, rate } from '../lib/format';
import { speedsOf, type Speed } from '../lib/speeds';
import type { Cluster, Planner } from '../lib/status';
import { Pairs } from '../ui/Pairs';
import { Meter, Table } from '../ui/Table';
import { Settings } from './Settings';

/** Planning shows the reasons for the roles, the speeds that they follow from, and the cluster's settings. It needs useLive. */
export function Planning(): JSX.Element {
  const status = here.value;
  return (
    <>
      {status && (nodes.value.length > 1 ? <Roles planner={status.planner ?? {}} cluster={status.cluster} /> : <p class="empty">One machine does everything. With more, they elect a planner, which decides who reads and who writes.</p>)}
      {[...speedsOf(nodes.value)].map(([model, speeds]) => (
        <Speeds key={model} model={model} speeds={speeds} />
      ))}
      <Settings />
    </>
  );
}

function Roles({ planner, cluster }: { planner: Planner; cluster: Cluster | undefined }): JSX.Element {
  const advice = Object.entries(planner.says?.advice ?? {});
  const voters = (cluster?.voters ?? []).map(nameOfNode).toSorted();
  return (
    <section class="card" aria-label="Roles">
      <div class="row between">
        <h2>Roles</h2>
        <p class="hint">{cluster?.quorum && cluster.leader ? `${nameOfNode(cluster.leader)} is the planner, elected by ${listOf(voters)}` : 'No planner is elected now'}</p>
      </div>
      {advice.length > 0 && <p class="note">The planner advises: {advice.map(([name, role]) => `${name} as ${role}`).join(', ')}.</p>}
      {voters.length === 2 && <p class="hint">Changes need both machines. With three, one may be off.</p>}
      <Grounds planner={planner} />
    </section>
  );
}

function Grounds({ planner: { reason, reasons, forecast, history } }: { planner: Planner }): JSX.Element | null {
  const all = [...new Set([reason, ...(reasons ?? [])])].filter(Boolean);
  if (all.length === 0) return null;
  return (
    <details>
      <summary>Why these roles</summary>
      {all.map((text) => (
        <p key={text} class="reason">{text}</p>
      ))}
      {forecast && forecast.requests_per_second > 0 && (
        <Pairs
          pairs={[
            ['Expected first token', forecast.ttft_ms && milliseconds(forecast.ttft_ms)],
            ['Expected writing speed', forecast.itl_ms && `${rate(1000 / forecast.itl_ms)} tokens/s`],
            ['Expected load', forecast.utilisation && `${Math.round(100 * forecast.utilisation)} %`],
          ]}
        />
      )}
      {history && history.length > 0 && <Table columns={['Changed', 'Reason']} rows={history.toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time)).map((change) => [new Date(change.time).toLocaleString('en-GB'), change.reason])} />}
    </details>
  );
}

function Speeds({ model, speeds }: { model: string; speeds: Speed[] }): JSX.Element {
  const meter = (speed: Speed, kind: 'reading' | 'writing'): JSX.Element | string =>
    speed[kind] > 0 ? <Meter kind={kind} share={speed[kind] / Math.max(...speeds.map((other) => other[kind]))} text={`${rate(speed[kind])} tokens/s`} /> : 'not measured';
  return (
    <section class="card even" aria-label={`Speed of ${model}`}>
      <h2 class="wrap">Speed of {model}</h2>
      <Table columns={['Machine', 'Reading', 'Writing']} rows={speeds.map((speed) => [speed.node, meter(speed, 'reading'), meter(speed, 'writing')])} />
    </section>
  );
}
