"""Compares tandem with llama-server, ik_llama.cpp and Ollama on the same GGUF files and CPU threads.

Servers take turns in each round, and the table shows medians. The servers "embedded" and "stock" are
tandem on its two engines; the stock engine is --engine. tools/bench/README.md has the method.
There is one table for each variant of the kernels that this processor runs.
"""

import argparse
import copy
import itertools
import os
import re
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from peer_gguf import bytes_per_token
from peer_servers import SERVERS, SLOTS, Completion, LlamaServer, Mode, Server
from peer_setup import (
    HYBRID,
    LARGE,
    MEDIUM,
    MOE,
    ONE_LAYER,
    ROOT,
    SMALL,
    Setup,
    Variant,
    hold_engine,
    run,
    runnable_variants,
)

RSS_ALLOWANCE_MIB = 100
ATTEMPTS = 8
# Each peer has variants, such as with and without flash attention; its best one counts.
LLAMA, IK, OLLAMA = ("llama-server", "llama-server-nofa"), ("ik", "ik-slots"), ("ollama", "ollama-fa")
PEERS = {"llama-server": LLAMA, "ik_llama.cpp": IK, "Ollama": OLLAMA}
RELEASE = {"embedded": "release", "stock": "release-stock"}  # the earlier tandem on each engine
CONTENDER_SHARE = 0.9
LONG_PROMPT = 3000
SMOKE_TOKENS = 8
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


def decode_long(server: Server, tokens: int, _turn: int) -> float:
    """After a long prompt, which is the same in every round so that it is prefilled once."""
    result = server.complete(filler(LONG_PROMPT if tokens > SMOKE_TOKENS else tokens, 0), tokens)
    if result.tokens != tokens:
        raise SystemExit(f"{server.name} stopped after {result.tokens} of {tokens} tokens")
    return decode_rate([result])


def host(server: Server, tokens: int, turn: int) -> float:
    """Microseconds per token of a model so small that sampling and streaming take much of them."""
    return 1e6 / decode(server, tokens, turn)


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


Measure = Callable[[Server, int, int], float]
COSTS: dict[Measure, str] = {agent: "s", rss: "MiB", host: "µs per token"}  # units, where less is better


@dataclass
class Row:
    engine: str
    model: str
    measure: Measure
    tokens: int
    peers: tuple[str, ...]
    target: float | None = None  # least ratio to the best peer
    rounds: int = 5
    samples: dict[str, list[float]] = field(default_factory=dict)
    bandwidths: list[float] = field(default_factory=list)  # of memory, one for each round

    @property
    def name(self) -> str:
        return f"{self.engine}/{self.model.partition('-')[2]}/{self.measure.__name__}"

    def deployment(self) -> tuple[list[str], Mode, list[str]]:
        """Models, mode and servers. Consecutive rows that agree on them share the processes."""
        mode = Mode(speculate=self.measure in (repeat, agent), ram_cache=self.measure is not rss,
                    reuse=self.measure is agent)
        models = [SMALL, MEDIUM] if self.measure is agent else [self.model]
        return models, mode, [self.engine, *self.peers, RELEASE[self.engine]]

    def best(self, servers: Iterable[str]) -> float | None:
        """The best median among the servers that ran."""
        medians = [statistics.median(self.samples[name]) for name in servers if name in self.samples]
        return (min if self.measure in COSTS else max)(medians, default=None)


