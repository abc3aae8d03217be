import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { Contribution, Gain, PeriodChoice } from '../cluster/Contribution';
import { Diagnosis } from '../cluster/Diagnosis';
import { stateOf } from '../cluster/graph';
import { Invite } from '../cluster/Invite';
import { LastHour } from '../cluster/LastHour';
import { MachineLog } from '../cluster/MachineLog';
import { Topology } from '../cluster/Topology';
import { call, toFailure } from '../lib/api';
import { at, events, here, nameOfNode, nodes, self, streamFailure, useLive, type NodeLook, type SeenNode } from '../lib/cluster';
import { diagnose, hardwareOf, linksOf, memoryOf, type LinkRow } from '../lib/diagnosis';
import { age, bytes, count, linkRate, plural, rate } from '../lib/format';
import { takingOf } from '../lib/planner';
import { useActionQueue } from '../lib/queue';
import { runtimeOf } from '../lib/speculation';
import { describe, describeCrash, online, type Cluster, type ModelStatus, type NodeEvent } from '../lib/status';
import type { Pipeline } from '../lib/pipeline';
import { useUsage, type Period, type Usage } from '../lib/usage';
import { Curve } from '../ui/Curve';
import { confirm } from '../ui/Dialog';
import { announce } from '../ui/announce';
import { Page } from './Page';
import '../styles/cluster.css';

/** In a larger cluster, the actions of each node are collapsed. */
const fewNodes = 4;

/** ClusterPage shows each machine with its gain, the cluster's problems, and how to add a machine. */
export function ClusterPage() {
  useLive();
  const status = here.value;
  const seen = nodes.value;
  const period = useSignal<Period>('week');
  const usage = useUsage(period.value);
  return (
    <Page title="Cluster">
      {streamFailure.value && (
        <p class="note bad" role="alert">
          {streamFailure.value.message}
        </p>
      )}
      {status === null ? (
        !streamFailure.value && <p class="hint">Loading…</p>
      ) : (
        <>
          <Diagnosis findings={diagnose(status, seen)} />
          <section class="machines" aria-label="Machines">
            <div class="row between">
              <h2>Machines</h2>
              <PeriodChoice period={period.value} choose={(chosen) => (period.value = chosen)} />
            </div>
            <ul class="cards nodes">
              {seen.map((node) => (
                <NodeCard key={node.member.id} seen={node} cluster={status.cluster} usage={usage} alone={seen.length < 2} crowded={seen.length > fewNodes} />
              ))}
            </ul>
          </section>
          <Contribution usage={usage} />
          <Activity seen={seen} />
          <LastHour seen={seen} />
          {seen.length > 1 && <NetworkMap seen={seen} pipelines={status.pipelines ?? []} />}
          {seen.length > 1 && <Internals seen={seen} cluster={status.cluster} />}
          <Invite />
        </>
      )}
      {events.value.length > 0 && <EventList events={events.value} several={seen.length > 1} />}
    </Page>
  );
}

function Activity({ seen }: { seen: SeenNode[] }): JSX.Element {
  const told = seen.filter(({ look, silent }) => look !== null && !silent);
  const sum = (pick: (look: NodeLook) => number): number => told.reduce((total, { look }) => total + pick(look!), 0);
  const [running, queued] = [sum(({ status }) => status.requests.running), sum(({ status }) => status.requests.queued)];
  const rates = `decode ${rate(sum(({ rates }) => rates?.generated ?? 0))} tokens/s, prefill ${rate(sum(({ rates }) => rates?.computed ?? 0))} tokens/s`;
  return <p class="hint activity">{running + queued > 0 ? `Now: ${count(running)} running, ${count(queued)} queued; ${rates}.` : 'No request is running now.'}</p>;
}

/** NetworkMap is drawn only on demand. */
function NetworkMap({ seen, pipelines }: { seen: SeenNode[]; pipelines: Pipeline[] }): JSX.Element {
  const open = useSignal(false);
  return (
    <details class="internals" onToggle={(event) => (open.value = event.currentTarget.open)}>
      <summary>Map of the network</summary>
      {open.value && <Topology seen={seen} pipelines={pipelines} />}
    </details>
  );
}

