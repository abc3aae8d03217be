// The last hour of a cluster, summed from GET /admin/history of each node.

export type Bucket = Partial<Record<'requests' | 'prompt_tokens' | 'cached_tokens' | 'ttft_seconds_sum' | 'ttft_seconds_max' | 'prefill_tokens' | 'decode_tokens' | 'prefill_seconds' | 'decode_seconds', number>>;

export interface History {
  step_seconds: number;
  buckets: Bucket[]; // oldest first; the last one is still filling
}

/** Sample summarises a period. A figure is null if no request had a part in it. */
export interface Sample {
  time: number; // of its start, in seconds since 1970
  decode: number | null; // tokens/s of one request, while it ran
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
  return periods.map((buckets, age) => summarise(buckets, end - (age + 1) * periodSeconds)).toReversed();
}

/** sinceFirstUse drops the idle start of the hour, but keeps at least so many samples. */
export function sinceFirstUse(samples: Sample[], least: number): Sample[] {
  const first = samples.findIndex(({ decode, prefill, ttft }) => (decode ?? prefill ?? ttft) !== null);
  return samples.slice(Math.max(0, Math.min(first - 1, samples.length - least)));
}

function summarise(buckets: Bucket[], time: number): Sample {
  const sum = (field: keyof Bucket): number => buckets.reduce((total, bucket) => total + (bucket[field] ?? 0), 0);
  const [requests, prompt] = [sum('requests'), sum('prompt_tokens')];
  return {
    time,
    decode: speedOf(buckets, 'decode'),
    prefill: speedOf(buckets, 'prefill'),
    ttft: requests > 0 ? (1000 * sum('ttft_seconds_sum')) / requests : null,
    ttftMax: requests > 0 ? 1000 * Math.max(...buckets.map((bucket) => bucket.ttft_seconds_max ?? 0)) : null,
    hitRate: prompt > 0 ? (100 * sum('cached_tokens')) / prompt : null,
  };
}

/** speedOf leaves out the buckets of older nodes, which have no times. */
function speedOf(buckets: Bucket[], phase: 'prefill' | 'decode'): number | null {
  const timed = buckets.filter((bucket) => bucket[`${phase}_seconds`]);
  const sum = (field: keyof Bucket): number => timed.reduce((total, bucket) => total + (bucket[field] ?? 0), 0);
  return timed.length > 0 ? sum(`${phase}_tokens`) / sum(`${phase}_seconds`) : null;
}