HEADLINE = [
    Row("stock", LARGE, prefill, 500, LLAMA, 1.5, rounds=3), Row("stock", LARGE, decode, 32, LLAMA, 1.4),
    Row("stock", LARGE, decode4, 24, LLAMA, 1.9, rounds=3),
    Row("embedded", LARGE, prefill, 500, IK + OLLAMA, 1.2, rounds=3), Row("embedded", LARGE, decode, 32, IK + OLLAMA, 1.0),
    Row("embedded", LARGE, decode4, 24, IK + OLLAMA, 1.15, rounds=3),
    Row("stock", HYBRID, prefill, 500, LLAMA, 1.25, rounds=3), Row("stock", HYBRID, decode, 32, LLAMA, 1.25),
    Row("stock", MOE, prefill, 500, LLAMA, 1.25), Row("stock", MOE, decode, 96, LLAMA, 1.25),
    Row("stock", ONE_LAYER, host, 500, LLAMA, 0.97),
]
ALL_PEERS = LLAMA + IK + OLLAMA
ROWS = [
    *HEADLINE,
    Row("embedded", SMALL, decode, 96, LLAMA + OLLAMA, 1.05), Row("embedded", SMALL, decode4, 48, LLAMA + OLLAMA, 1.15),
    Row("embedded", SMALL, prefill, 2000, LLAMA + OLLAMA, 1.76), Row("embedded", SMALL, repeat, 120, LLAMA, 1.2),
    Row("embedded", MEDIUM, decode, 64, ALL_PEERS, 1.0), Row("embedded", MEDIUM, decode4, 32, ALL_PEERS, 1.1),
    Row("embedded", MEDIUM, prefill, 500, ALL_PEERS, 1.15), Row("embedded", MEDIUM, prefill4, 125, ALL_PEERS),
    Row("embedded", MEDIUM, decode_long, 24, ALL_PEERS),
    Row("embedded", SMALL, agent, 1200, LLAMA + OLLAMA, rounds=1),
    Row("embedded", SMALL, rss, 512, LLAMA, rounds=1), Row("embedded", MEDIUM, rss, 512, LLAMA, rounds=1),
]


def outclassed(row: Row, name: str) -> bool:
    """Whether a variant was so far behind another of the same peer in round 1 that it need not run again."""
    variants = next((v for v in PEERS.values() if name in v), ())
    first = {n: row.samples[n][0] ** (-1 if row.measure in COSTS else 1) for n in variants if n in row.samples}
    return name in first and first[name] < CONTENDER_SHARE * max(first.values())


def measure(rows: list[Row], setup: Setup, wanted: list[str], prune: bool) -> None:
    for (models, mode, names), group in itertools.groupby(rows, Row.deployment):
        with ExitStack() as stack:
            servers = [stack.enter_context(SERVERS[n](n, setup, models, mode)) for n in names if n in wanted]
            for row in group:
                for turn in range(1, row.rounds + 1):
                    for server in servers if turn % 2 else reversed(servers):
                        wrong_slots = server.name == ("ik" if row.measure in (decode4, prefill4) else "ik-slots")
                        if wrong_slots or (prune and outclassed(row, server.name)):
                            continue
                        row.samples.setdefault(server.name, []).append(row.measure(server, row.tokens, turn))
                        server.settle()
                    if row.measure is decode:
                        row.bandwidths.append(setup.bandwidth())
                for name, values in row.samples.items():
                    print(row.name, name, *(f"{v:.1f}" for v in values), file=sys.stderr, flush=True)


def compare(row: Row, ours: float) -> tuple[str, str]:
    """The last two cells of a row."""
    peer = row.best(row.peers)
    if peer is None:
        return "", ""
    if row.measure is rss:
        excess = ours - peer
        return f"{excess:+.0f} MiB", f"+{RSS_ALLOWANCE_MIB} MiB " + ("met" if excess <= RSS_ALLOWANCE_MIB else "MISSED")
    ratio = peer / ours if row.measure in COSTS else ours / peer
    return f"{ratio:.2f}", "" if row.target is None else f"{row.target} " + ("met" if ratio >= row.target else "MISSED")


def report(rows: list[Row], setup: Setup) -> None:
    def line(title: str, values: list[float | None], verdict: tuple[str, str, str] = ("", "", "")) -> None:
        print("|", " | ".join([title, *("" if v is None else f"{v:.1f}" for v in values), *verdict]), "|", flush=True)

    titles = ["Work", "tandem", *PEERS, "Release", "Ratio to the best peer", "Target", "Ratio to the release"]
    print(f"\n| {' | '.join(titles)} |\n" + "|---" * len(titles) + "|")
    for row in rows:
        ours, release = row.best([row.engine]), row.best([RELEASE[row.engine]])
        values = [ours, *map(row.best, PEERS.values()), release]
        gain = f"{release / ours if row.measure in COSTS else ours / release:.2f}" if ours and release else ""
        line(f"{row.name}, {row.tokens} tokens ({COSTS.get(row.measure, 'tokens/s')})", values,
             (*compare(row, ours), gain) if ours else ("", "", ""))
        if row.measure is decode:
            read, bandwidth = bytes_per_token(setup.model(row.model)), statistics.median(row.bandwidths)
            line(f"{row.name}, {read / 1e6:.0f} MB per token (% of {bandwidth / 1e9:.1f} GB/s)",
                 [v and 100 * v * read / bandwidth for v in values])


