import { useEffect, useRef } from 'preact/hooks';
import { getJSON } from '../lib/api';
import { answering, at, requests, requestsVersion } from '../lib/cluster';
import type { RequestView } from '../lib/requests';

const checkMilliseconds = 500;
const patienceMilliseconds = 30_000;
const recordsKept = 256; // by a node
const slack = 16; // requests that may end while the question is on its way

/** useStories gets so many earlier requests that each machine has recorded, and then the story of each that finishes. */
export function useStories(views: RequestView[], earlier = recordsKept): void {
  const wanted = useRef(new Set<string>());
  wanted.current = new Set(views.map(({ id }) => id));
  useEffect(() => {
    const controller = new AbortController();
    const asking = new Set<string>();
    const restored = new Set<string>();
    const check = (): void => {
      for (const node of answering().filter((id) => id !== '' && !restored.has(id) && !asking.has(id))) {
        asking.add(node);
        restored.add(node);
        void restore(node, earlier, controller.signal).finally(() => asking.delete(node));
      }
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

async function recordsOf(node: string, limit: number, left: AbortSignal): Promise<Record<string, unknown>[]> {
  const signal = AbortSignal.any([left, AbortSignal.timeout(patienceMilliseconds)]);
  const response = await getJSON<{ requests: Record<string, unknown>[] | null }>(at(node, `/admin/requests?limit=${limit}`), { background: true, signal }).catch(() => null);
  return response?.requests ?? [];
}

async function restore(node: string, limit: number, left: AbortSignal): Promise<void> {
  for (const record of await recordsOf(node, limit, left)) requests.restore(node, record);
  requestsVersion.value++;
}

async function ask(node: string, ids: string[], depth: number, left: AbortSignal): Promise<void> {
  const records = await recordsOf(node, Math.min(recordsKept, depth + slack), left);
  if (left.aborted) return;
  for (const id of ids) requests.tell(id, records.find((record) => record.id === id));
  requestsVersion.value++;
}
