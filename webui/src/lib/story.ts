// What happened to a request, as the node tells it; see internal/story. The page adds nothing to it.

import { getJSON } from './api';

export interface Step {
  machine: string;
  kind: string;
  start: number; // seconds since the request arrived
  seconds: number;
  text: string;
  from?: string; // the machine that sent something for it
  failed?: boolean;
}

export interface Story {
  summary: string;
  notes: string[];
  seconds: number;
  ttft_seconds?: number;
  decode_seconds?: number;
  machines: string[];
  steps: Step[];
}

const isText = (value: unknown): value is string => typeof value === 'string';
const duration = (value?: number): number | undefined => (Number.isFinite(value) && Number(value) > 0 ? value : undefined);
const listOf = <T>(value: unknown, valid: (entry: unknown) => entry is T): T[] => (Array.isArray(value) ? value.filter(valid) : []);

function isStep(value: unknown): value is Step {
  const { machine, kind, text, start, seconds } = (value ?? {}) as Step;
  return [machine, kind, text].every(isText) && [start, seconds].every(Number.isFinite);
}

/** readStory checks a story from a node or from an imported file. */
export function readStory(value: unknown): Story | undefined {
  const { summary, notes, seconds, ttft_seconds, decode_seconds, machines, steps } = (value ?? {}) as Story;
  if (!isText(summary) || !Number.isFinite(seconds)) return undefined;
  return {
    summary,
    seconds,
    ttft_seconds: duration(ttft_seconds),
    decode_seconds: duration(decode_seconds),
    notes: listOf(notes, isText),
    machines: listOf(machines, isText),
    steps: listOf(steps, isStep),
  };
}

/** fetchStory asks about a request of this browser that has ended. */
export function fetchStory(id: string): Promise<Story | undefined> {
  return getJSON(`/v1/requests/${encodeURIComponent(id)}/story`, { background: true, signal: AbortSignal.timeout(30_000) }).then(readStory, () => undefined);
}