function NodeCard({ seen, cluster, usage, alone, crowded }: { seen: SeenNode; cluster: Cluster | undefined; usage: Usage | string | null; alone: boolean; crowded: boolean }) {
  const { member, look, silent } = seen;
  const status = look?.status;
  const memory = status ? memoryOf(status) : null;
  const hardware = status ? hardwareOf(status) : '';
  const lost = member.state === 'failed' || member.state === 'left';
  const taking = takingOf(status?.planner);
  const facts = [
    member.detail,
    member.role,
    taking && `switching to ${taking}`,
    member.id === self.value ? 'this node' : '',
    member.id === cluster?.leader ? 'leader' : cluster?.voters?.includes(member.id) && !alone ? 'voter' : '',
    member.slept_seconds && `${age(member.slept_seconds)} asleep in all`,
    `version ${member.version}`,
  ];
  const crash = status?.engine?.last_crash;
  const actions = <NodeActions seen={seen} alone={alone} voter={cluster?.voters?.includes(member.id) ?? false} />;
  const collapsed = crowded && !lost;
  return (
    <li class={lost || silent ? 'card node lost' : 'card node'}>
      <div class="row between">
        <h3 class="wrap">{member.name}</h3>
        <span class={member.state === 'ready' && !silent ? 'badge on' : lost || silent ? 'badge off' : 'badge'}>{stateOf(seen)}</span>
      </div>
      <p class="hint wrap">{facts.filter(Boolean).join(' · ')}</p>
      <Gain usage={usage} name={member.name} />
      {memory && (
        <div class="tier">
          <span class="hint">{memory.words}</span>
          <progress aria-label={`Model memory of ${member.name}`} max={memory.max} value={Math.min(memory.used, memory.max)} />
        </div>
      )}
      {status?.models && status.models.length > 0 && <p class="hint wrap">Loaded: {status.models.map(({ name }) => name).join(', ')}</p>}
      {status?.disk && (
        <p class="hint">
          Disk: {bytes(status.disk.model_bytes)} of models, {bytes(status.kv?.disk_bytes ?? 0)} of cache, {bytes(status.disk.free_bytes)} free
        </p>
      )}
      {status && (
        <p class="hint">
          {count(status.requests.running)} running, {count(status.requests.queued)} queued {crash && <span class="badge off">{plural(status.engine!.crashes, 'engine crash', 'engine crashes')}</span>}
        </p>
      )}
      <details>
        <summary>
          {collapsed ? 'Details and actions' : 'Details'}
          <span class="offscreen"> of {member.name}</span>
        </summary>
        <p class="hint wrap">{[member.addr, hardware, status?.node.uptime_seconds && `up ${age(status.node.uptime_seconds)}`].filter(Boolean).join(' · ')}</p>
        {look?.rates && (
          <div class="speeds hint">
            <p>
              Decode <strong>{rate(look.rates.generated)}</strong> tok/s
              <Curve values={look.curve.map(({ generated }) => generated)} kind="decode" />
            </p>
            <p>
              Prefill <strong>{rate(look.rates.computed)}</strong> tok/s
              <Curve values={look.curve.map(({ computed }) => computed)} kind="prefill" />
            </p>
          </div>
        )}
        {status?.models?.map((model) => (
          <ModelLine key={model.name} model={model} />
        ))}
        {crash && (
          <p class="note bad">
            {describeCrash(crash)} ({new Date(crash.time).toLocaleString('en-GB')})
          </p>
        )}
        {collapsed && actions}
      </details>
      {online(member) && <MachineLog id={member.id} name={member.name} />}
      {!collapsed && actions}
    </li>
  );
}

function ModelLine({ model }: { model: ModelStatus }) {
  const known = model.prompt_tokens_computed + model.prompt_tokens_reused;
  const reused = known > 0 ? ` · ${Math.round((100 * model.prompt_tokens_reused) / known)} % cache hit rate` : '';
  return (
    <p class="hint wrap">
      <strong>{model.name}</strong>: {model.running} of {plural(model.slots, 'slot')} busy, {model.queued} queued · KV {count(model.kv_tokens)} in use and {count(model.resident_tokens)} cached of {count(model.kv_cells)} tokens{reused}
      {[model.layout, runtimeOf(model)].map((fact) => fact && ` · ${fact}`)}
    </p>
  );
}

