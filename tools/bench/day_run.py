"""One run of the day benchmark, in namespaces of its own. day.py starts it."""

import os
import pickle
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path

from day_holes import keep_holes
from day_homes import Setup
from day_machines import LlamaMachines, Machines, Programs, system
from day_results import Result
from day_work import Agent
from gpu_servers import cpu_seconds

# All processes of a run end with its first, and that with the benchmark.
ISOLATED = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]


@dataclass(frozen=True)
class Run:
    setup: Setup
    programs: Programs
    mode: str  # days, rates or check
    seed: int
    out: Path  # the result; the logs go beside it

    def start(self, work: Path, verbose: bool) -> subprocess.Popen[bytes]:
        (work / "run").write_bytes(pickle.dumps(self))
        return subprocess.Popen([*ISOLATED, sys.executable, __file__, work], stdout=None if verbose else subprocess.DEVNULL)


def play(run: Run, work: Path, result: Result, stack: ExitStack) -> None:
    kind = LlamaMachines if run.setup.program == "llama-server" else Machines
    machines = kind(run.setup, run.programs, run.seed, work, stack)
    agent = Agent(machines, run.seed)
    result.requests = agent.requests
    machines.start()
    if run.mode == "days":
        agent.two_days()
    elif run.mode == "rates":
        result.predicted = agent.rates()
    else:
        agent.title()
    machines.stop()


def main(work: Path) -> None:
    if os.getpid() != 1:
        raise SystemExit("this changes mounts and the network; run day.py instead")
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    run: Run = pickle.loads((work / "run").read_bytes())
    system("mount -t sysfs none /sys")  # for the counters of this namespace's link
    system("ip link set lo mtu 1500 up")
    keep_holes()
    result = Result(str(run.setup))
    began = time.monotonic()
    with ExitStack() as stack:
        try:
            play(run, work, result, stack)
        except (SystemExit, OSError, HTTPException) as e:
            result.error = str(e) or repr(e)
        result.wall = time.monotonic() - began
        result.cpu = cpu_seconds(os.getpid())
    for log in work.glob("*/*.log"):
        shutil.copy(log, run.out.with_suffix(f".{log.parent.name}.log"))
    result.save(run.out)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
