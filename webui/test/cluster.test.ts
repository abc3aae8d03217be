import { expect, it } from 'vitest';
import { samplesOf, sinceFirstUse } from '../src/cluster/history';
import { layOut, pointOn, route } from '../src/cluster/layout';
import { processorOf } from '../src/cluster/machine';
import { locate } from '../src/lib/menu';
import type { NodeStatus } from '../src/lib/status';

it('lays out any cluster inside its frame, without overlaps or a link across a tile', () => {
  for (const width of [280, 310, 600, 610, 926, 1006]) {
    for (let count = 2; count <= 16; count++) {
      const layout = layOut(count, width);
      const boxes = layout.boxes.map((box) => ({ ...box, right: box.left + box.width, bottom: box.top + box.height }));
      const outside = boxes.filter((a) => a.left < -0.01 || a.top < -0.01 || a.right > width + 0.01 || a.bottom > layout.height || a.width < 200);
      const overlapping = boxes.filter((a) => boxes.some((b) => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom));
      const points = boxes.flatMap((_, to) => Array.from({ length: to }, (__, from) => [0.1, 0.5, 0.9].map((t) => pointOn(route(layout, from, to, 19), t))).flat());
      const hidden = points.filter(([x, y]) => x > width || boxes.some((a) => a.left < x && x < a.right && a.top < y && y < a.bottom));
      expect([boxes.length, outside, overlapping, hidden], `${count} nodes in ${width} px`).toEqual([count, [], [], []]);
    }
  }
});

it('weights TTFT by requests and the hit rate by tokens, and gives speeds while working', () => {
  const busy = { step_seconds: 30, buckets: [{ decode_tokens: 60, decode_seconds: 4 }, { requests: 3, prompt_tokens: 900, cached_tokens: 900, ttft_seconds_sum: 3, ttft_seconds_max: 2, decode_tokens: 300, decode_seconds: 20 }] };
  const cold = { step_seconds: 30, buckets: [{ requests: 1, prompt_tokens: 300, prefill_tokens: 300, prefill_seconds: 5, ttft_seconds_sum: 5, ttft_seconds_max: 5, decode_tokens: 30, decode_seconds: 10 }] };
  const older = { step_seconds: 30, buckets: [{ decode_tokens: 999 }] };
  expect(samplesOf([busy, cold, older], 30, 7190).slice(118)).toEqual([
    { time: 7140, decode: 15, prefill: null, ttft: null, ttftMax: null, hitRate: null },
    { time: 7170, decode: 11, prefill: 60, ttft: 2000, ttftMax: 5000, hitRate: 75 },
  ]);
  expect(samplesOf([busy, cold], 300, 7190).at(-1)).toMatchObject({ time: 6900, decode: 390 / 34, ttft: 2000 });
});

it('charts the time since the first request', () => {
  const lengths = [0, 50, 119].map((idleSince) => sinceFirstUse(samplesOf([{ step_seconds: 30, buckets: [{ requests: 1 }, ...Array.from({ length: idleSince }, () => ({}))] }], 30, 7190), 20).length);
  expect(lengths).toEqual([20, 52, 120]);
});

it('names processors briefly', () => {
  const names = ['Intel(R) Core(TM) i7-8700 CPU @ 3.20GHz', 'AMD Ryzen 9 7950X 16-Core Processor'].map((description) => processorOf({ devices: [{ kind: 'gpu', description: 'RTX 3090' }, { kind: 'cpu', description }] } as NodeStatus));
  expect(names).toEqual(['Intel Core i7-8700', 'AMD Ryzen 9 7950X 16-Core']);
});

it('keeps every address of the releases', () => {
  const paths = ['chat', 'cluster', 'requests', 'kv', 'models', 'usage', 'events', 'connect', 'keys'];
  expect([...paths, 'status', 'planner', 'memory', 'calc'].map((path) => locate([path]).current.path)).toEqual([...paths, 'cluster', 'cluster', 'cluster', 'models']);
});
