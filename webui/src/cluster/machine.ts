// A machine's hardware, state and activity, in the words of the map.

import type { SeenNode } from '../lib/cluster';
import { rate } from '../lib/format';
import type { Pipeline } from '../lib/pipeline';
import type { Device, NodeStatus, Rates } from '../lib/status';
import type { Flow } from './flows';

export const roles: Record<string, string> = { prefill: 'reads prompts', decode: 'writes answers', hybrid: 'reads and writes' };

export function cardsOf(status: NodeStatus | undefined): Device[] {
  return (status?.devices ?? []).filter(({ kind }) => kind === 'gpu' || kind === 'igpu');
}

/** cardsInWords names cards briefly, such as "2× RTX 3090". */
export function cardsInWords(cards: Device[]): string {
  const names = cards.map(({ description, name }) => (description || name || 'GPU').replace(/NVIDIA |GeForce |Tesla |AMD |Radeon (?=RX)| ?\(.*?\)/g, ''));
  const counted = [...new Set(names)].map((name) => `${names.filter((other) => other === name).length}× ${name}`.replace(/^1× /, ''));
  return counted.join(' + ') || 'CPU';
}

/** processorOf names the CPU without its trademark signs and clock rate. */
export function processorOf(status: NodeStatus | undefined): string {
  const cpu = status?.devices?.find(({ kind }) => kind === 'cpu');
  return cpu?.description?.replace(/\((R|TM)\)| (Processor|CPU)\b| @.*/g, '').trim() ?? '';
}

const states: Record<string, string> = { alive: 'not ready', failed: 'unreachable', sleeping: 'asleep' };

export function stateOf({ member, silent }: SeenNode): string {
  return silent ? 'not reporting' : (states[member.state] ?? member.state);
}

export interface Activity {
  kind: 'reading' | 'writing' | 'kv' | 'measuring' | 'idle';
  text: string;
  curve?: Rates[]; // if not the machine's own
}

/** stageActivity is a machine's work on a split model. Only the model's head counts the tokens. */
function stageActivity(id: string, all: SeenNode[], pipelines: Pipeline[]): Activity | undefined {
  for (const { model, stages } of pipelines) {
    const ids = stages.map(({ node_id }) => node_id);
    if (!ids.includes(id)) continue;
    for (const { member, look } of all.filter(({ member: other }) => ids.includes(other.id))) {
      const { generated = 0, computed = 0 } = look?.modelRates?.get(model) ?? {};
      const running = look?.status.models?.find(({ name }) => name === model)?.running ?? 0;
      if (member.id === id || generated + computed + running === 0) continue;
      const kind = generated > 0 ? 'writing' : 'reading';
      return { kind, text: `${kind} with ${member.name}`, curve: look?.curve };
    }
  }
  return undefined;
}

/** activityOf says what a ready machine does. One that helps with a shared prefill has no request of its own. */
export function activityOf({ member: { id, role }, look }: SeenNode, flows: Flow[], all: SeenNode[], pipelines: Pipeline[]): Activity {
  const { generated = 0, computed = 0 } = look?.rates ?? {};
  // Every prefill ends with a token, also one for another machine.
  const writing = generated > 0 && (role !== 'prefill' || computed === 0);
  if (writing && computed > 10 * generated) return { kind: 'reading', text: 'reading and writing' };
  if (writing) return { kind: 'writing', text: `writing ${rate(generated)} tokens/s` };
  if (computed > 0) return { kind: 'reading', text: `reading ${rate(computed)} tokens/s` };
  const asStage = stageActivity(id, all, pipelines);
  if (asStage) return asStage;
  const flow = flows.find(({ kind, from, to, live }) => live && kind !== 'request' && (from === id || to === id));
  if (flow?.kind === 'shared') return { kind: 'reading', text: 'reading' };
  if (flow) return { kind: 'kv', text: flow.to === id ? 'receiving KV' : 'sending KV' };
  const { running = 0, queued = 0 } = look?.status.requests ?? {};
  if (look?.status.measuring) return { kind: 'measuring', text: 'measuring its speed' };
  return { kind: 'idle', text: running + queued > 0 ? 'busy' : 'idle' };
}
