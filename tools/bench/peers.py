"""Compares tandem with llama-server and Ollama on the same GGUF files and CPU threads.

Servers take turns in each round, and the table shows medians. The server "stock" is tandem on
the llama.cpp build of --engine. docs/benchmarks.md describes the rows.
"""

import argparse
import itertools
import os
import re
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from peer_servers import SERVERS, SLOTS, Completion, LlamaServer, Mode, Server
from peer_setup import LARGE, MEDIUM, ROOT, SMALL, Setup, run

STOCK_TARGET = 0.97
RSS_ALLOWANCE_MIB = 100
ATTEMPTS = 8
OLLAMAS = ["ollama", "ollama-fa"]  # without and with flash attention
CONTENDER_SHARE = 0.8
WORDS = ["the", "cat", "and", "a", "dog", "sat", "in", "an", "old", "red", "car"]  # one token each in all models
TOPICS = ["Rome", "Egypt", "China", "Peru"]
CODE = '''def summarize(intervals, path):
    ordered = sorted(intervals, key=lambda pair: pair[0])
    merged = []
    for start, end in ordered:
        if merged and start <= merged[-1][1]:
            merged[-1][1] = max(merged[-1][1], end)
        else:
            merged.append([start, end])
    counts = {}
    with open(path, encoding="utf-8") as source:
        for line in source:
            for word in line.lower().split():
                counts[word] = counts.get(word, 0) + 1
    return merged, sorted(counts.items(), key=lambda item: -item[1])
'''


def filler(tokens: int, label: int) -> str:
    """Text of about that many tokens; texts with different labels share no prefix worth caching."""
    return " ".join([str(label), *itertools.islice(itertools.cycle(WORDS), label, label + tokens - 1)])


def prefill(server: Server, tokens: int, turn: int) -> float:
    result = server.complete(filler(tokens, turn), 1)
    return result.prompt_tokens / (result.end - result.begin)


def prefill4(server: Server, tokens: int, turn: int) -> float:
    prompts = [filler(tokens, 100 * turn + stream) for stream in range(SLOTS)]
    with ThreadPoolExecutor(SLOTS) as pool:
        results = list(pool.map(server.complete, prompts, [1] * SLOTS))
    return sum(r.prompt_tokens for r in results) / (max(r.end for r in results) - min(r.begin for r in results))


def decode_rate(results: list[Completion]) -> float:
    """Tokens per second from the moment that every stream has finished its prefill."""
    begin, end = max(r.arrivals[0] for r in results), max(r.arrivals[-1] for r in results)
    return sum(r.tokens - sum(t <= begin for t in r.arrivals) for r in results) / (end - begin)


def decode(server: Server, tokens: int, turn: int, streams: int = 1) -> float:
    prompts = [f"{topic} has a long history. It began" for topic in TOPICS[:streams]]
    # Ollama cannot ignore the end-of-text token, so a short response is retried with another seed.
    for seed in range(turn * ATTEMPTS, (turn + 1) * ATTEMPTS):
        with ThreadPoolExecutor(streams) as pool:
            results = list(pool.map(server.complete, prompts, [tokens] * streams, [seed] * streams))
        if all(r.tokens == tokens for r in results):
            return decode_rate(results)
    raise SystemExit(f"{server.name} stopped before {tokens} tokens in {ATTEMPTS} attempts")


def decode4(server: Server, tokens: int, turn: int) -> float:
    return decode(server, tokens, turn, SLOTS)


def repeat(server: Server, tokens: int, turn: int) -> float:
    opening = "\n".join(CODE.splitlines()[:2])
    result = server.complete(f"# util{turn}.py\n{CODE}\n# An exact copy of util{turn}.py\n{opening}", tokens)
    if result.tokens != tokens:
        raise SystemExit(f"{server.name} repeated only {result.tokens} of {tokens} tokens")
    if isinstance(server, LlamaServer):
        print(f"{server.name} accepted {server.accepted_drafts} draft tokens", file=sys.stderr)
        if not server.accepted_drafts:
            raise SystemExit(f"{server.name} did not speculate, so the comparison would be unfair")
    return decode_rate([result])