def run_variant(args: argparse.Namespace, rows: list[Row], variant: Variant | None) -> None:
    """Only llama.cpp and this tandem can be held to a variant, so the others run beside the fastest."""
    servers = [name for name in args.servers if (args.ik or name not in IK)
               and (args.release or name not in RELEASE.values())]
    is_fastest = not variant or variant == runnable_variants()[-1]
    if not is_fastest:
        servers = [name for name in servers if name in (*RELEASE, *LLAMA)]
    with tempfile.TemporaryDirectory(prefix="run-", dir=args.cache.resolve()) as work:
        engine = args.engine.resolve()
        if variant:
            engine = hold_engine(engine, variant.backend, Path(work, "engine"))
        setup = Setup(args.node.resolve(), engine, args.cache.resolve(), Path(work), args.threads,
                      warm_up_tokens=1 if args.smoke else 16, ik=args.ik and args.ik.resolve(),
                      release=args.release and args.release.resolve(), kernels=variant.name if variant else "")
        version = " ".join(re.findall(r"version: (.*)", run(*setup.llama("llama-server"), "--version")))
        held = f"{variant.name}{'' if is_fastest else ' (forced)'} against {variant.backend}, " if variant else ""
        print(f"\n{held}{args.threads} threads, llama.cpp {version}, load average {os.getloadavg()[0]:.1f}", flush=True)
        measure(rows, setup, servers, prune=not args.rounds)
        report(rows, setup)


def physical_cores() -> int:
    return len({Path(f"/sys/devices/system/cpu/cpu{n}/topology/thread_siblings_list").read_text()
                for n in os.sched_getaffinity(0)})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine", help="llama.cpp, from `make engine`")
    parser.add_argument("--cache", type=Path, default=ROOT / "build/bench", help="holds the models and Ollama")
    parser.add_argument("--rows", nargs="+", default=[""], metavar="TEXT", help="rows whose name contains any TEXT")
    parser.add_argument("--headline", action="store_true", help="only the rows of the stock engine and the 1.7B model")
    parser.add_argument("--ik", type=Path, metavar="FILE", help="llama-server of ik_llama.cpp; it needs a build of its own")
    parser.add_argument("--release", type=Path, metavar="FILE", help="an earlier tandem to compare with")
    parser.add_argument("--variants", nargs="+", choices=[v.name for v in runnable_variants()], help="default: all")
    parser.add_argument("--servers", nargs="+", choices=list(SERVERS), default=list(SERVERS))
    parser.add_argument("--rounds", type=int, help="for every row and server; default: 5, fewer for slow ones")
    parser.add_argument("--threads", type=int, default=physical_cores())
    parser.add_argument("--smoke", action="store_true", help="one round of a few tokens; the figures mean nothing")
    args = parser.parse_args()
    for flag in ("rounds", "threads"):
        if (value := getattr(args, flag)) is not None and value < 1:
            parser.error(f"--{flag} {value}: must be at least 1")
    rows = HEADLINE if args.headline else ROWS
    for text in args.rows:
        if not any(text in row.name for row in rows):
            parser.error(f"--rows {text}: no such row; choose from {', '.join(row.name for row in rows)}")
    if not args.node.is_file():
        parser.error(f"--node {args.node}: no such file; run `make build`")
    if not args.engine.is_dir():
        parser.error(f"--engine {args.engine}: no such directory; run `make engine`")
    if args.ik and not args.ik.is_file():
        parser.error(f"--ik {args.ik}: no such file; name the llama-server of an ik_llama.cpp build")
    rows = [row for row in rows if any(text in row.name for text in args.rows)]
    if args.release and not args.release.is_file():
        parser.error(f"--release {args.release}: no such file; `make bench-peers` builds the last release")
    if not args.ik:
        print("SKIP the column of ik_llama.cpp: --ik names no llama-server of it")
    for row in rows:
        row.rounds = args.rounds or (1 if args.smoke else row.rounds)
        row.tokens = max(SMOKE_TOKENS, row.tokens // 30) if args.smoke else row.tokens
    args.cache.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    variants: list[Variant | None] = [v for v in runnable_variants() if not args.variants or v.name in args.variants]
    for variant in variants or [None]:
        run_variant(args, copy.deepcopy(rows), variant)


if __name__ == "__main__":
    main()
