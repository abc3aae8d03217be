// Requests, put together from the events of all nodes that had a part in one.

import { stagesOf, type Stage } from './pipeline';
import type { NodeEvent } from './status';
import { readStory, type Story } from './story';

/** Most requests that the page remembers: those that came last. */
export const requestsKept = 400;

/** How often a story is asked for: its record may follow its event, and an older release has none. */
const storyAttempts = 3;

/** The name of the key that a node generates says nothing about the app. */
const generatedKey = /^made(\/client)?$/;

export const outcomes: Record<string, string> = { stop: 'Completed', length: 'Reached the token limit', tool_calls: 'Ended with a tool call', cancelled: 'Cancelled', error: 'Failed', rejected: 'Rejected' };

export interface Score {
  node: string;
  seconds: number; // until the first token, as expected; 0: the policy does not look at time
  queue_seconds: number;
  fetch_seconds: number;
  prefill_seconds: number;
  why?: string; // it was no candidate
}

export interface Way {
  kind: string; // local, fetched, remote, shared
  from?: string;
}

/** Moved is a transfer of KV that has ended. */
export interface Moved {
  from: string; // name
  to: string; // id
  at: number; // ms since 1970, by the receiver's clock
  bytes: number;
  shared: boolean;
  complete: boolean;
}

export interface Finished {
  at: number; // ms since 1970, by the clock of its node
  endpoint: string;
  outcome: string;
  status: number;
  warning?: string; // what was ignored, dropped or truncated
  completion: number;
  ttft: number; // seconds
  seconds: number;
  decode: number;
}

export interface RequestView {
  id: string;
  node: string; // id of the node that took it
  model: string;
  app?: string;
  key?: string; // its name; only a node's record has it
  prompt: number; // tokens
  first: string; // name of the node that it was given to when it was placed
  decode: string; // name of the node that answers: another one than first if it moved
  source: string; // name of the node that computes the prompt; "local": the same
  reason: string;
  miss?: string; // where the prompt diverged from the earlier one
  scores: Score[];
  stages: Stage[]; // of the pipeline on which it started
  ways: Way[]; // the chosen one first
  wayNode: string; // id of the node that chose the way
  moved: Moved[];
  movedAfter: number; // tokens at its last failover; -1: none
  at: number; // ms since 1970 when it was placed, by the clock of its node
  heard: number; // ms since 1970 of the first event about it that came
  finished: Finished | null;
  story?: Story;
  asked: number; // for its story
  lost: boolean; // its node is gone, or has nothing under way any more, and never told the end
}

type Data = Record<string, unknown>;
const text = (data: Data, name: string) => (typeof data[name] === 'string' ? data[name] : '');
const number = (data: Data, name: string) => (typeof data[name] === 'number' ? data[name] : 0);
const list = (data: Data, name: string) => (Array.isArray(data[name]) ? (data[name] as Data[]).filter((entry) => typeof entry === 'object' && entry !== null) : []);

/** Requests holds at most requestsKept of them, by id. */
export class Requests {
  private readonly byID = new Map<string, RequestView>();

  /** take adds what an event says, and tells whether it was about a request. Events may come twice and in any order. */
  take(event: NodeEvent): boolean {
    const { kind, data } = event;
    const id = text(data, 'id');
    const part = parts[kind];
    if (part === undefined || id === '') return false;
    let known = this.byID.get(id);
    if (known === undefined) {
      known = blank(id, Date.parse(event.time));
      this.byID.set(id, known);
    }
    this.byID.set(id, { ...known, ...part(known, data, event) });
    if (this.byID.size > requestsKept) this.byID.delete(this.oldest());
    return true;
  }

  /**
   * list is all requests, the latest first; of those of one moment the one that was told last. Those of which only
   * another node has told, that gave KV for them, are left out: they may have ended long ago.
   */
  list(): RequestView[] {
    return [...this.byID.values()].filter(({ at, finished }) => at > 0 || finished !== null).reverse().sort((a, b) => when(b) - when(a));
  }

  /** lose marks the requests of a node that began before a moment and have no end; it tells whether there were any. The node may still tell of them. */
  lose(node: string, before = Infinity): boolean {
    let any = false;
    for (const [id, view] of this.byID) {
      if (view.node !== node || view.finished !== null || view.lost || view.at >= before) continue;
      this.byID.set(id, { ...view, lost: true });
      any = true;
    }
    return any;
  }

  /** untold lists, by node, those of the wanted requests whose story is to be asked for, and how many of the node's latest records cover them. */
  untold(wanted: ReadonlySet<string>): Map<string, { ids: string[]; depth: number }> {
    const ended = [...this.byID.values()].filter(({ finished }) => finished).sort((a, b) => b.finished!.at - a.finished!.at);
    const depths = new Map<string, number>();
    const out = new Map<string, { ids: string[]; depth: number }>();
    for (const { id, node, story, asked } of ended) {
      const depth = (depths.get(node) ?? 0) + 1;
      depths.set(node, depth);
      if (wanted.has(id) && !story && asked < storyAttempts) out.set(node, { ids: [...(out.get(node)?.ids ?? []), id], depth });
    }
    return out;
  }

  /** tell records the outcome of asking for a request's record. */
  tell(id: string, record: Data = {}): void {
    const view = this.byID.get(id);
    if (view) this.byID.set(id, { ...view, story: readStory(record.story), key: text(record, 'key').replace(generatedKey, ''), asked: view.asked + 1 });
  }

