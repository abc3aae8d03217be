import type { JSX } from 'preact';
import { nameOfNode } from '../lib/cluster';
import { undirected, type LinkRow } from '../lib/diagnosis';
import { linkRate } from '../lib/format';
import { Table } from '../ui/Table';

/** Networks names the network of every pair, also where the map has no room for a label. */
export function Networks({ links }: { links: LinkRow[] }): JSX.Element | null {
  if (!links.some(({ network }) => network)) return null;
  const rows = undirected(links).map(({ from, to, goodput }): [string, string, string] => {
    const pair = [from, to];
    const ends = links.filter((link) => link.network && pair.includes(link.from) && pair.includes(link.to));
    return [pair.map(nameOfNode).toSorted().join(' and '), networkOf(ends), goodput > 0 ? linkRate(goodput) : 'not measured'];
  });
  return (
    <details class="networks">
      <summary>Network of each pair</summary>
      <Table columns={['Machines', 'Network', 'Rate']} rows={rows.toSorted(([a], [b]) => a.localeCompare(b))} />
    </details>
  );
}

/** Each end names its own interface, so the two can differ. */
function networkOf(ends: LinkRow[]): string {
  const [first, second] = ends;
  if (!first) return 'not reported';
  return first.network === second?.network ? first.network : ends.map(({ network, to }) => `${network} (${nameOfNode(to)})`).join(', ');
}
