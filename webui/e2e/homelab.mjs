// Sample data for the stand-in: twelve unlike machines, and an hour of traffic.

const machines = [
  ['attic', 'hybrid', 'NVIDIA GeForce RTX 4090', 24],
  ['cellar', 'prefill', 'NVIDIA GeForce RTX 3090', 24, 2],
  ['garage', 'decode', 'AMD Radeon RX 7800 XT (RADV NAVI32)', 16],
  ['rack-1', 'hybrid', 'NVIDIA GeForce RTX 3090', 24],
  ['rack-2', 'hybrid', 'NVIDIA GeForce RTX 3090', 24],
  ['rack-3', 'hybrid', 'Tesla P40', 24],
  ['studio', 'decode', 'Apple M2 Max', 24],
  ['living-room-workstation', 'prefill', 'NVIDIA GeForce RTX 4070', 12],
  ['office', 'decode', 'NVIDIA GeForce RTX 3060', 12],
  ['nas', 'hybrid'],
  ['nuc', 'hybrid'],
  ['laptop', 'hybrid', 'NVIDIA GeForce RTX 4060', 8],
];

export function homelab(aNode) {
  const nodes = machines.map(([name, role, description, gigabytes = 0, count = gigabytes ? 1 : 0], i) =>
    aNode(`n${i + 1}`, name, {
      role,
      gpus: Array.from({ length: count }, () => ({ kind: 'gpu', description, total_bytes: gigabytes * 2 ** 30 })),
      memory: 12e9 + count * gigabytes * 1e9,
      links: machines.map((_, k) => ({ id: `n${k + 1}`, transport: 'quic', rtt_ms: 0.4, kv: [{ transport: 'tcp', used: true, goodput: Math.max(i, k) < 6 ? 1170e6 : 117e6 }] })).filter((_, k) => k !== i),
    }),
  );
  nodes[0].models.push('big-120b');
  nodes[0].loaded.add('big-120b');
  nodes[1].speculation = { enabled: true, draft_tokens: 400, draft_tokens_accepted: 300 };
  nodes[2].engine = { crashes: 2, last_crash: { model: 'tandem-135m', cause: 'out_of_memory', error: 'the worker could not allocate 2.1 GB', time: new Date().toISOString() } };
  nodes[9].released = true; // has no /admin/history
  nodes[11].state = 'failed';
  const stages = [0, 3, 4, 5].map((k, i) => ({ node: nodes[k].name, node_id: nodes[k].id, first_layer: 9 * i, last_layer: 9 * i + 8, device: 'CUDA0', memory_bytes: 18e9 }));
  return { nodes, pipelines: [{ model: 'big-120b', head: 'attic', state: 'ready', reason: 'no single node has 72 GB', stages }] };
}

export function sampleHistory() {
  const buckets = Array.from({ length: 120 }, (_, i) => {
    const wave = 1 + 0.4 * Math.sin(i / 9) + 0.15 * Math.sin(i * 1.3);
    const cached = Math.round(60_000 - 9000 * wave);
    return i > 30 && i < 45 && i !== 38 ? {} : { requests: 2, prompt_tokens: 60_000, cached_tokens: cached, ttft_seconds_sum: 2 * wave, ttft_seconds_max: 1.5 * wave, prefill_tokens: 60_000 - cached, decode_tokens: 900 * wave, prefill_seconds: 2 * wave, decode_seconds: 20 };
  });
  return { step_seconds: 30, buckets };
}

const group = (name, share) => ({ name, share, requests: 200 * share, prompt_tokens: 90_000 * share, cached_tokens: 60_000 * share, completion_tokens: 10_000 * share, decode_tokens_per_second: 15, mean_ttft_seconds: 0.4 });

/** sampleUsage is a response of /admin/usage in which the last of several nodes did not help. */
export function sampleUsage(nodes, period) {
  const working = Math.max(1, nodes.length - 1);
  return {
    period,
    summary: [`In the last ${period}, ${nodes[0].name} served most tokens.`, 'The cache saved about 38 min 0 s of waiting.'],
    advice: nodes.slice(working).map(({ name }) => `${name} served no tokens: it does not have tandem-135m. \`tandem pull --all tandem-135m\` copies it there.`),
    notes: nodes.filter(({ released }) => released).map(({ name }) => `${name} keeps no history.`),
    total: group('', 1),
    nodes: nodes.map(({ name }, i) => (i < working ? { ...group(name, 1 / working), gain_seconds: 840, verdict: `Without ${name} you would have waited 14 min longer in the last ${period}.` } : { name, share: 0, asleep_seconds: 7200 })),
    models: [group('tandem-135m', 1)],
    keys: [group('laptop', 0.75), group('', 0.25)],
  };
}

const step = (machine, kind, start, seconds, text, more) => ({ machine, kind, start, seconds, text, ...more });

export const sampleStories = {
  cached: {
    summary: 'attic had 576 of 612 tokens in its cache, read the rest and wrote the answer.',
    seconds: 1,
    machines: ['attic'],
    steps: [step('attic', 'reading', 0, 0.2, 'reading 36 tokens'), step('attic', 'writing', 0.2, 0.8, 'writing 30 tokens')],
  },
  split: {
    summary: 'cellar read the prompt and sent 52 MiB to attic, which wrote the answer.',
    notes: ['attic was free.'],
    seconds: 4.4,
    machines: ['attic', 'cellar'],
    steps: [step('cellar', 'reading', 0, 2.2, 'reading 2,368 tokens'), step('attic', 'receiving', 0, 2.2, 'receiving 52 MiB from cellar', { from: 'cellar' }), step('attic', 'writing', 2.2, 2.2, 'writing 90 tokens')],
  },
  moved: {
    summary: 'garage became unreachable after 31 tokens, and attic took over.',
    seconds: 3,
    machines: ['attic', 'garage'],
    steps: [step('garage', 'writing', 0, 1, 'writing 31 tokens'), step('garage', 'interrupted', 1, 0.5, 'unreachable', { failed: true }), step('attic', 'writing', 1.5, 1.5, 'writing 59 tokens')],
  },
};