const pauseInWords = 'unloads its models and frees its GPU; running responses move to other nodes';
const roles = ['hybrid', 'prefill', 'decode', 'auto'];
const rolesInWords = 'hybrid runs both prefill and decode; auto follows --role or the planner';

function NodeActions({ seen: { member, silent }, alone, voter }: { seen: SeenNode; alone: boolean; voter: boolean }) {
  const queue = useActionQueue();
  const failure = useSignal<string | null>(null);
  const chosen = useSignal<string | null>(null); // a role that it was not given yet
  const act = (done: string, work: () => Promise<unknown>) =>
    queue.run(done, async () => {
      failure.value = null;
      try {
        await work();
        announce(done);
      } catch (err) {
        failure.value = toFailure(err).message;
      }
    });
  const drain = async (on: boolean) => {
    const question = `${member.name} finishes its running requests; new requests go to the other nodes until you resume it.`;
    if (on && !(await confirm('Drain this node?', question, 'Drain'))) return;
    await act(on ? `${member.name} is draining` : `${member.name} accepts requests again`, () => call(at(member.id, '/admin/cluster/drain'), { json: { on } }));
  };
  const paused = member.state === 'paused';
  const pause = () => act(`${member.name} ${paused ? 'has resumed' : 'is paused'}`, () => call(at(member.id, '/admin/cluster/pause'), { json: { on: !paused } }));
  const remove = async () => {
    const question = `${member.name} loses its Raft vote. It rejoins if it comes back online.`;
    if (!(await confirm('Remove this node?', question, 'Remove'))) return;
    await act(`${member.name} is removed`, () => removeEverywhere(member.id));
  };
  const change = (role: string) =>
    act(role === 'auto' ? `${member.name} follows the plan again` : `${member.name} becomes ${role}`, async () => {
      await call(at(member.id, '/admin/cluster/role'), { json: { role } });
      if (chosen.value === role) chosen.value = null;
    });
  const there = online(member);
  return (
    <>
      {failure.value && (
        <p class="note bad" role="alert">
          {failure.value}
        </p>
      )}
      <div class="row" aria-busy={queue.pending.value !== ''}>
        {there && (
          <button type="button" class="button" disabled={silent} onClick={pause} title={paused ? undefined : pauseInWords} aria-label={`${paused ? 'Resume' : 'Pause'} ${member.name}`}>
            {paused ? 'Resume' : 'Pause'}
          </button>
        )}
        {there && !alone && !paused && (
          <>
            <button type="button" class="button" disabled={silent} onClick={() => drain(member.state !== 'draining')} aria-label={`${member.state === 'draining' ? 'Resume' : 'Drain'} ${member.name}`}>
              {member.state === 'draining' ? 'Resume' : 'Drain…'}
            </button>
            <label class="field inline role" title={rolesInWords}>
              <span class="hint">Role</span>
              <select value={chosen.value ?? member.role} disabled={silent} aria-label={`Role of ${member.name}`} onChange={(event) => (chosen.value = event.currentTarget.value)}>
                {roles.map((role) => (
                  <option key={role}>{role}</option>
                ))}
              </select>
            </label>
            <button type="button" class="button" disabled={silent || chosen.value === null} onClick={() => chosen.value !== null && change(chosen.value)} aria-label={`Set role for ${member.name}`}>
              Set
            </button>
          </>
        )}
        {(member.state === 'failed' || (member.state === 'left' && voter)) && (
          <button type="button" class="button" onClick={remove} aria-label={`Remove ${member.name}`}>
            Remove…
          </button>
        )}
      </div>
    </>
  );
}

