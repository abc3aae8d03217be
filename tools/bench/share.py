"""A cold prompt on two nodes, with shared prefill and with `disagg never`.

    unshare -n python3 tools/bench/share.py --model FILE.gguf [--cases embedded stock 3090]

The link is the rate-limited loopback of that network namespace. The cases embedded and stock give each
node one core. The others run the hollow 27B on stand-in cards, by the real clock. It needs root and two
idle cores. See tools/bench/README.md.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from gpu import RTX3060, RTX3090, absolute, positive, skip_hashing
from gpu_cards import Cards, StandIn
from gpu_models import store
from gpu_servers import Server, cpu_seconds
from peer_setup import ROOT


@dataclass(frozen=True)
class Case:
    tokens: int
    target: float = 1 / 1.05  # the least speed-up
    cards: tuple[str, ...] = (RTX3090, RTX3090)  # of the two nodes; none: they run --model on the CPU
    mbit: int = 1000
    users: int = 1


CASES = {
    "embedded": Case(4000, 1.6, cards=()),
    "stock": Case(4000, 1.6, cards=()),
    "3090": Case(32_000, 1.5),
    "slow-helper": Case(32_000, cards=(RTX3090, RTX3060.replace(":11909:", ":24124:"))),  # with room for the model
    "slow-link": Case(32_000, mbit=100),
    "short": Case(4000),
    "two-users": Case(32_000, users=2),
}
NEXT_USER_SECONDS = 3  # so that a shared prefill has begun
DECODE_LOSS = 0.03
RESPONSE = 128
# By the value of disagg. Keys share no cache, so both get the same cold prompt.
KEYS = {"never": "the-key-of-a-node-that-works-alone", "auto": "the-key-of-two-nodes-that-share"}


@dataclass
class Turn:
    ttft: float
    decode_rate: float
    text: str
    reason: str
    cpu: list[float]  # seconds of each node, until the first token


def start_pair(args: argparse.Namespace, case: str, work: Path, stack: ExitStack) -> list[Server]:
    flags = ["--engine", "embedded" if case == "embedded" else str(args.engine), "--secret", f"secret of {work}",
             "--model", "hybrid" if CASES[case].cards else str(args.model), "--kv-shared", "off", *args.flags.split()]
    flags += [f"--api-key={name}:infer+admin={key}" for name, key in KEYS.items()]
    files = []
    if CASES[case].cards:
        StandIn.build(work / "gpu.so")
        files.append(store("hybrid", work / "ollama", True))
    nodes: list[Server] = []
    for name, core in zip("ab", sorted(os.sched_getaffinity(0))[:2], strict=True):
        skip_hashing(work / name, files)
        cards = StandIn(work / "gpu.so", CASES[case].cards[len(nodes)], work / name / "cards") if files else Cards()
        node = Server(args.node, work / name, cards, flags, {"OLLAMA_MODELS": str(work / "ollama")})
        stack.enter_context(node)
        node.key = KEYS["auto"]
        if not files:  # a GPU's host receives and stores KV on other cores than the one that drives the card
            node.command[:0] = ["taskset", "-c", str(core)]
        node.start("--name", name, *(f"--join={other.gossip}" for other in nodes))
        nodes.append(node)
    for node in nodes:
        node.settle()
    return nodes


def ask_all(nodes: list[Server], disagg: str, prompts: list[list[int]]) -> list[Turn]:
    nodes[0].call("/admin/cluster/settings", {"name": "disagg", "value": disagg})
    for node in nodes:
        node.settle()
    with ThreadPoolExecutor() as pool:
        turns = [pool.submit(ask, nodes, disagg, prompt, i * NEXT_USER_SECONDS) for i, prompt in enumerate(prompts)]
        return [turn.result() for turn in turns]


def ask(nodes: list[Server], disagg: str, prompt: list[int], delay: float) -> Turn:
    time.sleep(delay)
    node = nodes[0]
    body = {"prompt": prompt, "max_tokens": RESPONSE, "ignore_eos": True, "temperature": 1, "seed": 1, "stream": True}
    cpu = [cpu_seconds(n.pid) for n in nodes]
    began, times, text = time.monotonic(), [], ""
    with node.open("/v1/completions", body, key=KEYS[disagg]) as stream:
        for event in (json.loads(line[6:]) for line in stream if line.startswith(b"data: {")):
            times.append(time.monotonic())
            if len(times) == 1:
                cpu = [round(cpu_seconds(n.pid) - before, 1) for n, before in zip(nodes, cpu, strict=True)]
            text += event["choices"][0]["text"]
        rate = (RESPONSE - 1) / (times[-1] - times[0])
        return Turn(times[0] - began, rate, text, stream.headers["X-Tandem-Reason"], cpu)


def measure(args: argparse.Namespace, case: str, nodes: list[Server]) -> bool:
    """Of several users, the one who gains least counts."""
    tokens = args.tokens or CASES[case].tokens
    target = CASES[case].target
    rounds = []
    for _ in range(args.rounds):
        prompts = [random.choices(range(30, 250), k=tokens) for _ in range(CASES[case].users)]
        pairs = list(zip(ask_all(nodes, "never", prompts), ask_all(nodes, "auto", prompts), strict=True))
        for alone, shared in pairs:
            print(f"{case}: {alone.ttft:.2f} s alone, {shared.ttft:.2f} s with {shared.reason}; "
                  f"decode {alone.decode_rate:.1f} and {shared.decode_rate:.1f} tokens/s; "
                  f"CPU seconds {alone.cpu} and {shared.cpu}", file=sys.stderr)
        print(nodes[0].call("/admin/requests")["requests"][-1].get("fetches", "no transfer"), file=sys.stderr)
        rounds.append(min(pairs, key=lambda pair: pair[0].ttft / pair[1].ttft))
    speedup = statistics.median(a.ttft / s.ttft for a, s in rounds)
    decode = statistics.median(s.decode_rate / a.decode_rate for a, s in rounds)
    same = all(a.text == s.text for a, s in rounds)
    times = " | ".join(f"{statistics.median(turn.ttft for turn in side):.2f} s" for side in zip(*rounds, strict=True))
    print(f"| {case}, {tokens} tokens | {times} | {speedup:.2f} (target {target:.2f}) | {decode:.2f} | {same} |", flush=True)
    return speedup >= target and decode >= 1 - DECODE_LOSS and (same or case != "embedded")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--node", type=absolute, default=ROOT / "bin/node")
    add("--engine", type=absolute, default=ROOT / "build/engine")
    add("--model", type=absolute, required=True)
    add("--cases", nargs="+", choices=list(CASES), default=list(CASES))
    add("--tokens", type=positive, help="replaces the length of each case's prompt")
    add("--mbit", type=positive, help="replaces the rate of each case's link")
    add("--rounds", type=positive, default=3)
    add("--flags", default="", help="for both nodes")
    args = parser.parse_args()
    if subprocess.check_output(["ip", "link", "show", "up"]):
        parser.error("it limits the rate of loopback, so it needs a new network namespace; run it with `unshare -n`")
    subprocess.run(["ip", "link", "set", "lo", "mtu", "1500", "up"], check=True)
    print("| TTFT | Alone | Shared | Speed-up | Decode | Same text |\n" + "|---" * 6 + "|")
    met = []
    for case in args.cases:
        shaping = f"tc qdisc replace dev lo root tbf rate {args.mbit or CASES[case].mbit}mbit burst 512kb limit 1500000"
        subprocess.run(shaping.split(), check=True)
        # The disk tier needs a disk, which /tmp may not be.
        with tempfile.TemporaryDirectory(prefix="_share-", dir=ROOT / "build") as work, ExitStack() as stack:
            met.append(measure(args, case, start_pair(args, case, Path(work), stack)))
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
