// A node without API keys prints its address with a token, which lets this browser add machines.

import { getJSON } from './api';
import { replace } from './router';
import { read, write } from './settings';

let signingIn: Promise<void> = Promise.resolve();

/** ownerToken is undefined if this browser has never signed in. A restart of the node makes it invalid. */
export async function ownerToken(): Promise<string | undefined> {
  await signingIn;
  return read('owner') ?? undefined;
}

/** signInFromAddress exchanges the printed token at once, because an address stays in the history and in lists of processes. */
export function signInFromAddress(): void {
  const bearer = /^#owner=(\w+)$/.exec(location.hash)?.[1];
  if (!bearer) return;
  replace('chat');
  if (bearer === read('exchanged')) return; // the node would log a refusal
  signingIn = getJSON<{ token: string }>('/admin/sign-in', { json: {}, bearer, signal: AbortSignal.timeout(30_000) }).then(
    ({ token }) => {
      write('owner', token);
      write('exchanged', bearer);
    },
    () => {}, // only Add a machine needs the token, and says what to do without it
  );
}
