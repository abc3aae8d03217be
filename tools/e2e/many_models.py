"""Ten times the models may cost at most ten times the CPU time, and nothing much at rest.

    many_models.py --node bin/node [--seconds 60]

Measures a node with 20 and with 200 models, pulled or in a directory of --model, and its one peer.
"""

import argparse
import re
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from checks import target
from localnode import LocalNode, await_peer, offline

ROOT = Path(__file__).resolve().parents[2]
FEW, MANY = 20, 200
FLAGS = ["--threads", "1", "--kv-ram", "64MiB", "--kv-disk", "64MiB", "--self-bench", "off"]
ROUNDS = 21
LISTINGS = 5  # in each round
REST_SECONDS = 12  # after the last request, until the cluster rests
IDLE_PERCENT = 1  # the benchmark target


def cpu_ms(node: LocalNode) -> float:
    """Of the whole process, including threads that have ended."""
    cpu_clock = (~node.pid << 3) | 2  # as clock_getcpuclockid returns it
    return 1000 * time.clock_gettime(cpu_clock)


def generate(directory: Path, model: bytes, count: int) -> list[Path]:
    """Variants of a model with different digests."""
    data, key = bytearray(model), b".rope.freq_base" + struct.pack("<I", 6)  # a float32 follows
    directory.mkdir()
    for i in range(count):
        struct.pack_into("<f", data, data.index(key) + len(key), 1000 + i)
        (directory / f"model{i}.gguf").write_bytes(data)
    return sorted(directory.iterdir())


def hashed(node: LocalNode) -> int:
    return sum(bool(re.match(r"model\d", m["name"]) and m["digest"].strip("0")) for m in node.call("/api/tags")["models"])


def listing_ms(node: LocalNode) -> float:
    before = cpu_ms(node)
    for _ in range(LISTINGS):
        node.call("/api/tags")
    return (cpu_ms(node) - before) / LISTINGS


@dataclass
class Pair:
    """A node with models, its peer, and what they cost."""

    holder: LocalNode
    peer: LocalNode
    ms: dict[str, float]  # CPU time by activity
    idle: dict[str, float] = field(default_factory=dict)  # percent of a core at rest, by node


@contextmanager
def running(program: str, model: bytes, count: int, pulled: bool) -> Iterator[Pair]:
    with tempfile.TemporaryDirectory(prefix="tandem-models-") as work:
        env = {**offline(), "HOME": work}
        holder, peer = (LocalNode(program, work, name, *FLAGS, env=env) for name in ("holder", "peer"))
        files = generate(Path(work, "files"), model, count)
        for file in files if pulled else []:
            subprocess.run([program, "pull", file, "--json", "--data-dir", holder.data], env=env, check=True,
                           stdout=subprocess.DEVNULL)
        with holder, peer:
            holder.start(*([] if pulled else ["--model", str(files[0].parent)]))
            holder.until("all files are hashed", lambda: hashed(holder) == count, interval=2)
            pair = Pair(holder, peer, {"start": cpu_ms(holder)})
            peer.start("--join", holder.gossip, "--model", "tandem-tiny")
            await_peer(holder, peer, "ready")
            peer.until("the peer lists all models", lambda: hashed(peer) == count, interval=1)
            yield pair


def measure(pairs: list[Pair], seconds: float) -> None:
    """Measures side by side: on a busy machine, the CPU time of the same work can double within a minute."""
    nodes = [node for pair in pairs for node in (pair.holder, pair.peer)]
    time.sleep(REST_SECONDS)  # links are measured after a start
    before = {node: cpu_ms(node) for node in nodes}
    time.sleep(seconds)
    idle = {node: (cpu_ms(node) - before[node]) / seconds / 10 for node in nodes}
    rounds = [{node: listing_ms(node) for node in nodes} for _ in range(ROUNDS)]
    for pair in pairs:
        pair.idle = {"holder": idle[pair.holder], "peer": idle[pair.peer]}
        pair.ms["list"] = median(times[pair.holder] for times in rounds)
        pair.ms["list on the peer"] = median(times[pair.peer] for times in rounds)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--seconds", type=float, default=60, help="for which the nodes are measured at rest")
    args = parser.parse_args()
    with tempfile.NamedTemporaryFile() as file:
        subprocess.run(["go", "run", "./tools/tinymodel", "-arch", "llama", "-o", file.name], cwd=ROOT, check=True)
        model = Path(file.name).read_bytes()
    results: list[tuple[bool, str]] = []
    for title, pulled in ("pulled", True), ("in a directory", False):
        with running(args.node, model, MANY, pulled) as many, running(args.node, model, FEW, pulled) as few:
            measure([few, many], args.seconds)
        results += [(many.ms[what] <= ms * MANY / FEW, f"{title}, {what}: {ms:.1f} ms, {many.ms[what]:.1f} ms")
                    for what, ms in few.ms.items()]
        results += [(many.idle[who] <= idle * MANY / FEW, f"{title}, {who} at rest: {idle:.2f} %, {many.idle[who]:.2f} % of a core")
                    for who, idle in few.idle.items()]
        highest = max(many.idle.values())
        target(highest < IDLE_PERCENT, f"{title}: {highest:.2f} % of a core at rest, want less than {IDLE_PERCENT}")
    print(f"CPU time with {FEW} and with {MANY} models")
    for ok, figures in results:
        print("ok" if ok else "FAIL", figures)
    return 0 if all(ok for ok, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main())
