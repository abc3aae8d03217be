import { useEffect, useRef } from 'preact/hooks';
import { getJSON } from '../lib/api';
import { answering, at, requests, requestsVersion } from '../lib/cluster';
import type { RequestView } from '../lib/requests';
import { readStory } from '../lib/story';

const checkMilliseconds = 500;
const patienceMilliseconds = 30_000;
const recordsKept = 256; // by a node
const slack = 16; // requests that may end while the question is on its way

/** useStories gets the story of each finished request from the machine that received it. */
export function useStories(views: RequestView[]): void {
  const wanted = useRef(new Set<string>());
  wanted.current = new Set(views.map(({ id }) => id));
  useEffect(() => {
    const controller = new AbortController();
    const asking = new Set<string>();
    const check = (): void => {
      for (const [node, { ids, depth }] of requests.untold(wanted.current)) {
        if (asking.has(node) || !answering().includes(node)) continue;
        asking.add(node);
        void ask(node, ids, depth, controller.signal).finally(() => asking.delete(node));
      }
    };
    check();
    const timer = setInterval(check, checkMilliseconds);
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, []);
}

async function ask(node: string, ids: string[], depth: number, left: AbortSignal): Promise<void> {
  const signal = AbortSignal.any([left, AbortSignal.timeout(patienceMilliseconds)]);
  const path = at(node, `/admin/requests?limit=${Math.min(recordsKept, depth + slack)}`);
  const response = await getJSON<{ requests: { id: string; story?: unknown }[] | null }>(path, { background: true, signal }).catch(() => null);
  if (left.aborted) return;
  for (const id of ids) requests.tell(id, readStory(response?.requests?.find((record) => record.id === id)?.story));
  requestsVersion.value++;
}
