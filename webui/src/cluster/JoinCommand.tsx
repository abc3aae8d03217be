import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { useEffect } from 'preact/hooks';
import { getJSON, toFailure } from '../lib/api';
import { CommandLine } from './CommandLine';

interface Joining {
  command: string;
  secret: boolean;
  secret_file?: string;
  reason?: string;
}

/** JoinCommand shows how a machine that already has tandem joins with the cluster secret. */
export function JoinCommand(): JSX.Element {
  const joining = useSignal<Joining | null>(null);
  const failure = useSignal<string | null>(null);
  const get = async (secret: boolean): Promise<void> => {
    try {
      joining.value = await getJSON<Joining>('/admin/cluster/join', secret ? { json: { secret } } : { background: true });
      failure.value = null;
    } catch (err) {
      failure.value = toFailure(err).message;
    }
  };
  useEffect(() => void get(false), []);
  const shown = joining.value;
  return (
    <>
      {shown?.reason && <p class="note warn">{shown.reason}</p>}
      {shown && !shown.reason && (
        <>
          <p>A machine or container that already has tandem can also join with the cluster secret:</p>
          <CommandLine name="join" text={shown.command} />
          {shown.secret && <p class="note warn">Anyone with this secret can join the cluster and read its traffic.</p>}
          {shown.secret_file && (
            <p class="hint">
              This node stores the secret in <code class="wrap">{shown.secret_file}</code>.
            </p>
          )}
          <p>
            <button type="button" class="button" onClick={() => get(!shown.secret)}>
              {shown.secret ? 'Hide the secret' : 'Show the secret'}
            </button>
          </p>
        </>
      )}
      {failure.value && (
        <p class="note bad" role="alert">
          {failure.value}
        </p>
      )}
    </>
  );
}
