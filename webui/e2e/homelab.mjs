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
    return i > 30 && i < 45 && i !== 38 ? {} : { requests: 2, prompt_tokens: 60_000, cached_tokens: cached, ttft_seconds_sum: 2 * wave, ttft_seconds_max: 1.5 * wave, prefill_tokens: 60_000 - cached, decode_tokens: 900 * wave };
  });
  return { step_seconds: 30, buckets };
}
