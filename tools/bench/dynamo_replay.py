"""What runs in virtual time: capacity, the search for Dynamo's settings, and the check of our preset."""

import csv
import json
import statistics
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dynamo.llm import KvRouterConfig
from dynamo.replay.api import run_trace_replay

import dynamo_workers
import dynamo_workload
from dynamo_results import AGREEMENT, FLEETS, Answer, Case, Stats, quantile, stats_of
from dynamo_settings import OPTIONS, Settings, config_fields, is_allowed, name_of, settings_of
from dynamo_workload import Request, Source, at_rate, repeated, write_mooncake

WORKERS = 4
EQUAL_DEVICE = FLEETS["equal"][0]
AS_MOCK_WORKERS = ["--flat-at", str(dynamo_workers.TYPICAL_CONTEXT), "--kv-tokens", str(dynamo_workers.CACHE_TOKENS),
                   "--upstreams"]
SEARCH_STARTS: list[Settings] = [{}, {"scale": 8, "queue": 0, "order": "wspt"}]
SEARCHED = [key for key, option in OPTIONS.items() if option.field]  # the replay lacks the two-tier policy
SEARCH_GAIN = 0.99  # smaller gains are within the noise of Dynamo's random ties


@dataclass(frozen=True)
class Replay:
    source: Source
    scratch: Path
    capacities: Path  # keeps them, so that a resumed benchmark has the same rates

    def rows(self, requests: list[Request], settings: Settings | None, device: str = EQUAL_DEVICE,
             block_tokens: int = dynamo_workers.BLOCK_TOKENS) -> list[dict[str, Any]]:
        """Runs Dynamo's replay, which has only equal workers. No settings: round robin."""
        config = None if settings is None else KvRouterConfig(**config_fields(settings))
        report = run_trace_replay(write_mooncake(requests, self.scratch / "trace.jsonl"), num_workers=WORKERS,
                                  extra_engine_args=dynamo_workers.engine(device, self.scratch, block_tokens),
                                  router_mode="kv_router" if config else "round_robin", router_config=config,
                                  trace_block_size=dynamo_workload.BLOCK_TOKENS, capture_per_request=True)
        return [row for row in report.per_request if row["terminal_status"] == "completed"]

    def stats(self, requests: list[Request], settings: Settings | None,
              block_tokens: int = dynamo_workers.BLOCK_TOKENS, device: str = EQUAL_DEVICE) -> Stats:
        answers = [Answer(row["ttft_ms"] / 1000, row["itl_ms"], row["input_length"], row["reused_input_tokens"])
                   for row in self.rows(requests, settings, device, block_tokens)]
        return stats_of(answers, len(requests))

    def peak_throughput(self, requests: list[Request], device: str) -> float:
        """Raises the arrival rate until four such workers complete no more requests per second."""
        share = 0.98  # of the requests; the rest drain after the workers have begun to idle
        requests = repeated(requests, max(1, 1200 // len(requests)))
        peak = 0.0
        offered = WORKERS * dynamo_workers.prefill_rate(device) / statistics.fmean(r.prompt_tokens for r in requests)
        while True:
            rows = self.rows(at_rate(requests, offered), {"scale": 8}, device, dynamo_workload.BLOCK_TOKENS)
            completed = share * len(rows) / quantile([row["terminal_time_ms"] / 1000 for row in rows], share)
            if completed < 1.02 * peak:
                return max(peak, completed)
            peak, offered = completed, 1.3 * completed

    def capacity(self, devices: list[str], trace: str, seed: int) -> float:
        """In requests/s. Each worker adds a quarter of the peak throughput of four of its kind."""
        known: dict[str, float] = json.loads(self.capacities.read_text()) if self.capacities.exists() else {}
        keys = [f"{device} {trace} {seed} {self.source.count} {self.source.shorten}" for device in devices]
        for key, device in zip(keys, devices):
            if key not in known:
                known[key] = self.peak_throughput(self.source.requests(trace, seed), device)
                self.capacities.write_text(json.dumps(known, indent=1))
        return sum(known[key] for key in keys) / WORKERS

    def workload(self, case: Case, seed: int) -> list[Request]:
        capacity = self.capacity(FLEETS[case.fleet], case.trace, seed)
        return at_rate(self.source.requests(case.trace, seed), case.load * capacity)

    def search(self, case: Case, seeds: list[int]) -> list[str]:
        """Changes one option at a time while the mean TTFT falls, on the very requests of the live runs.

        Returns the settings with the lowest mean, with the lowest p95, and with the lowest mean without a queue.
        """
        workloads = [self.workload(case, seed) for seed in seeds]
        tried: dict[str, list[Stats]] = {}

        def score(settings: Settings, figure: str = "mean") -> float:
            name = name_of(settings)
            if name not in tried:
                tried[name] = [self.stats(requests, settings) for requests in workloads]
            return statistics.geometric_mean(getattr(stats, figure) for stats in tried[name])

        for start in SEARCH_STARTS:
            best, before = start, None
            while best != before:
                before = best
                for key in SEARCHED:
                    default = {k: v for k, v in best.items() if k != key}
                    variants = [default, *(best | {key: value} for value in OPTIONS[key].values)]
                    better = min(filter(is_allowed, variants), key=score)
                    if score(better) < SEARCH_GAIN * score(best):
                        best = better
        ranked = sorted(map(settings_of, tried), key=score)
        winners = [ranked[0], min(ranked, key=lambda s: score(s, "p95")), next(s for s in ranked if "queue" not in s)]
        print(f"{case}: geometric means of {len(seeds)} seeds; {len(tried)} settings tried")
        for settings in [{}, *winners]:
            figures = (f"{figure} {score(settings, figure):6.2f} s" for figure in ("mean", "p95", "worst"))
            print(f"  {', '.join(figures)}  {name_of(settings)}")
        return list(dict.fromkeys(map(name_of, winners)))

    def simulate(self, node: Path, requests: list[Request], policy: str, fleet: str = "equal",
                 flags: Sequence[str] = ()) -> Stats:
        """Runs `tandem sim` with a mocker's order of work, so that only the routers are compared."""
        each = self.scratch / "each.csv"
        trace = write_mooncake(requests, self.scratch / "trace.jsonl")
        subprocess.run([node, "sim", "--trace", trace, "--policy", policy, *flags,
                        "--nodes", ",".join(FLEETS[fleet]), "--steps", "fcfs", "--ram", "0", "--transfers", "off",
                        "--entries", "1", "--each", each], check=True, capture_output=True, timeout=600)
        answers = [Answer(float(row["ttft_ms"]) / 1000, float(row["itl_ms"]), int(row["input_tokens"]),
                          int(row["input_tokens"]) - int(row["computed_tokens"]))
                   for row in csv.DictReader(each.read_text().splitlines())]
        return stats_of(answers, len(requests))

    def preset_agrees(self, node: Path, case: Case, seeds: list[int]) -> bool:
        """Compares the preset in `tandem sim` with Dynamo's replay, each relative to its own round robin."""
        quotients = []
        for seed in seeds:
            requests = self.workload(case, seed)
            real = [self.stats(requests, settings, dynamo_workload.BLOCK_TOKENS) for settings in (Settings(), None)]
            ours = [self.simulate(node, requests, policy) for policy in ("dynamo", "round-robin")]
            real_ratio, our_ratio = real[0].mean / real[1].mean, ours[0].mean / ours[1].mean
            quotients.append(our_ratio / real_ratio)
            print(f"{case}, seed {seed}: mean TTFT over round robin: Dynamo {real_ratio:.3f}, preset {our_ratio:.3f}")
            names = ["replay, Dynamo", "replay, round robin", "sim, preset", "sim, round robin"]
            for stats, name in zip(real + ours, names):
                print(f"  {stats}  {name}")
        difference = statistics.median(quotients) - 1
        agrees = abs(difference) <= AGREEMENT
        print(f"{case}: median difference {difference:+.1%}; within {AGREEMENT:.0%}: {'met' if agrees else 'MISSED'}")
        return agrees
