"""Measures the pool of KV and the resident memory, against llama-server and an earlier release. Use an idle machine.

    pool.py --release FILE --model FILE.gguf [--parts chats streams memory idle] [--rounds 3] [--ik FILE]

The part `neighbour` runs on the first GPU of --engine, which may be a software device. That needs a
small model, such as that of `go run ./tools/bench/q4model -model narrow -mix Q8_0`.
"""

import argparse
import os
import re
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from peer_servers import SLOTS, Ik, LlamaServer, Mode, Server, Tandem
from peer_setup import ROOT, Setup, run
from peers import decode, decode_rate, filler, prefill

POOL = 8192
IDLE_TOKENS = 3500
NEIGHBOUR_TOKENS = 8000
SMALL_RAM_TIER = "--kv-ram=512MiB"  # 0.4.0 faults all of it in while it is idle, which is during another server's turn


class Node(Tandem):
    """A node with default flags, apart from those given."""

    def __init__(self, name: str, setup: Setup, model: str, *flags: str) -> None:
        super().__init__(name, setup, [model], Mode())
        self.flags = flags

    def command(self) -> list[str]:
        return [*(flag for flag in super().command() if not flag.startswith(("--ctx=", "--parallel=", "--gpu-layers="))), *self.flags]

    def loaded(self) -> Any:
        return self.local.call("/admin/status")["models"][0]


class Unified(LlamaServer):
    """llama-server with its default of four slots in one cache."""

    def __init__(self, setup: Setup, model: str, context: int, *flags: str) -> None:
        super().__init__("llama-server", setup, [model], Mode())
        self.flags = ["-c", str(context), *flags]

    def command(self) -> list[str]:
        return [*self.setup.llama("llama-server"), "-m", str(self.files[self.model]), "--host", "127.0.0.1", "--port", str(self.port),
                "-t", str(self.setup.threads), *self.flags]


def one_context(name: str, setup: Setup, model: str, context: int, *flags: str) -> Node:
    """A node whose memory limit leaves no room for a second context."""
    with Node(name, setup, model, f"--ctx={context}", "--parallel=1", *flags) as single:
        loaded = single.loaded()
    mib = loaded["memory_bytes"] // (1 << 20) + 2
    if on_gpu := re.search(r"takes ([\d.]+) (MiB|GiB) there", loaded.get("layout", "")):
        mib += round(float(on_gpu[1]) if on_gpu[2] == "MiB" else (float(on_gpu[1]) + 0.05) * 1024)
    return Node(name, setup, model, f"--ctx={context}", f"--memory-limit={mib}MiB", *flags)


def alternate(servers: list[Server], rounds: int, measure: Callable[[Server, int], tuple[float, ...]], titles: list[str]) -> None:
    """Prints the medians of each server, and the ratios of the first to the others."""
    samples: dict[str, list[tuple[float, ...]]] = {server.name: [] for server in servers}
    for turn in range(1, rounds + 1):
        for server in servers if turn % 2 else reversed(servers):
            samples[server.name].append(measure(server, turn))
            print(server.name, *(f"{value:.2f}" for value in samples[server.name][-1]), file=sys.stderr, flush=True)
            server.settle()
    for i, title in enumerate(titles):
        ours, *others = (statistics.median(sample[i] for sample in samples[server.name]) for server in servers)
        peers = "; ".join(f"{server.name} {value:.2f} (ratio {ours / value:.2f})" for server, value in zip(servers[1:], others, strict=True))
        print(f"{title}: tandem {ours:.2f}; {peers}", flush=True)


def chats(setup: Setup, model: str, rounds: int) -> None:
    def four(server: Server, turn: int) -> tuple[float, float]:
        prompts = [f"Round {turn}. {i}, {i + 1}, {i + 2}, {i + 3}," for i in range(SLOTS)]
        with ThreadPoolExecutor(SLOTS) as pool:
            results = list(pool.map(server.complete, prompts, [128] * SLOTS))
        seconds = max(r.end for r in results) - min(r.begin for r in results)
        return max(r.arrivals[0] - r.begin for r in results), sum(r.tokens for r in results) / seconds

    with ExitStack() as stack:
        nodes = [stack.enter_context(one_context(name, setup, model, POOL, "--gpu-layers=0")) for name in ("stock", "release-stock")]
        if any(node.loaded()["kv_cells"] != POOL for node in nodes):
            raise SystemExit(f"the nodes do not have {POOL} tokens of KV: {[node.loaded() for node in nodes]}")
        peer = stack.enter_context(Unified(setup, model, POOL, "--device", "none"))
        alternate([nodes[0], peer, nodes[1]], rounds, four, ["Four chats, the last first token in s", "Four chats, tokens/s together"])


