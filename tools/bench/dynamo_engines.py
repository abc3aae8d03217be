"""Replays requests on tandem's own path: real nodes with fake engines, in virtual time."""

import json
import os
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path

import dynamo_workers
from dynamo_results import ENGINES_ROUND_ROBIN, Answer, Stats, stats_of
from dynamo_workload import BLOCK_TOKENS, Request

# At 0.5 Gbit/s, KV arrives more slowly than any of the workers computes it, so none is fetched.
NO_TRANSFER = {"gigabits": 0.5, "flags": "--disagg never"}
SHARED = {"layers": 32, "width": 4096}  # of Llama 3.1 8B
VARIANTS: dict[str, dict[str, object]] = {
    ENGINES_ROUND_ROBIN: NO_TRANSFER | {"preset": "round-robin"},
    "engines, no transfer": NO_TRANSFER | {"preset": "cost"},
    "engines, 1 Gbit/s": {"gigabits": 1, "preset": "cost"} | SHARED,
    "engines, 10 Gbit/s, no shared prefill": {"gigabits": 10, "preset": "cost"},
    "engines, 10 Gbit/s": {"gigabits": 10, "preset": "cost"} | SHARED,
}


def worker(device: str) -> dict[str, float]:
    step_ms, context_ms = dynamo_workers.decode_times(device)
    return {"prefill_rate": dynamo_workers.prefill_rate(device), "step_ms": step_ms, "context_ms": context_ms}


@dataclass(frozen=True)
class Engines:
    program: Path  # the test binary of tools/bench/enginepath
    scratch: Path

    def stats(self, variant: str, devices: list[str], requests: list[Request]) -> Stats:
        plan, answers = self.scratch / "plan.json", self.scratch / "answers.json"
        sizes = {"slots": dynamo_workers.SLOTS, "cache_tokens": dynamo_workers.CACHE_TOKENS,
                 "kv_bytes": dynamo_workers.KV_BYTES, "block_tokens": BLOCK_TOKENS}
        load = {"workers": [worker(device) for device in devices], "requests": [asdict(r) for r in requests]}
        plan.write_text(json.dumps(VARIANTS[variant] | sizes | load))
        command = [self.program, "-test.run", "Replay", "-plan", plan, "-answers", answers]
        done = subprocess.run([str(part) for part in command], capture_output=True, text=True, timeout=1800, check=False,
                              env=os.environ | {"GOGC": "300"})
        if done.returncode:
            raise SystemExit(f"{variant} failed:\n{done.stdout[:2000]}{done.stderr[:2000]}")
        return stats_of([Answer(**row) for row in json.loads(answers.read_text())], len(requests))
