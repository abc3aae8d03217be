// What each node holds in memory, and the pins that keep models there.

import { call } from './api';
import type { SeenNode } from './cluster';
import { bytes, plural } from './format';
import { sameModel, withoutLatest } from './models';
import type { Away, Memory, MemoryChange, Pin, Resident } from './status';

/** A larger capacity means that the node does not know it. */
const unknownBytes = 2 ** 50;

export function knownBytes(capacity = 0): number {
  return capacity < unknownBytes ? capacity : 0;
}

/** Bar is one kind of memory of a node. Shares are from 0 to 1. */
export interface Bar {
  label: 'RAM' | 'Cards';
  parts: { resident: Resident; share: number }[];
  words: string;
  /** free is the RAM that further models may take, in bytes. A report does not say what a game leaves of a card. */
  free?: number;
}

/** residentsOf is what a node holds. An older node reports only its models and stages. */
export function residentsOf({ member, look }: SeenNode): Memory | null {
  if (member.memory) return member.memory;
  if (!look) return null;
  const { models = [], pipelines = [], memory_bytes = 0 } = look.status;
  const stages = pipelines.flatMap(({ model, stages: all }) => all.filter(({ node_id }) => node_id === member.id).map((stage): Resident => ({ name: model, kind: 'stage', host_bytes: stage.memory_bytes ?? 0 })));
  const engines = models.map(({ name, memory_bytes: size }): Resident => ({ name, kind: pipelines.some(({ model }) => sameModel(model, name)) ? 'pipeline' : 'model', host_bytes: size }));
  return { host_bytes: memory_bytes, residents: [...engines, ...stages] };
}

/** budgetOf is what models take of a node's RAM and cards together, and may take; null if that is unknown. */
export function budgetOf(node: SeenNode): { used: number; max: number } | null {
  const memory = residentsOf(node);
  if (!memory || knownBytes(memory.host_bytes) <= 0) return null;
  return { used: byName(memory).reduce((sum, resident) => sum + sizeOf(resident), 0), max: memory.host_bytes + knownBytes(memory.gpu_bytes) };
}

function sizeOf({ host_bytes, gpu_bytes = 0 }: Resident): number {
  return host_bytes + gpu_bytes;
}

/** byName orders residents, so that they keep their places while their eviction order changes. */
export function byName(memory: Memory): Resident[] {
  return (memory.residents ?? []).toSorted((a, b) => a.name.localeCompare(b.name) || a.kind.localeCompare(b.kind));
}

export function barsOf(memory: Memory): Bar[] {
  const bar = (label: Bar['label'], field: 'host_bytes' | 'gpu_bytes'): Bar[] => {
    const held = byName(memory).filter((resident) => (resident[field] ?? 0) > 0);
    const used = held.reduce((sum, resident) => sum + resident[field]!, 0);
    const available = knownBytes(memory[field]);
    const capacity = (label === 'RAM' && knownBytes(memory.ram_bytes)) || available;
    const free = label === 'RAM' && available > 0 ? Math.max(0, available - used) : undefined;
    if (label === 'Cards' && used + capacity === 0) return [];
    const parts = held.map((resident) => ({ resident, share: resident[field]! / Math.max(used, capacity) }));
    return [{ label, parts, free, words: capacity > 0 ? `${bytes(used)} of ${bytes(capacity)}` : `${bytes(used)} used` }];
  };
  return [...bar('Cards', 'gpu_bytes'), ...bar('RAM', 'host_bytes')];
}

const kinds: Record<string, string> = { embeddings: 'embeddings', pipeline: 'pipeline head', stage: 'stage', replica: 'GPU replica' };

export function residentInWords(resident: Resident): string {
  const size = sizeOf(resident);
  return [
    kinds[resident.kind],
    size > 0 && bytes(size),
    resident.loading && 'loading',
    resident.pinned && 'pinned',
    resident.held && 'kept for an app',
  ]
    .filter(Boolean)
    .join(' · ');
}

export function changeInWords({ loaded, name, kind, reason }: MemoryChange): string {
  return `${loaded ? 'Loaded' : 'Unloaded'} ${withoutLatest(name)}${kinds[kind] ? ` (${kinds[kind]})` : ''}${reason ? `: ${reason}` : ''}`;
}

export function pinInWords({ replicas, placed, loaded, problem }: Pin): string {
  const where = placed.length > 0 ? `Pinned to ${placed.join(', ')}` : `Pinned to ${plural(replicas, 'machine')}`;
  if (problem) return `${where}; ${problem}`;
  return loaded.length < placed.length ? `${where}; loaded on ${loaded.length} of ${placed.length} so far` : where;
}

export function awayInWords({ node, disk }: Away): string {
  return disk ? `${node} cannot reach its file; is the disk mounted?` : `${node} is unreachable.`;
}

/** pinModel keeps a model loaded on so many nodes, or with a list of ids on all of those. */
export async function pinModel(model: string, where: number | string[]): Promise<void> {
  await call('/admin/models/pin', { json: typeof where === 'number' ? { model, replicas: where } : { model, nodes: where } });
}

export async function unpinModel(model: string): Promise<void> {
  await call('/admin/models/unpin', { json: { model } });
}