def agent(server: Server, tokens: int, turn: int) -> float:
    """Seconds for six turns of a fixed transcript, half of which is the system prompt."""
    begin = time.monotonic()
    transcript = f"<|im_start|>system\n{filler(tokens // 2, turn)}<|im_end|>\n"
    for step in range(6):
        if step == 2:
            server.switch(MEDIUM)
            server.complete("A title for this conversation:", 8)
            server.switch(SMALL)
        if step == 4:
            server.stop()
            server.start()
        transcript += f"<|im_start|>user\n{filler(tokens // 12, step)}<|im_end|>\n<|im_start|>assistant\n"
        server.complete(transcript, 16)
        transcript += "I will read the next file.<|im_end|>\n"
    return time.monotonic() - begin


def rss(server: Server, tokens: int, turn: int) -> float:
    prefill(server, tokens, turn)
    decode4(server, 8, turn)
    return server.rss_mib()


@dataclass
class Row:
    model: str
    measure: Callable[[Server, int, int], float]
    tokens: int
    target: float | None = None  # least ratio to the best peer
    rounds: int = 5
    samples: dict[str, list[float]] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return {SMALL: "135M-Q8_0", MEDIUM: "360M-Q4_0", LARGE: "1B-Q4_K_M"}[self.model] + "/" + self.measure.__name__

    def deployment(self) -> tuple[list[str], Mode, list[str]]:
        """Models, mode and servers. Consecutive rows that agree on them share the processes."""
        servers = ["tandem", "llama-server"]
        if self.measure not in (repeat, rss):
            servers += OLLAMAS + ["stock"] * (self.model == MEDIUM)
        models = [SMALL, MEDIUM] if self.measure is agent else [self.model]
        return models, Mode(speculate=self.measure in (repeat, agent), ram_cache=self.measure is not rss), servers

    def medians(self) -> dict[str, float]:
        return {name: statistics.median(values) for name, values in self.samples.items()}


ROWS = [
    Row(SMALL, decode, 96, 1.05), Row(SMALL, decode4, 48, 1.15), Row(SMALL, prefill, 2000, 1.76),
    Row(SMALL, repeat, 120, 1.2),
    Row(MEDIUM, decode, 64, 1.0), Row(MEDIUM, decode4, 32, 1.1), Row(MEDIUM, prefill, 500, 1.15),
    Row(MEDIUM, prefill4, 125),
    Row(LARGE, decode, 32, rounds=3), Row(LARGE, decode4, 16, rounds=3), Row(LARGE, prefill, 200, rounds=3),
    Row(SMALL, agent, 1200, rounds=1),
    Row(SMALL, rss, 512, rounds=1), Row(MEDIUM, rss, 512, rounds=1), Row(LARGE, rss, 200, rounds=1),
]


def outclassed(row: Row, name: str) -> bool:
    """Whether an Ollama variant was so far behind another peer in round 1 that it need not run again."""
    first = {n: values[0] for n, values in row.samples.items() if n in ("llama-server", *OLLAMAS)}
    return name in OLLAMAS and name in first and first[name] < CONTENDER_SHARE * max(first.values())


def measure(rows: list[Row], setup: Setup, wanted: list[str], prune: bool) -> None:
    for (models, mode, names), group in itertools.groupby(rows, Row.deployment):
        with ExitStack() as stack:
            servers = [stack.enter_context(SERVERS[n](n, setup, models, mode)) for n in names if n in wanted]
            for row in group:
                for turn in range(1, row.rounds + 1):
                    for server in servers if turn % 2 else reversed(servers):
                        if prune and outclassed(row, server.name):
                            continue
                        row.samples.setdefault(server.name, []).append(row.measure(server, row.tokens, turn))
                        server.settle()
                for name, values in row.samples.items():
                    print(row.name, name, *(f"{v:.1f}" for v in values), file=sys.stderr, flush=True)


def compare(row: Row, ours: float, peers: list[float], target: float | None) -> tuple[str, str]:
    """The last two cells of a row."""
    if not peers:
        return "", ""
    if row.measure is rss:
        excess = ours - min(peers)
        return f"{excess:+.0f} MiB", f"+{RSS_ALLOWANCE_MIB} MiB " + ("met" if excess <= RSS_ALLOWANCE_MIB else "MISSED")
    ratio = min(peers) / ours if row.measure is agent else ours / max(peers)
    return f"{ratio:.2f}", "" if target is None else f"{target} " + ("met" if ratio >= target else "MISSED")


