// The last hour of a cluster, summed from GET /admin/history of each node.

export type Bucket = Partial<Record<'requests' | 'prompt_tokens' | 'cached_tokens' | 'ttft_seconds_sum' | 'ttft_seconds_max' | 'prefill_tokens' | 'decode_tokens', number>>;

export interface History {
  step_seconds: number;
  buckets: Bucket[]; // oldest first; the last one is still filling
}

/** Sample summarises a period. TTFT and hit rate are null if it had no request. */
export interface Sample {
  time: number; // of its start, in seconds since 1970
  decode: number | null; // tokens/s
  prefill: number | null;
  ttft: number | null; // mean, in ms
  ttftMax: number | null;
  hitRate: number | null; // percent of prompt tokens
}

/** samplesOf divides the hour into periods. Nodes are aligned by the age of their buckets, because their clocks may differ. */
export function samplesOf(histories: History[], periodSeconds: number, nowSeconds: number): Sample[] {
  const periods = Array.from({ length: 3600 / periodSeconds }, (): Bucket[] => []);
  for (const { buckets, step_seconds } of histories) {
    buckets.toReversed().forEach((bucket, age) => periods[Math.floor((age * step_seconds) / periodSeconds)]?.push(bucket));
  }
  const step = histories[0]?.step_seconds ?? periodSeconds;
  const end = Math.ceil(nowSeconds / step) * step;
  return periods.map((buckets, age) => summarise(buckets, end - (age + 1) * periodSeconds, periodSeconds)).toReversed();
}

function summarise(buckets: Bucket[], time: number, seconds: number): Sample {
  const sum = (field: keyof Bucket): number => buckets.reduce((total, bucket) => total + (bucket[field] ?? 0), 0);
  const [requests, prompt] = [sum('requests'), sum('prompt_tokens')];
  return {
    time,
    decode: sum('decode_tokens') / seconds,
    prefill: sum('prefill_tokens') / seconds,
    ttft: requests > 0 ? (1000 * sum('ttft_seconds_sum')) / requests : null,
    ttftMax: requests > 0 ? 1000 * Math.max(...buckets.map((bucket) => bucket.ttft_seconds_max ?? 0)) : null,
    hitRate: prompt > 0 ? (100 * sum('cached_tokens')) / prompt : null,
  };
}
