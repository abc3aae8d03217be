// What is right and wrong with the cluster, in sentences.

import type { SeenNode } from './cluster';
import { linkRate } from './format';
import { asleep, online, wire, type Link, type NodeStatus } from './status';
import { warningsOf } from './warnings';

export interface Finding {
  grade: 'warn' | 'bad';
  text: string;
}

/** diagnose says what a person should know, the worst first. */
export function diagnose(status: NodeStatus, nodes: SeenNode[]): Finding[] {
  const { node, cluster } = status;
  const out: Finding[] = [];
  const bad = (text: string) => out.push({ grade: 'bad', text });
  const warn = (text: string) => out.push({ grade: 'warn', text });
  const paused = nodes.some(({ member }) => member.id === node.id && member.state === 'paused');
  const sleepers = nodes.filter(({ member }) => asleep(member)).length;
  if (!node.ready && !paused) bad(`${node.name} (this machine) is not ready: ${node.reason ?? 'no reason reported'}.`);
  for (const { member, look, silent } of nodes) {
    const { name, state } = member;
    if (state === 'failed') bad(`${name} is unreachable. Its requests move to other machines. Restart it, or check its power and network.`);
    else if (state === 'draining') warn(`${name} is draining and accepts no new requests.`);
    else if (state === 'paused') warn(`${name} is paused (${member.detail}) and loads no models.`);
    else if (silent) warn(look === null ? `${name} has not reported its status yet: it may run an older version.` : `${name} has stopped reporting: the machine or its link is slow.`);
    if (member.id !== node.id && look !== null && !look.status.node.ready && state !== 'draining' && state !== 'paused') warn(`${name} is not ready: ${look.status.node.reason ?? 'no reason reported'}.`);
  }
  if (cluster && !cluster.quorum) {
    const missing = nodes.some(({ member, silent }) => member.state === 'failed' || silent);
    const why = `The machines cannot agree on changes${cluster.reason ? ` (${cluster.reason})` : ''}. Requests are still served; settings and roles cannot change.`;
    // The reason says what to do about missing nodes; without one they elect a leader, within a second or two.
    const awaited = /^no quorum: .*, missing (.*?); /.exec(cluster.reason ?? '')?.[1];
    if (awaited) warn(`Waiting for ${awaited}. Meanwhile chats work, and settings cannot be changed. If a machine is gone for good, \`tandem doctor\` has the remedy.`);
    else if (missing) bad(why);
    else if (sleepers === 0) warn(why); // a change wakes sleeping voters
  }
  for (const text of warningsOf(status, nodes)) warn(text);
  const versions = new Map<string, string[]>();
  for (const { member } of nodes) if (online(member)) versions.set(member.version, [...(versions.get(member.version) ?? []), member.name]);
  if (versions.size > 1) warn(`The machines run ${versions.size} versions: ${[...versions].map(([version, names]) => `${version} on ${names.join(', ')}`).join('; ')}. They are compatible; upgrade the older machines when you can.`);
  for (const { member, look } of nodes) {
    for (const link of look?.status.cluster?.links ?? []) {
      const from = nodes.find((other) => other.member.id === link.id);
      if (from === undefined || !online(from.member)) continue;
      if (link.kv?.some(({ used, slow }) => used && slow)) warn(`KV transfers from ${from.member.name} to ${member.name} run at less than half their earlier bandwidth: check the cable, port and switch.`);
      const failed = link.kv?.find(({ problem }) => problem);
      if (failed) warn(`Transport ${failed.transport.toUpperCase()} from ${from.member.name} to ${member.name} is failing: ${failed.problem}.`);
    }
  }
  return out.sort((a, b) => order[a.grade] - order[b.grade]);
}

const order = { bad: 0, warn: 1 };

export interface LinkRow {
  from: string; // id of the node that gives
  to: string;
  transport: string; // of requests and answers
  network: string; // as the receiving end names it; '' unknown
  rttMs: number;
  kv: string; // transport of KV; '' unknown
  goodput: number; // bytes/s on it; 0: not measured
  slow: boolean;
  problem: string;
  others: string; // further ways that were measured
}

/** linksOf is every way between two nodes, as its receiving end measured it. */
export function linksOf(nodes: SeenNode[]): LinkRow[] {
  const out: LinkRow[] = [];
  for (const { member, look } of nodes) {
    for (const link of look?.status.cluster?.links ?? []) {
      if (!nodes.some((other) => other.member.id === link.id && other.member.state !== 'left')) continue;
      out.push(row(link, member.id));
    }
  }
  return out;
}

const rank = ({ slow, goodput }: LinkRow): number => (slow ? 0 : goodput || Infinity);

/** undirected keeps the worse measured direction of each link. */
export function undirected(rows: LinkRow[]): LinkRow[] {
  const pairs = new Map<string, LinkRow>();
  for (const link of rows) {
    const key = [link.from, link.to].toSorted().join();
    const other = pairs.get(key);
    const worse = !other || rank(link) < rank(other) ? link : other;
    pairs.set(key, { ...worse, network: worse.network || link.network || (other?.network ?? '') });
  }
  return [...pairs.values()];
}

function row(link: Link, to: string): LinkRow {
  const used = link.kv?.find((way) => way.used && way.goodput > 0) ?? link.kv?.find((way) => way.goodput > 0);
  const others = (link.kv ?? []).filter((way) => way !== used && way.goodput > 0).map((way) => `${wire(way.transport)} ${linkRate(way.goodput)}`);
  return { from: link.id, to, transport: wire(link.transport), network: link.network ?? '', rttMs: link.rtt_ms, kv: used ? wire(used.transport) : '', goodput: used?.goodput ?? 0, slow: used?.slow === true, problem: link.problem ?? '', others: others.join(', ') };
}
