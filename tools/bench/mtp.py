"""Measures multi-token prediction on generated 1B qwen35 models, one stream, greedy.

right: with a head that is right for about 80 % of the tokens, against llama-server's draft-mtp.
restart: how often that head is right before a restart, and after it on restored prefixes.
wrong: with a head that is always wrong, against --speculate off.

The servers of a row take turns, and its figure is the median of their ratios.
"""

import argparse
import signal
import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from peer_servers import LlamaServer, Mode, Server, Tandem
from peer_setup import ROOT, Setup
from peers import decode_rate, filler, physical_cores

RIGHT, WRONG = "random-mtp-Q4_K_M", "random-mtp-wrong-Q4_K_M"
PROMPT_TOKENS = 100  # more than a block, so that a restart restores it


class Node(Tandem):
    """Remembers the text of its last response."""

    text = ""

    def generate(self, prompt: str, tokens: int,
                 sampling: dict[str, object]) -> Iterator[tuple[str, tuple[int, int] | None]]:
        self.text = ""
        for text, usage in super().generate(prompt, tokens, sampling):
            self.text += text
            yield text, usage

    def get(self, path: str) -> Any:
        return self.local.call(path)

    def predictions(self) -> tuple[int, int]:
        """The head's right tokens, and all that were compared."""
        self.settle()
        state = self.get("/admin/status")["models"][0]["speculation"]
        if not state.get("mtp"):
            raise SystemExit(f"multi-token prediction is off: {state}")
        return state.get("mtp_tokens_right", 0), state.get("mtp_tokens", 0)


class LlamaMTP(LlamaServer):
    def command(self) -> list[str]:
        return [*super().command(), "--spec-type", "draft-mtp"]


def rate(server: Server, turn: int, tokens: int) -> float:
    result = server.complete(filler(PROMPT_TOKENS, turn), tokens)
    server.settle()
    words = server.text.split() if isinstance(server, Node) else []
    if len(set(words)) < len(words):
        raise SystemExit(f"response {turn} loops, so n-gram drafts would count; use fewer --tokens or --rounds")
    return decode_rate([result])


def compare(name: str, target: float, ours: Server, other: Server, rounds: int, tokens: int) -> bool:
    rates: dict[Server, list[float]] = {ours: [], other: []}
    for turn in range(rounds):
        for server in (ours, other) if turn % 2 else (other, ours):
            rates[server].append(rate(server, turn, tokens))
    ratios = [a / b for a, b in zip(rates[ours], rates[other], strict=True)]
    ratio = statistics.median(ratios)
    print(f"{name}: {statistics.median(rates[ours]):.1f} and {statistics.median(rates[other]):.1f} tokens/s, "
          f"ratio {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f}), target {target}", flush=True)
    return ratio >= target


def acceptance(node: Node, rounds: int, tokens: int) -> float:
    before = node.predictions()
    for turn in range(rounds):
        rate(node, turn, tokens)
    right, compared = (now - then for now, then in zip(node.predictions(), before, strict=True))
    return right / compared


def right(setup: Setup, rounds: int, tokens: int) -> bool:
    with (Node("stock", setup, [RIGHT], Mode(speculate=True)) as node,
          LlamaMTP("llama-server", setup, [RIGHT], Mode(reuse=False)) as peer):
        met = compare("tandem and llama-server, both with MTP", 1, node, peer, rounds, tokens)
        hits, compared = node.predictions()
        print(f"the head was right for {hits} of {compared} tokens; llama-server accepted {peer.accepted_drafts} "
              f"in its last {tokens}")
        return met


def restart(setup: Setup, rounds: int, tokens: int) -> bool:
    with Node("stock", setup, [RIGHT], Mode(speculate=True)) as node:
        before = acceptance(node, rounds, tokens)
        node.stop()
        node.start()
        after = acceptance(node, rounds, tokens)
        cached = [request["cached_tokens"] for request in node.get("/admin/requests")["requests"]]
    print(f"acceptance: {before:.3f} before a restart and {after:.3f} after it, with {cached} tokens restored; "
          f"ratio {after / before:.2f}, target 0.95")
    return min(cached) > 0 and after >= 0.95 * before


def wrong(setup: Setup, rounds: int, tokens: int) -> bool:
    with (Node("stock", setup, [WRONG], Mode(speculate=True)) as node, Node("stock", setup, [WRONG], Mode()) as off):
        met = compare("a wrong head and --speculate off", 0.97, node, off, rounds, tokens)
        hits, compared = node.predictions()
        print(f"the head was right for {hits} of {compared} tokens")
        return met


def main() -> None:
    rows = {row.__name__: row for row in (right, restart, wrong)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine", help="llama.cpp, from `make engine`")
    parser.add_argument("--cache", type=Path, default=ROOT / "build/bench", help="holds the models")
    parser.add_argument("--rows", nargs="+", choices=list(rows), default=list(rows))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tokens", type=int, default=96, help="of each response")
    parser.add_argument("--threads", type=int, default=physical_cores())
    args = parser.parse_args()
    for flag, least in ("rounds", 1), ("tokens", 16), ("threads", 1):
        if (value := getattr(args, flag)) < least:
            parser.error(f"--{flag} {value}: must be at least {least}")
    args.cache.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    with tempfile.TemporaryDirectory(prefix="run-", dir=args.cache.resolve()) as work:
        setup = Setup(args.node.resolve(), args.engine.resolve(), args.cache.resolve(), Path(work), args.threads,
                      warm_up_tokens=16, ik=None)
        if missed := [name for name in args.rows if not rows[name](setup, args.rounds, args.tokens)]:
            raise SystemExit(f"below the target: {', '.join(missed)}")


if __name__ == "__main__":
    main()