  /** restore adds a request from a node's records, which outlast its events and a restart. */
  restore(node: string, record: Data): void {
    const id = text(record, 'id');
    const ended = Date.parse(text(record, 'began')) + 1000 * number(record, 'seconds');
    if (!Number.isFinite(ended)) return;
    if (!this.byID.get(id)?.finished) this.take({ node, time: new Date(ended).toISOString(), kind: 'request_finished', data: { ...record, decode: record.node } });
    this.tell(id, record);
  }

  clear(): void {
    this.byID.clear();
  }

  private oldest(): string {
    let oldest: RequestView | undefined;
    for (const view of this.byID.values()) if (oldest === undefined || when(view) < when(oldest)) oldest = view;
    return oldest?.id ?? '';
  }
}

function blank(id: string, heard: number): RequestView {
  return { id, node: '', model: '', prompt: 0, first: '', decode: '', source: '', reason: '', scores: [], stages: [], ways: [], wayNode: '', moved: [], movedAfter: -1, asked: 0, at: 0, heard, finished: null, lost: false };
}

/** when a request began, in ms since 1970. */
export function when({ at, heard, finished }: RequestView): number {
  return at > 0 ? at : finished ? finished.at - finished.seconds * 1000 : heard;
}

const parts: Record<string, (known: RequestView, data: Data, event: NodeEvent) => Partial<RequestView>> = {
  request_placed: ({ decode }, data, { node, time }) => ({
    node,
    model: text(data, 'model'),
    prompt: number(data, 'prompt_tokens'),
    first: text(data, 'decode'),
    decode: decode || text(data, 'decode'),
    lost: false,
    source: text(data, 'prefill'),
    reason: text(data, 'reason'),
    stages: stagesOf(data.pipeline),
    scores: list(data, 'scores').map((score) => ({
      node: text(score, 'node'),
      seconds: number(score, 'seconds'),
      queue_seconds: number(score, 'queue_seconds'),
      fetch_seconds: number(score, 'fetch_seconds'),
      prefill_seconds: number(score, 'prefill_seconds'),
      why: text(score, 'why') || undefined,
    })),
    at: Date.parse(time) || 0,
  }),
  prefix_missed: (_, data) => ({ miss: text(data, 'reason') }),
  kv_way_chosen: (_, data, { node }) => ({
    ways: list(data, 'ways').map((way) => ({ kind: text(way, 'kind'), from: text(way, 'from') || undefined })),
    wayNode: node,
  }),
  kv_moved: ({ moved }, data, { node, time }) => {
    const one: Moved = { from: text(data, 'from'), to: node, at: Date.parse(time), bytes: number(data, 'bytes'), shared: number(data, 'layers') > 0, complete: data.outcome === 'complete' };
    // The same event may come again when the stream is opened anew.
    return { moved: moved.some((old) => old.from === one.from && old.at === one.at) ? moved : [...moved, one].slice(-8) };
  },
  request_moved: ({ movedAfter }, data) => (number(data, 'tokens') < movedAfter ? {} : { decode: text(data, 'to'), movedAfter: number(data, 'tokens') }),
  request_finished: (known, data, { node, time }) => ({
    node,
    lost: false,
    first: known.first || text(data, 'decode'),
    decode: known.decode || text(data, 'decode'),
    reason: known.reason || text(data, 'reason'),
    model: known.model || text(data, 'model').replace(/^none$/, '') || text((data.refused ?? {}) as Data, 'model'),
    app: text(data, 'app'),
    prompt: known.prompt || number(data, 'prompt_tokens'),
    finished: {
      at: Date.parse(time) || 0,
      endpoint: text(data, 'endpoint'),
      outcome: text(data, 'outcome'),
      status: number(data, 'status'),
      warning: text(data, 'warning') || undefined,
      completion: number(data, 'completion_tokens'),
      ttft: number(data, 'ttft_seconds'),
      seconds: number(data, 'seconds'),
      decode: number(data, 'decode_seconds'),
    },
  }),
};

/** speedOf is how fast an answer was written, in tokens per second; 0: too short to tell. */
export function speedOf({ finished }: RequestView): number {
  if (finished === null || finished.completion < 2) return 0;
  const seconds = finished.decode > 0 ? finished.decode : finished.ttft > 0 ? finished.seconds - finished.ttft : 0;
  return seconds > 0 ? (finished.completion - 1) / seconds : 0;
}

export interface Filter {
  words: string;
  outcome: string; // "": any; "running"; "failed"; "warning"
}

/** matches tells whether a request is what a person looks for: all words, anywhere in what is known of it. */
export function matches(view: RequestView, { words, outcome }: Filter, names: (node: string) => string): boolean {
  const ended = view.finished?.outcome ?? (view.lost ? 'lost' : 'running');
  const warning = view.finished?.warning ?? '';
  if (outcome === 'warning') {
    if (warning === '') return false;
  } else if (outcome === 'failed' ? !['error', 'rejected', 'cancelled', 'lost'].includes(ended) : outcome !== '' && ended !== outcome) return false;
  const all = [view.id, view.model, view.app, view.key, view.decode, view.source, view.reason, view.story?.summary, names(view.node), ...view.stages.map(({ node }) => node), ended, warning, view.finished?.endpoint ?? ''].join(' ').toLowerCase();
  return words
    .toLowerCase()
    .split(/\s+/)
    .every((word) => all.includes(word));
}