/** removeEverywhere removes a failed node at every node that answers; the first refusal is told. */
async function removeEverywhere(node: string): Promise<void> {
  const there = nodes.value.filter(({ member, silent }) => member.id !== node && online(member) && !silent);
  const done = await Promise.allSettled(there.map(({ member }) => call(at(member.id, '/admin/cluster/remove'), { json: { node } })));
  const failed = done.find((one) => one.status === 'rejected');
  if (failed) throw failed.reason as Error;
}

/** Internals renders its tables only on demand: twelve nodes have 132 links. */
function Internals({ seen, cluster }: { seen: SeenNode[]; cluster: Cluster | undefined }): JSX.Element {
  const open = useSignal(false);
  return (
    <details class="internals" onToggle={(event) => (open.value = event.currentTarget.open)}>
      <summary>Links and Raft state</summary>
      {open.value && <Links rows={linksOf(seen)} />}
      {open.value && cluster && <Agreement cluster={cluster} />}
    </details>
  );
}

function Links({ rows }: { rows: LinkRow[] }) {
  return (
    <section aria-label="Links">
      <h2>Links</h2>
      {rows.length === 0 ? (
        <p class="hint">No link has been measured yet.</p>
      ) : (
        <table role="table" class="links stacked">
          <thead role="rowgroup">
            <tr role="row">
              <th role="columnheader" scope="col">From</th>
              <th role="columnheader" scope="col">To</th>
              <th role="columnheader" scope="col">Request transport</th>
              <th role="columnheader" scope="col">Latency (RTT)</th>
              <th role="columnheader" scope="col">KV transport</th>
              <th role="columnheader" scope="col">KV bandwidth</th>
            </tr>
          </thead>
          <tbody role="rowgroup">
            {rows.map((row) => (
              <tr role="row" key={row.from + row.to}>
                <td role="cell" data-label="From">{nameOfNode(row.from)}</td>
                <td role="cell" data-label="To">{nameOfNode(row.to)}</td>
                <td role="cell" data-label="Request transport">{row.transport || '–'}</td>
                <td role="cell" data-label="Latency (RTT)">{row.rttMs > 0 ? `${row.rttMs.toFixed(row.rttMs < 9.95 ? 1 : 0)} ms` : '–'}</td>
                <td role="cell" data-label="KV transport">{row.kv || '–'}</td>
                <td role="cell" data-label="KV bandwidth">
                  {row.goodput > 0 ? linkRate(row.goodput) : 'not measured'}{' '}
                  {row.slow && <span class="badge off">degraded</span>}
                  {row.others && <span class="hint"> ({row.others})</span>}
                  {row.problem && <span class="hint wrap"> last error: {row.problem}</span>}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </section>
  );
}

function Agreement({ cluster }: { cluster: Cluster }) {
  const voters = cluster.voters ?? [];
  const leader = cluster.leader ? `${nameOfNode(cluster.leader)} is the leader` : 'no leader';
  return (
    <section class="card" aria-label="Raft state">
      <h2>Raft state</h2>
      <p>
        {cluster.quorum ? `Quorum reached: ${leader}.` : `No quorum: ${leader}.`} {plural(voters.length, 'voter')}
        {voters.length > 0 && `: ${voters.map(nameOfNode).join(', ')}`}.{' '}
        {voters.length === 2 && 'With two voters, changes need both online; three voters tolerate one failure.'}
      </p>
      {cluster.id && (
        <p class="hint wrap">
          Cluster <code>{cluster.id}</code>
        </p>
      )}
    </section>
  );
}

function EventList({ events, several }: { events: readonly NodeEvent[]; several: boolean }) {
  return (
    <section aria-label="Events">
      <h2>Events</h2>
      <ol class="events" tabIndex={0} role="list">
        {events.map((event) => (
          <li key={event.time + event.kind + event.node}>
            <time class="hint" dateTime={event.time}>
              {clock(event.time)}
            </time>
            {several && <span class="hint">{nameOfNode(event.node)}: </span>}
            {describe(event, nameOfNode)}
          </li>
        ))}
      </ol>
    </section>
  );
}

function clock(time: string): string {
  const date = new Date(time);
  return Number.isNaN(date.getTime()) ? '' : date.toLocaleTimeString('en-GB');
}
