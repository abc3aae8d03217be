import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { call, toFailure } from '../lib/api';
import { at, nodes, type SeenNode } from '../lib/cluster';
import { useActionQueue } from '../lib/queue';
import { online } from '../lib/status';
import { Alert } from '../ui/Alert';
import { announce } from '../ui/announce';
import { confirm } from '../ui/Dialog';

const pauseInWords = 'unloads its models and frees its cards; running responses move to other machines';
const roles = ['hybrid', 'prefill', 'decode', 'auto'];
const rolesInWords = 'auto follows --role or the planner';

/** MachineActions pauses, drains or removes a machine, and sets its role. */
export function MachineActions({ seen: { member, silent }, alone, voter }: { seen: SeenNode; alone: boolean; voter: boolean }): JSX.Element {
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
    const question = `${member.name} finishes its running requests; new requests go to the other machines until you resume it.`;
    if (on && !(await confirm('Drain this machine?', question, 'Drain'))) return;
    await act(on ? `${member.name} is draining` : `${member.name} accepts requests again`, () => call(at(member.id, '/admin/cluster/drain'), { json: { on } }));
  };
  const paused = member.state === 'paused';
  const pause = () => act(`${member.name} ${paused ? 'has resumed' : 'is paused'}`, () => call(at(member.id, '/admin/cluster/pause'), { json: { on: !paused } }));
  const remove = async () => {
    const question = `${member.name} no longer counts as part of the cluster. It rejoins if it comes back online.`;
    if (!(await confirm('Remove this machine?', question, 'Remove'))) return;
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
      <Alert text={failure.value} />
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
            <div class="row role-choice">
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
            </div>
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
