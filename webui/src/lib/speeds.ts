// What the nodes measured of themselves.

import type { SeenNode } from './cluster';
import { withoutLatest } from './models';

/** Speed is what one node measured of one model. 0 is not measured. */
export interface Speed {
  node: string; // name
  reading: number; // tokens/s
  writing: number; // tokens/s of one answer, beside the fewest others
}

/** speedsOf are the measured speeds by model, of models that some node has measured. */
export function speedsOf(nodes: SeenNode[]): Map<string, Speed[]> {
  const out = new Map<string, Speed[]>();
  for (const { member, look } of nodes) {
    for (const model of look?.status.models ?? []) {
      const readMs = model.rates?.prefill_ms ?? 0;
      const paces = (model.rates?.decode ?? []).filter(({ streams, ms }) => streams > 0 && ms > 0);
      if (readMs <= 0 && paces.length === 0) continue;
      const [pace] = paces.toSorted((a, b) => a.streams - b.streams);
      const speed = { node: member.name, reading: readMs > 0 ? 1000 / readMs : 0, writing: pace ? 1000 / pace.ms : 0 };
      const name = withoutLatest(model.name);
      out.set(name, [...(out.get(name) ?? []), speed]);
    }
  }
  return out;
}
