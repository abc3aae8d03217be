import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { useEffect } from 'preact/hooks';
import { getJSON, toFailure, type Failure } from '../lib/api';
import { route } from '../lib/router';
import { announce } from '../ui/announce';
import { CommandLine } from './CommandLine';
import { JoinCommand } from './JoinCommand';

interface Invitation {
  expires: string;
  shell?: string;
  powershell?: string;
  notes?: string[];
}

/** Invite creates the line that installs tandem on another machine and joins it to the cluster. */
export function Invite(): JSX.Element {
  const invitation = useSignal<Invitation | null>(null);
  const failure = useSignal<Failure | null>(null);
  const needsSecret = useSignal(false);
  const busy = useSignal(false);
  useEffect(() => void (route.value[1] === 'join' && document.getElementById('join')?.scrollIntoView()), []);
  const create = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    if (busy.value) return;
    const secret = String(new FormData(event.currentTarget as HTMLFormElement).get('secret') ?? '').trim();
    busy.value = true;
    failure.value = null;
    try {
      invitation.value = await getJSON<Invitation>('/admin/cluster/invite', { json: { secret } });
      announce('The invitation is ready.');
    } catch (err) {
      const refused = toFailure(err);
      if (refused.code !== 'needs_secret' || needsSecret.value) failure.value = refused;
      else announce('Enter the cluster secret.');
      needsSecret.value ||= refused.code === 'needs_secret';
    }
    busy.value = false;
  };
  const shown = invitation.value;
  return (
    <section id="join" class="card" aria-label="Add a machine">
      <h2>Add a machine</h2>
      <p>
        One line installs tandem on another machine and joins it to this cluster. <code>tandem invite</code> prints it too.
      </p>
      {/* A proxy can hide from the node that the browser uses plain HTTP. */}
      {isSecureContext ? (
        <form class="invite" onSubmit={create}>
          {needsSecret.value && (
            <label class="field">
              <span>Cluster secret</span>
              <input name="secret" type="password" autocomplete="off" required />
              <span class="hint">This node has no API key, so it asks for the secret. It is in the file secret in the data directory, and the first node prints it as NODE_SECRET.</span>
            </label>
          )}
          <button class="button" aria-busy={busy.value}>
            Create an invitation
          </button>
        </form>
      ) : (
        <p class="note warn">This page uses plain HTTP, where others could read an invitation or the secret. Run the command on a node, or open the page there at localhost.</p>
      )}
      {failure.value && (
        <p class="note bad" role="alert">
          {failure.value.message}
        </p>
      )}
      {shown && (
        <>
          <p class="note warn">Run one line on the new machine. It works once, until {new Date(shown.expires).toLocaleTimeString()}, for anyone who has it.</p>
          <CommandLine name="shell" text={shown.shell} />
          <CommandLine name="PowerShell" text={shown.powershell} />
          {shown.notes?.map((note) => (
            <p key={note} class="hint wrap">
              {note}
            </p>
          ))}
        </>
      )}
      <JoinCommand />
    </section>
  );
}