def report(rows: list[Row], setup: Setup) -> None:
    def line(title: str, values: list[float | None], verdict: tuple[str, str] = ("", "")) -> None:
        print("|", " | ".join([title, *("" if v is None else f"{v:.1f}" for v in values), *verdict]), "|")

    print("\n| Work | tandem | llama-server | Ollama | Ratio to the best | Target |\n" + "|---" * 6 + "|")
    bandwidth = setup.bandwidth()
    for row in rows:
        medians = row.medians()
        ours, llama = medians.get("tandem"), medians.get("llama-server")
        variants = [medians[name] for name in OLLAMAS if name in medians]
        ollama = min(variants, default=None) if row.measure is agent else max(variants, default=None)
        unit = "s" if row.measure is agent else "MiB" if row.measure is rss else "tokens/s"
        if ours:
            line(f"{row.name}, {row.tokens} tokens ({unit})", [ours, llama, ollama],
                 compare(row, ours, [v for v in (llama, ollama) if v], row.target))
        if row.measure is decode:
            # The embeddings of these models are tied, so every token reads the whole file.
            share = 100 * setup.model(row.model).stat().st_size / bandwidth
            line(f"{row.name} (% of {bandwidth / 1e9:.1f} GB/s)", [v and v * share for v in (ours, llama, ollama)])
        if stock := medians.get("stock"):
            line(f"{row.name}, `--engine` ({unit})", [stock, llama, None],
                 compare(row, stock, [llama] if llama else [], STOCK_TARGET))


def physical_cores() -> int:
    return len({Path(f"/sys/devices/system/cpu/cpu{n}/topology/thread_siblings_list").read_text()
                for n in os.sched_getaffinity(0)})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine", help="llama.cpp, from `make engine`")
    parser.add_argument("--cache", type=Path, default=ROOT / "build/bench", help="holds the models and Ollama")
    parser.add_argument("--rows", nargs="+", default=[""], metavar="TEXT", help="rows whose name contains any TEXT")
    parser.add_argument("--servers", nargs="+", choices=list(SERVERS), default=list(SERVERS))
    parser.add_argument("--rounds", type=int, help="for every row and server; default: 5, fewer for slow ones")
    parser.add_argument("--threads", type=int, default=physical_cores())
    parser.add_argument("--smoke", action="store_true", help="one round of a few tokens; the figures mean nothing")
    args = parser.parse_args()
    for flag in ("rounds", "threads"):
        if (value := getattr(args, flag)) is not None and value < 1:
            parser.error(f"--{flag} {value}: must be at least 1")
    for text in args.rows:
        if not any(text in row.name for row in ROWS):
            parser.error(f"--rows {text}: no such row; choose from {', '.join(row.name for row in ROWS)}")
    if not args.node.is_file():
        parser.error(f"--node {args.node}: no such file; run `make build`")
    if not args.engine.is_dir():
        parser.error(f"--engine {args.engine}: no such directory; run `make engine`")
    rows = [row for row in ROWS if any(text in row.name for text in args.rows)]
    for row in rows:
        row.rounds = args.rounds or (1 if args.smoke else row.rounds)
        row.tokens = max(8, row.tokens // 30) if args.smoke else row.tokens
    args.cache.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    with tempfile.TemporaryDirectory(prefix="run-", dir=args.cache.resolve()) as work:
        setup = Setup(args.node.resolve(), args.engine.resolve(), args.cache.resolve(), Path(work), args.threads,
                      warm_up_tokens=1 if args.smoke else 32)
        version = " ".join(re.findall(r"version: (.*)", run(*setup.llama("llama-server"), "--version")))
        print(f"{args.threads} threads, llama.cpp {version}, load average {os.getloadavg()[0]:.1f}", flush=True)
        measure(rows, setup, args.servers, prune=not args.rounds)
        report(rows, setup)


if __name__ == "__main__":
    main()
