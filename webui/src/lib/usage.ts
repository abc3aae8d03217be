// The cluster's history, from GET /admin/usage. The node writes the sentences, so the CLI has the same.

import { useEffect, useState } from 'preact/hooks';
import { getJSON, toFailure } from './api';
import { changes, requestsVersion } from './cluster';

export type Period = 'hour' | 'day' | 'week' | 'month';

/** Group is the totals of one node, model or key. A missing number is 0, or was not measured. */
export interface Group {
  name: string;
  share: number; // of all tokens, from 0 to 1
  requests?: number;
  prompt_tokens?: number;
  cached_tokens?: number;
  completion_tokens?: number;
  verdict?: string; // of a machine: what would have happened without it; absent until there is enough data
  gain_seconds?: number;
  failed_without?: number;
  prefill_tokens_per_second?: number;
  decode_tokens_per_second?: number;
  mean_ttft_seconds?: number;
  asleep_seconds?: number;
}

export interface Usage {
  period: Period;
  summary: string[];
  advice?: string[];
  notes?: string[];
  total: Group;
  nodes: Group[];
  models: Group[];
  keys: Group[];
}

export function tokensOf({ prompt_tokens = 0, completion_tokens = 0 }: Group): number {
  return prompt_tokens + completion_tokens;
}

/** The history is read this soon after a request or a change, and otherwise every idleMilliseconds. */
const checkMilliseconds = 2000;
const idleMilliseconds = 30_000;

/** useUsage follows the history. It returns null at first, and a string if reading failed. It needs useLive. */
export function useUsage(period: Period): Usage | string | null {
  const [usage, setUsage] = useState<Usage | string | null>(null);
  useEffect(() => {
    const controller = new AbortController();
    let last = { version: -1, time: 0 };
    let reading = false;
    const check = async (): Promise<void> => {
      const version = requestsVersion.peek() + changes.peek();
      const current = version === last.version && Date.now() - last.time < idleMilliseconds;
      if (reading || current || document.hidden) return;
      last = { version, time: Date.now() };
      reading = true;
      const signal = AbortSignal.any([controller.signal, AbortSignal.timeout(idleMilliseconds)]);
      const result = await getJSON<Usage>(`/admin/usage?period=${period}`, { background: true, signal }).catch((err: unknown) => `Cannot read the history: ${toFailure(err).message}`);
      reading = false;
      if (!controller.signal.aborted) setUsage(result);
    };
    void check();
    const timer = setInterval(check, checkMilliseconds);
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [period]);
  return usage;
}
