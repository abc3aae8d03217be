// What moves between machines now, from the events of running and recent requests.

import type { SeenNode } from '../lib/cluster';
import { bytes } from '../lib/format';
import type { RequestView } from '../lib/requests';

/** How long a finished flow stays on the map. Most take less than a second. */
const lingerMilliseconds = 15_000;

export interface Flow {
  kind: 'request' | 'kv' | 'shared' | 'failed';
  from: string; // node id
  to: string;
  text: string;
  live: boolean;
}

/** flowsOf keeps one flow of requests and one of KV for each pair of machines: a live one, or else the latest. requests has the latest first. */
export function flowsOf(nodes: SeenNode[], requests: RequestView[], now: number): Flow[] {
  const idOf = (name: string | undefined): string => nodes.find(({ member }) => member.name === name)?.member.id ?? '';
  const nodeOf = (id: string): SeenNode | undefined => nodes.find(({ member }) => member.id === id);
  const recent = (id: string, at: number): boolean => now - (nodeOf(id)?.look?.behind ?? 0) - at < lingerMilliseconds;
  const found = new Map<string, Flow>();
  const add = (flow: Flow): void => {
    if (flow.from === flow.to || !nodeOf(flow.from) || !nodeOf(flow.to)) return;
    const key = [flow.kind === 'request', ...[flow.from, flow.to].toSorted()].join();
    const known = found.get(key);
    if (!known || (flow.live && !known.live)) found.set(key, flow);
  };
  for (const { node, decode, ways, wayNode, moved, finished, lost } of requests) {
    const live = !finished && !lost;
    const [way] = ways;
    if (way && live && moved.length === 0) {
      const shared = way.kind === 'shared';
      add({ kind: shared ? 'shared' : 'kv', from: idOf(way.from), to: wayNode, text: shared ? 'reading together' : 'sending KV', live });
    }
    for (const transfer of moved.filter(({ to, at }) => recent(to, at))) {
      const ends = { from: idOf(transfer.from), to: transfer.to, live: false };
      if (!transfer.complete) add({ ...ends, kind: 'failed', text: 'KV cut short' });
      else if (transfer.shared) add({ ...ends, kind: 'shared', text: 'read together' });
      else add({ ...ends, kind: 'kv', text: `${bytes(transfer.bytes)} of KV` });
    }
    if (live || (finished && recent(node, finished.at))) add({ kind: 'request', from: node, to: idOf(decode), text: 'request', live });
  }
  return [...found.values()].toSorted((a, b) => Number(a.kind === 'request') - Number(b.kind === 'request'));
}
