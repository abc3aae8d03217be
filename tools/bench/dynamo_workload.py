"""The requests of the comparison with Dynamo."""

import itertools
import json
import random
from collections import defaultdict
from dataclasses import dataclass, replace
from pathlib import Path

BLOCK_TOKENS = 512  # of a Mooncake trace
LONGEST_TOKENS = 32768
TRACES = ["agents", "conversation"]


@dataclass(frozen=True)
class Request:
    at: float  # seconds
    prompt_tokens: int
    output_tokens: int
    blocks: tuple[int, ...]  # names of the full blocks; no other prompt has the tokens after them


def agent_sessions(count: int, rng: random.Random) -> list[Request]:
    """About twelve sessions at a time. Each adds 4 to 10 turns to one of three system prompts."""
    names = itertools.count()
    system_prompts = [tuple(itertools.islice(names, 8)) for _ in range(3)]
    requests: list[Request] = []
    opened = 0.0
    while sum(r.at < opened for r in requests) < count:
        history, at = rng.choice(system_prompts), opened
        for _ in range(rng.randint(4, 10)):
            added = rng.randint(BLOCK_TOKENS, 4 * BLOCK_TOKENS)
            history += tuple(itertools.islice(names, added // BLOCK_TOKENS))
            tokens = len(history) * BLOCK_TOKENS + added % BLOCK_TOKENS
            requests.append(Request(at, tokens, rng.randint(50, 500), history))
            at += 10 + rng.expovariate(1 / 15)
        opened += rng.expovariate(1 / 15)
    return sorted(requests, key=lambda r: r.at)[:count]


def conversations(trace: Path, count: int, rng: random.Random) -> list[Request]:
    """Draws whole conversations from Mooncake's trace, which keeps their prefix reuse."""
    rows = [json.loads(line) for line in trace.read_text().splitlines()]
    tick_ms = rows[-1]["timestamp"] / len({row["timestamp"] for row in rows})
    by_opening: dict[tuple[int, ...], list[Request]] = defaultdict(list)
    for row in rows:
        prompt, output, names = row["input_length"], row["output_length"], row["hash_ids"]
        if prompt + output <= LONGEST_TOKENS:
            at = (row["timestamp"] + rng.uniform(0, tick_ms)) / 1000
            # The first block is a system prompt that all have.
            by_opening[tuple(names[:2])].append(Request(at, prompt, output, tuple(names[:prompt // BLOCK_TOKENS])))
    drawn = rng.sample(list(by_opening.values()), len(by_opening))
    return sorted(itertools.islice(itertools.chain.from_iterable(drawn), count), key=lambda r: r.at)


@dataclass(frozen=True)
class Source:
    """Makes the requests of a trace and a seed."""
    mooncake: Path | None
    count: int
    shorten: int  # divides the lengths of responses

    def requests(self, trace: str, seed: int) -> list[Request]:
        rng = random.Random(f"{trace} {seed}")
        if trace == "agents":
            drawn = agent_sessions(self.count, rng)
        else:
            assert self.mooncake
            drawn = conversations(self.mooncake, self.count, rng)
        return [replace(r, output_tokens=max(2, r.output_tokens // self.shorten)) for r in drawn]


def at_rate(requests: list[Request], per_second: float) -> list[Request]:
    start = requests[0].at
    stretch = len(requests) / per_second / (requests[-1].at - start)
    return [replace(r, at=(r.at - start) * stretch) for r in requests]


def repeated(requests: list[Request], times: int) -> list[Request]:
    """Copies that follow each other and share no block."""
    span = requests[-1].at - requests[0].at
    names = 1 + max(name for r in requests for name in r.blocks)
    return [replace(r, at=r.at + copy * span, blocks=tuple(name + copy * names for name in r.blocks))
            for copy in range(times) for r in requests]


def write_mooncake(requests: list[Request], path: Path) -> Path:
    unused_names = itertools.count(1 + max(name for r in requests for name in r.blocks))
    with path.open("w") as out:
        for r in requests:
            partial = [next(unused_names)] if r.prompt_tokens % BLOCK_TOKENS else []
            row = {"timestamp": round(r.at * 1000), "input_length": r.prompt_tokens, "output_length": r.output_tokens,
                   "hash_ids": [*r.blocks, *partial]}
            print(json.dumps(row), file=out)
    return path
