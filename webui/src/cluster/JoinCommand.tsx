import { useSignal } from '@preact/signals';
import type { JSX } from 'preact';
import { useEffect } from 'preact/hooks';
import { access } from '../lib/access';
import { getJSON, toFailure } from '../lib/api';
import { Alert } from '../ui/Alert';
import { CommandLine } from './CommandLine';

interface Joining {
  address?: string;
  command: string;
  secret: boolean;
  secret_file?: string;
  reason?: string;
}

interface JoiningState {
  shown: Joining | null;
  failure: string | null;
  get: (secret: boolean) => Promise<void>;
}

/** useJoining reads where a new machine can join. */
export function useJoining(): JoiningState {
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
  return { shown: joining.value, failure: failure.value, get };
}

/** JoinCommand shows how a machine joins with the cluster secret. */
export function JoinCommand({ shown, failure, get }: JoiningState): JSX.Element {
  return (
    <>
      {shown && !shown.reason && (
        <details class="join">
          <summary>Join with the cluster secret instead</summary>
          <p>This suits containers and scripts. Unlike an invitation, the secret works until you rotate it.</p>
          <CommandLine name="join" text={shown.command} />
          {shown.secret && <p class="note warn">Anyone with this secret can join the cluster and read its traffic.</p>}
          {shown.secret_file && (
            <p class="hint">
              This machine stores the secret in <code class="wrap">{shown.secret_file}</code>.
            </p>
          )}
          {isSecureContext && access.value?.key_required && (
            <p>
              <button type="button" class="button" onClick={() => get(!shown.secret)}>
                {shown.secret ? 'Hide the secret' : 'Show the secret'}
              </button>
            </p>
          )}
        </details>
      )}
      <Alert text={failure} />
    </>
  );
}
