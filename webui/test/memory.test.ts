import { describe, expect, it } from 'vitest';
import type { SeenNode } from '../src/lib/cluster';
import { awayInWords, barsOf, changeInWords, pinInWords, residentInWords, residentsOf } from '../src/lib/memory';
import type { Memory, Resident } from '../src/lib/status';

const coder: Resident = { name: 'coder', kind: 'model', host_bytes: 1e9, gpu_bytes: 6e9, pinned: true, reason: 'a pin' };
const stage: Resident = { name: 'big', kind: 'stage', host_bytes: 4e9, loading: true };
const head: Resident = { name: 'big', kind: 'pipeline', host_bytes: 0 };
const drawn = (memory: Memory) => barsOf(memory).map(({ label, parts, words }) => [label, words, ...parts.map(({ resident, share }) => `${resident.name} ${share}`)]);

describe('the memory of a node', () => {
  it('is a bar for each kind, in an order that evictions do not change', () => {
    expect(drawn({ host_bytes: 10e9, gpu_bytes: 8e9, residents: [coder, stage, head] })).toEqual([
      ['Cards', '5.6 GiB of 7.5 GiB', 'coder 0.75'],
      ['RAM', '4.7 GiB of 9.3 GiB', 'big 0.4', 'coder 0.1'],
    ]);
    expect(drawn({ host_bytes: 10e9, residents: null })).toEqual([['RAM', '0 B of 9.3 GiB']]);
  });

  it('never overflows, and has no free part if its capacity is unknown', () => {
    expect(drawn({ host_bytes: 2e9, residents: [stage] })).toEqual([['RAM', '3.7 GiB of 1.9 GiB', 'big 1']]);
    expect(drawn({ host_bytes: 2 ** 63, residents: [stage] })).toEqual([['RAM', '3.7 GiB used', 'big 1']]);
  });

  it('is inferred for an older node', () => {
    const pipelines = [{ model: 'big', stages: [{ node_id: 'n1', memory_bytes: 4e9 }, { node_id: 'n2', memory_bytes: 5e9 }] }];
    const older = { member: { id: 'n1' }, look: { status: { memory_bytes: 8e9, models: [{ name: 'small', memory_bytes: 2e9 }], pipelines } } } as SeenNode;
    expect(drawn(residentsOf(older)!)).toEqual([['RAM', '5.6 GiB of 7.5 GiB', 'big 0.5', 'small 0.25']]);
    expect(residentsOf({ ...older, look: null })).toBeNull();
  });

  it('explains each resident and change', () => {
    expect([coder, stage, head].map(residentInWords)).toEqual(['6.5 GiB · pinned', 'stage · 3.7 GiB · loading', 'pipeline head']);
    expect(changeInWords({ time: '', loaded: false, name: 'big', kind: 'stage', reason: 'its memory is needed for coder' })).toBe('Unloaded big (stage): its memory is needed for coder');
  });
});

it('says how far a pin is met, and why a model is away', () => {
  const pin = { model: 'm', replicas: 2, placed: ['a', 'b'], loaded: ['a', 'b'] };
  expect([pin, { ...pin, loaded: ['a'] }, { ...pin, placed: [], loaded: [], problem: 'it fits no node' }].map(pinInWords)).toEqual([
    'Pinned to a, b',
    'Pinned to a, b; loaded on 1 of 2 so far',
    'Pinned to 2 machines; it fits no node',
  ]);
  expect(awayInWords({ model: 'm', node: 'nas', disk: true })).toMatch(/^nas cannot reach its file/);
  expect(awayInWords({ model: 'm', node: 'nas' })).toBe('nas is unreachable.');
});
