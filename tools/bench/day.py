"""One coding agent's two days in homes with stand-in cards: default flags against the alternatives.

It needs root. Results are kept, so only the runs that are missing take time. See tools/bench/README.md.
"""

import argparse
import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

from day_homes import HOMES, KIB_PER_TOKEN, SIDES, Setup, generated
from day_machines import Programs
from day_results import Result, Row, load, report_days, report_rates
from day_run import Run
from gpu import absolute, positive
from gpu_cards import StandIn
from peer_setup import ROOT

# What a result depends on, besides its setup, its program and the engine.
METHOD = ["tools/e2e/testdata/faulty_gpu.c", "tools/bench/gpu_models.py", "tools/bench/day_machines.py",
          "tools/bench/day_work.py"]


@cache
def digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@cache
def engine_library(engine: Path) -> Path:
    for pattern in "libllama.so*", "usr/lib/*/libllama.so*":
        if found := sorted(engine.glob(pattern)):
            return found[0]
    raise SystemExit(f"--engine {engine} has no libllama.so; run `make engine`")


def needs(run: Run) -> tuple[float, float]:
    """Estimated GiB of the host's RAM and disk, mostly for prefix caches."""
    work = run.setup.work
    kv = 2 * work.longest * KIB_PER_TOKEN[work.model] / 2**20 + 4 if run.mode == "days" else 0.5
    if run.setup.program == "llama-server":
        return 3, 0
    tier = int(re.findall(r"--kv-ram[ =](\d+)GiB", f"--kv-ram 2GiB {run.setup.flags}")[-1])
    return len(run.setup.machines) * 0.7 + min(kv, tier * len(run.setup.machines)), kv


class Bench:
    def __init__(self, args: argparse.Namespace, work: Path) -> None:
        self.args = args
        self.work = work
        self.mode = "check" if args.check else "rates" if args.rates else "days"

    def run_of(self, setup: Setup) -> Run | None:
        """Its file is named after all that the result depends on. None: its program was not given."""
        args = self.args
        program = {"node": args.node, "release": args.release}.get(setup.program, engine_library(args.engine))
        if not program:
            return None
        if setup.program != "llama-server":
            setup = replace(setup, flags=f"{setup.flags} {args.tandem_flags}".strip())
        files = [program, engine_library(args.engine), *(ROOT / name for name in METHOD)]
        key = repr([setup.machines, setup.work, setup.flags, self.mode, args.seed, *map(digest, files)])
        out = args.out / f"{setup.work.model}-{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
        return Run(setup, Programs(program, args.engine, self.work / "gpu.so"), self.mode, args.seed, out)

    def result(self, setup: Setup) -> Result | None:
        run = self.run_of(setup)
        return load(run.out) if run else None

    def show(self, run: Run, requests: bool) -> None:
        if result := load(run.out):
            for request in result.requests if requests else []:
                print(f"{result.label} | {request}")
            print(f"{result.summary()} | {run.out.name}", flush=True)

    def complete(self, setups: list[Setup]) -> None:
        """Shows the results that were kept, and runs the other setups."""
        waiting: list[Run] = []
        for run in {run.out: run for run in map(self.run_of, reversed(setups)) if run}.values():
            kept = load(run.out)
            if self.args.print or kept and not kept.error and not self.args.again:
                self.show(run, self.args.verbose)
            else:
                waiting.insert(0, run)
        if waiting:
            print(f"{len(waiting)} runs are missing.", flush=True)
            StandIn.build(self.work / "gpu.so")
            self.run_all(waiting)

    def run_all(self, waiting: list[Run]) -> None:
        """Runs as many at once as --jobs, the RAM and the disk allow."""
        available = int(re.findall(r"MemAvailable:\s+(\d+)", Path("/proc/meminfo").read_text())[0])
        room = 0.9 * available / 2**20, 0.8 * shutil.disk_usage(self.work).free / 2**30
        running: dict[Run, subprocess.Popen[bytes]] = {}

        def fits(runs: list[Run]) -> bool:
            return len(runs) <= self.args.jobs and all(sum(needs(run)[i] for run in runs) <= room[i] for i in (0, 1))

        try:
            while waiting or running:
                for run in list(waiting):
                    if not running or fits([run, *running]):
                        waiting.remove(run)
                        (self.work / run.out.stem).mkdir()
                        running[run] = run.start(self.work / run.out.stem, self.args.verbose)
                time.sleep(0.5)
                for run in [run for run, process in running.items() if process.poll() is not None]:
                    if status := running.pop(run).returncode:
                        Result(str(run.setup), error=f"the run ended with status {status}").save(run.out)
                    shutil.rmtree(self.work / run.out.stem)
                    self.show(run, requests=False)
        finally:
            for process in running.values():
                process.kill()
                process.wait()

    def homes(self) -> bool:
        args = self.args
        setups = {name: {side: HOMES[name].setups(side, args.try_flags) for side in SIDES} for name in args.homes}
        selected = [setup for side in args.sides for sides in setups.values() for setup in sides[side]]
        self.complete(selected)
        if args.check:
            return not any(result and result.error for result in map(self.result, selected))
        return report_days({name: Row({side: list(map(self.result, sides[side])) for side in SIDES})
                            for name, sides in setups.items()})

    def rates(self) -> bool:
        setups = generated(self.args.seed, self.args.rates)
        self.complete(setups)
        return report_rates({str(setup).partition(": node")[0]: self.result(setup) for setup in setups})


def program(text: str) -> Path:
    if not os.path.isfile(text) or not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not a program; `make build` writes bin/node")
    return absolute(text)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--node", type=program, default=str(ROOT / "bin/node"), help="the binary to judge")
    add("--release", type=program, help="the binary of the last release; without it, that side is not run")
    add("--engine", type=lambda text: Path(text).resolve(), default=str(ROOT / "build/engine"))
    add("--homes", nargs="+", choices=list(HOMES), default=list(HOMES))
    add("--sides", nargs="+", choices=SIDES, default=SIDES, help="those to run; the table also has kept results of others")
    add("--try-flags", action="append", default=[], metavar="FLAGS", help="a further candidate for the best flags")
    add("--tandem-flags", default="", metavar="FLAGS", help="for every node of every side")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--rates", type=positive, metavar="N", help="checks the predicted rates in N generated homes instead")
    modes.add_argument("--check", action="store_true", help="only starts each side, and sends it one request")
    add("--seed", type=int, default=1, help="of the turns, and of generated homes")
    add("--jobs", type=positive, default=2 * (os.cpu_count() or 1), help="runs at once; they mostly sleep")
    add("--verbose", "-v", action="store_true", help="prints each request with its layout")
    add("--again", action="store_true", help="repeats the selected runs, although their results were kept")
    add("--print", action="store_true", help="prints the kept results, and runs nothing")
    add("--out", type=absolute, default=ROOT / "build/_bench-day", help="keeps results and logs")
    args = parser.parse_args()
    if os.geteuid() and not args.print:
        parser.error("it needs root, for namespaces")
    return args


def main() -> int:
    args = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    args.out.mkdir(parents=True, exist_ok=True)
    # The disk tier needs a disk, which /tmp may not be.
    with suppress(KeyboardInterrupt), tempfile.TemporaryDirectory(prefix="work-", dir=args.out) as work:
        bench = Bench(args, Path(work))
        return 0 if (bench.rates() if args.rates else bench.homes()) else 1
    return 130


if __name__ == "__main__":
    sys.exit(main())
