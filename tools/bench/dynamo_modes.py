"""The modes of dynamo_bench.py. Each returns whether its targets are met."""

import argparse
import hashlib
import itertools
import json
from dataclasses import replace
from pathlib import Path

from dynamo_engines import VARIANTS, Engines
from dynamo_live import Live
from dynamo_replay import AS_MOCK_WORKERS, WORKERS, Replay
from dynamo_results import (
    AGREEMENT,
    ENGINES_ROUND_ROBIN,
    FLEETS,
    REPLAY,
    SIM,
    SIM_ROUND_ROBIN,
    Case,
    Run,
    append_run,
    read_runs,
    summarize,
    with_virtual,
)
from dynamo_settings import settings_of
from dynamo_workload import Source, at_rate, write_mooncake

TUNING_SEEDS = [1, 2, 3]  # of Dynamo's settings
LOWEST_SEARCHED = 0.6  # lower loads use its settings, unless they have their own
OFFLINE_REQUESTS = 1500
# Round robin, the baseline of the offline check, has less capacity than the KV router and must not be overloaded.
OFFLINE_LOADS = [0.3, 0.5]
# At this load few requests wait, so the order in which an engine serves them matters little.
CALIBRATION_LOAD, CALIBRATION_REQUESTS = 0.3, 100
# The replay cannot search on unlike workers. There, these two run beside its best setting for equal ones.
UNLIKE_SETTINGS = ["dynamo:scale=1024:queue=0:order=wspt", "dynamo:scale=8:credit=2:queue=0:order=wspt"]


class Benchmark:
    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        args.directory.mkdir(parents=True, exist_ok=True)
        source = Source(args.mooncake, args.requests, args.shorten)
        self.replay = Replay(source, Path.home(), args.directory / "capacities.json")
        self.cases = [Case(*values) for values in itertools.product(args.fleets, args.traces, args.loads)]
        self.best: dict[str, list[str]] = json.loads(args.settings.read_text()) if args.settings.exists() else {}

    def offline(self) -> bool:
        replay = replace(self.replay, source=Source(self.args.mooncake, OFFLINE_REQUESTS, shorten=1))
        cases = [Case("equal", trace, load) for trace in self.args.traces for load in OFFLINE_LOADS]
        agreed = [replay.preset_agrees(self.args.node, case, self.args.seeds) for case in cases]
        return all(agreed)

    def calibrate(self) -> bool:
        engines = Engines(self.args.engines, Path.home())
        devices = dict.fromkeys(device for fleet in self.args.fleets for device in FLEETS[fleet])
        agreed = []
        for device, trace in itertools.product(devices, self.args.traces):
            seed = self.args.seeds[0]
            rate = CALIBRATION_LOAD * self.replay.capacity([device] * WORKERS, trace, seed)
            requests = at_rate(self.replay.source.requests(trace, seed)[:CALIBRATION_REQUESTS], rate)
            ours = engines.stats(ENGINES_ROUND_ROBIN, [device] * WORKERS, requests)
            mock = self.replay.stats(requests, None, device=device)
            agreed.append(abs(ours.mean / mock.mean - 1) <= AGREEMENT)
            print(f"{device}, {trace}: round robin on engines over mock workers {ours.mean / mock.mean:.2f}; "
                  f"within {AGREEMENT:.0%}: {'met' if agreed[-1] else 'MISSED'}\n  {ours}  engines\n  {mock}  mock")
        return all(agreed)

    def search(self) -> bool:
        for case in dict.fromkeys(replace(case, fleet="equal") for case in self.cases):
            self.best[str(case)] = self.replay.search(case, TUNING_SEEDS)
            self.args.settings.write_text(json.dumps(self.best, indent=2, sort_keys=True) + "\n")
        return True

    def dump(self) -> bool:
        for case, seed in itertools.product(self.cases, self.args.seeds):
            name = f"{case.fleet}-{case.trace}-{case.load:g}-{seed}.jsonl"
            print(write_mooncake(self.replay.workload(case, seed), self.args.directory / name))
        return True

    def routers(self, case: Case) -> list[str]:
        names = [name for name in self.args.routers if name != "best"]
        if "best" in self.args.routers:
            searched = str(replace(case, fleet="equal"))
            if searched not in self.best and case.load < LOWEST_SEARCHED:
                searched = str(Case("equal", case.trace, LOWEST_SEARCHED))
            if searched not in self.best:
                raise SystemExit(f"{self.args.settings} has no settings for {searched}; run the mode search first")
            names += self.best[searched] if case.fleet == "equal" else [self.best[searched][0], *UNLIKE_SETTINGS]
        return list(dict.fromkeys(names))

    def virtual(self) -> bool:
        args = self.args
        engines = Engines(args.engines, Path.home())
        build = hashlib.sha256(args.engines.read_bytes() + args.node.read_bytes()).hexdigest()[:8]
        method = f"{args.requests} requests, responses shortened {args.shorten}-fold, virtual time, build {build}"
        variants = [name for name in VARIANTS if args.variants in name]
        done = {(run.case, run.seed) for run in read_runs(args.virtual_results)
                if run.method == method and run.routers.keys() >= set(variants)}
        for seed, case in itertools.product(args.seeds, self.cases):
            if (case, seed) not in done:
                requests = self.replay.workload(case, seed)
                stats = {name: engines.stats(name, FLEETS[case.fleet], requests) for name in variants}
                for name, policy in ((SIM, "cost"), (SIM_ROUND_ROBIN, "round-robin")):
                    stats[name] = self.replay.simulate(args.node, requests, policy, case.fleet, AS_MOCK_WORKERS)
                if case.fleet == "equal":
                    peers = [name for name in self.routers(case) if name.startswith("dynamo")]
                    stats |= {REPLAY + name: self.replay.stats(requests, settings_of(name)) for name in peers}
                run = Run(case, seed, method, len(requests) / requests[-1].at, speed=1, late_p99_ms=0, late_max_ms=0,
                          cpu_share=0, routers=stats)
                append_run(args.virtual_results, run)
                print(run)
        return True

    def live(self) -> bool:
        args = self.args
        build = hashlib.sha256(args.node.read_bytes()).hexdigest()[:8]
        method = f"{args.requests} requests, responses shortened {args.shorten}-fold, speed {args.speed:g}, build {build}"
        programs = {"tandem": args.node, "release": args.release}
        routers = {case: self.routers(case) for case in self.cases}
        done = {(run.case, run.seed) for run in read_runs(args.results)
                if run.method == method and run.valid() and run.routers.keys() >= set(routers.get(run.case, []))}
        for seed, case in itertools.product(args.seeds, self.cases):
            if (case, seed) not in done:
                requests = self.replay.workload(case, seed)
                live = Live(programs, args.speed, args.directory / "logs", method)
                run = live.run(case, seed, requests, routers[case])
                append_run(args.results, run)
                print(run)
        return self.summary()

    def summary(self) -> bool:
        return summarize(with_virtual(read_runs(self.args.results), read_runs(self.args.virtual_results)))