def streams(setup: Setup, model: str, rounds: int) -> None:
    """Two to four streams on a node with default flags. The peers have four slots."""
    def rates(server: Server, turn: int) -> tuple[float, ...]:
        return tuple(decode(server, 16, turn, count) for count in counts)

    counts = range(2, SLOTS + 1)
    with ExitStack() as stack:
        servers: list[Server] = [Node("stock", setup, model, "--gpu-layers=0"), LlamaServer("llama-server", setup, [model], Mode()),
                                 Node("release-stock", setup, model, "--gpu-layers=0", SMALL_RAM_TIER)]
        if setup.ik:
            servers.append(Ik("ik-slots", setup, [model], Mode()))
        else:
            print("SKIP ik_llama.cpp: --ik names no llama-server of it")
        alternate([stack.enter_context(server) for server in servers], rounds, rates, [f"{count} streams, tokens/s" for count in counts])


def memory(setup: Setup, model: str, _rounds: int) -> None:
    for name in "embedded", "release":
        with Node(name, setup, model, "--gpu-layers=0") as node:
            node.complete("Rome has a long history. It began", 64)
            time.sleep(20)  # an earlier release faults its prefix cache in meanwhile
            after_chat = node.rss_mib()
            run(node.command()[0], "stop", model, "--listen", f"127.0.0.1:{node.port}", "--data-dir", node.directory / "data")
            time.sleep(5)
            print(f"Resident MiB of {name}: {after_chat:.0f} after a short chat, {node.rss_mib():.0f} after stop", flush=True)


def idle(setup: Setup, model: str, rounds: int) -> None:
    def one_stream(server: Server, turn: int) -> tuple[float, float]:
        return decode(server, 48, turn), prefill(server, 300, turn)

    rounds *= 5  # the difference to be seen is smaller than that between two rounds
    with ExitStack() as stack:
        nodes: list[Server] = [stack.enter_context(one_context(name, setup, model, POOL, "--gpu-layers=0", SMALL_RAM_TIER))
                               for name in ("embedded", "release")]
        alternate(nodes, rounds, one_stream, ["One stream, decode tokens/s", "One stream, prefill tokens/s"])
        for node in nodes:
            for label in 100, 101:
                node.complete(filler(IDLE_TOKENS, label), 1)
        alternate(nodes, rounds, lambda server, turn: one_stream(server, rounds + turn),
                  ["After two long conversations, decode tokens/s", "After two long conversations, prefill tokens/s"])


def neighbour(setup: Setup, model: str, rounds: int) -> None:
    def beside(server: Server, turn: int) -> tuple[float, float]:
        """The rates of a short chat beside a long one that has ended, and beside one that runs."""
        server.complete(long, 1)
        after = decode(server, 24, turn)
        started = threading.Event()

        def run_long() -> None:
            for _ in server.generate(long, 120, {"temperature": 0, "ignore_eos": True}):
                started.set()

        with ThreadPoolExecutor(1) as pool:
            pending = pool.submit(run_long)
            if not started.wait(3600):
                raise SystemExit(f"{server.name} did not begin the long response")
            during = decode_rate([server.complete(f"{turn} Rome has a long history. It began", 24)])
            pending.result()
        return after, during

    with ExitStack() as stack:
        node = stack.enter_context(one_context("stock", setup, model, 2 * POOL))
        print(node.loaded()["layout"], flush=True)
        if "in a pool" not in node.loaded()["layout"]:
            raise SystemExit("the slots share no pool; use a model with more KV per token")
        servers: list[Server] = [node, stack.enter_context(Unified(setup, model, 2 * POOL, "-ngl", "999"))]
        tokens_per_word = node.complete(filler(110, 0), 1).prompt_tokens / 110  # a generated vocabulary has no words
        long = filler(round(NEIGHBOUR_TOKENS / tokens_per_word), 0)
        alternate(servers, rounds, lambda server, turn: (decode(server, 24, turn),), ["Alone, decode tokens/s"])
        alternate(servers, rounds, beside, ["Beside an idle neighbour, decode tokens/s", "Beside a running neighbour, decode tokens/s"])


PARTS = {part.__name__: part for part in (chats, streams, memory, idle, neighbour)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", type=Path, required=True)
    parser.add_argument("--model", type=Path, required=True)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine")
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=["chats", "streams", "memory", "idle"])
    parser.add_argument("--ik", type=Path, metavar="FILE", help="llama-server of ik_llama.cpp; it needs a build of its own")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    model = args.model.resolve()
    with tempfile.TemporaryDirectory(prefix="tandem-pool-") as work:
        setup = Setup(args.node.resolve(), args.engine.resolve(), model.parent, Path(work), os.cpu_count() or 1, 16,
                      args.ik and args.ik.resolve(), args.release.resolve())
        for part in args.parts:
            PARTS[part](setup, model.stem, args.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
