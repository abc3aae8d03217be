"""Rate and CPU time of KV pulls beside NIXL, the last release, and the floor that TCP and the cipher set.

Run it as root, with `make bench-transfer`. Each side moves the same 64 blocks of 1.4 MiB between two processes in two
network namespaces, over one veth pair. Both ends share this machine's cores, and the CPU time is their sum.
No engine runs; netlab.py measures whole nodes.
"""

import argparse
import ctypes
import os
import re
import select
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

sys.path.append(os.path.join(os.path.dirname(__file__), "../e2e"))
import netns

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
BUILD = ROOT / "build/transfer"
HOSTS = {"holder": "10.78.0.1", "puller": "10.78.0.2"}
# Installed without dependencies: NIXL declares torch, which transfers between DRAM do not use.
WHEELS = ["nixl-cu12==1.6.0", "numpy==2.6.0"]
NIXL = BUILD / "-".join(WHEELS).replace("==", "-")
TIMEOUT = 120


@dataclass
class Side:
    holder: list[str | Path]
    puller: list[str | Path] | None = None  # None: the same command
    env: dict[str, str] = field(default_factory=dict)


class Sample(NamedTuple):
    rate: float  # MB/s
    cpu: float  # s/GB


def run(*command: str | Path, cwd: Path = ROOT) -> None:
    subprocess.run(command, check=True, timeout=1800, cwd=cwd)


def prepare(release: str) -> None:
    """Installs NIXL, and builds pullend from this source and from the release's."""
    commits = dict(re.findall(r"^(\S+)[ \t]+(\w+)", (ROOT / "VERSIONS").read_text(), re.MULTILINE))
    if release not in commits:
        raise SystemExit(f"--release is {release}; choose one of {', '.join(commits)}")
    if not NIXL.exists():
        run(sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--only-binary", ":all:",
            "--target", NIXL, *WHEELS)
    run("go", "build", "-o", BUILD / "pullend", HERE / "pullend")
    source = BUILD / "source"  # a fixed path, so that Go's build cache applies
    source.mkdir(exist_ok=True)
    try:
        run("git", "archive", "--output", source / "source.tar", commits[release])
        run("tar", "-xf", "source.tar", cwd=source)
        shutil.copytree(HERE / "pullend", source / "pullend", ignore=shutil.ignore_patterns("cable.go"))
        run("go", "build", "-o", BUILD / f"pullend-{release}", "./pullend", cwd=source)
    finally:
        shutil.rmtree(source)


def all_sides(release: str) -> dict[str, Side]:
    new, old = BUILD / "pullend", BUILD / f"pullend-{release}"
    nixl: list[str | Path] = [sys.executable, HERE / "nixl_end.py"]
    ucx = {"PYTHONPATH": str(NIXL), "UCX_TLS": "tcp", "UCX_NET_DEVICES": "eth0", "NIXL_LOG_LEVEL": "ERROR",
           "OPENBLAS_NUM_THREADS": "1"}
    segments = {"UCX_TCP_TX_SEG_SIZE": "1m", "UCX_TCP_RX_SEG_SIZE": "1m"}
    return {
        "tandem": Side([new, "pull"]),
        "tandem-cable": Side([new, "cable"]),
        "release": Side([old, "pull"]),
        "nixl": Side([*nixl, "spin"], env=ucx),
        "nixl-waiting": Side([*nixl, "wait"], env=ucx),
        "nixl-tuned": Side([*nixl, "wait"], env=ucx | segments),
        "tcp": Side([new, "tcp"]),
        "tcp+cipher": Side([new, "cipher"]),
        "from-release": Side([old, "pull"], [new, "pull"]),
        "to-release": Side([new, "pull"], [old, "pull"]),
    }


@dataclass
class End:
    """A holder or a puller. pullend/main.go describes their lines."""

    process: subprocess.Popen[str]

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def receive(self) -> str:
        output = self.process.stdout
        assert output
        readable, _, _ = select.select([output], [], [], TIMEOUT)
        line: str = output.readline() if readable else ""
        if not line:
            raise SystemExit(f"{self.process.args!r} exited, or was silent for {TIMEOUT} s")
        return line.strip()

    def cpu_seconds(self) -> float:
        clock = ctypes.c_int()
        if error := netns.LIBC.clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        return time.clock_gettime(clock.value)


@contextmanager
def start(role: str, command: list[str | Path], env: dict[str, str]) -> Iterator[End]:
    with subprocess.Popen([*netns.prefix(role), *command, role, HOSTS[role]], env=os.environ | env, text=True,
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield End(process)
        finally:
            process.kill()


def measure(side: Side, seconds: float) -> Sample:
    with (start("holder", side.holder, side.env) as holder,
          start("puller", side.puller or side.holder, side.env) as puller):
        holder.send(puller.receive())
        puller.send(holder.receive())
        puller.receive()  # the first transfer connects and faults the pages in
        before = holder.cpu_seconds() + puller.cpu_seconds()
        began = time.monotonic()
        puller.send(str(seconds))
        moved = int(puller.receive())
        took = time.monotonic() - began
        cpu = holder.cpu_seconds() + puller.cpu_seconds() - before
    return Sample(moved / took / 1e6, cpu / (moved / 1e9))


def lay_cable() -> None:
    netns.create(*HOSTS)
    netns.ip("link add eth0 netns holder type veth peer name eth0 netns puller")
    for role, host in HOSTS.items():
        netns.set_address(role, host)


def limit(mbit: int) -> None:
    queue = f"tbf rate {mbit}mbit burst 512kb limit 1500000" if mbit else "pfifo limit 10000"
    run(*netns.prefix("holder"), "tc", "qdisc", "replace", "dev", "eth0", "root", *queue.split())


def report(mbit: int, rounds: list[dict[str, Sample]]) -> None:
    first = next(iter(rounds[0]))
    link = f"{mbit} Mbit/s" if mbit else "unlimited"
    print(f"\n{link:14}{'MB/s':>7}{'range':>12}{'CPU s/GB':>10}  rate of {first} / this (medians of {len(rounds)})")
    for name in rounds[0]:
        rates = [samples[name].rate for samples in rounds]
        spread = f"{min(rates):.0f}-{max(rates):.0f}"
        cpu = statistics.median(samples[name].cpu for samples in rounds)
        ratio = statistics.median(samples[first].rate / samples[name].rate for samples in rounds)
        print(f"{name:14}{statistics.median(rates):7.0f}{spread:>12}{cpu:10.2f}{ratio:6.2f}", flush=True)


def main() -> None:
    names = list(all_sides(""))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", required=True, help="a version in VERSIONS")
    parser.add_argument("--prepare", action="store_true", help="only download and build, which needs the network")
    parser.add_argument("--mbit", type=int, nargs="+", default=[1000, 10000, 0], help="link rates; 0 is unlimited")
    parser.add_argument("--sides", nargs="+", choices=names, default=[n for n in names if not n.endswith("-release")])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1, help="of each sample")
    args = parser.parse_args()
    if args.rounds < 1 or not 0 < args.seconds < TIMEOUT or min(args.mbit) < 0:
        parser.error(f"--rounds must be at least 1, --seconds between 0 and {TIMEOUT}, and --mbit at least 0")
    if args.prepare:
        prepare(args.release)
        return
    sides = all_sides(args.release)
    lay_cable()
    for mbit in args.mbit:
        limit(mbit)
        report(mbit, [{name: measure(sides[name], args.seconds) for name in args.sides} for _ in range(args.rounds)])


if __name__ == "__main__":
    main()
