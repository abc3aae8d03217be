#!/usr/bin/env python3
"""A scripted day on real nodes, with attic and without: its stated gain must be within 25 % of the difference.

    worth.py --node bin/node --model FILE --other FILE [--shots DIR]

desk and attic have one core each, and hold one model at a time. Two people chat at once, and then one
uses both models in turn. nas has neither model, so its gain must be zero. It needs an idle machine.

Cores of one host share its caches and memory bus, so one is slower while the other works; machines
are not. Two more nodes therefore use all idle CPU time on both days, which keeps that load constant.
"""

import argparse
import os
import shutil
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from cluster import LIMIT, assemble
from gains import QUESTIONS, ROOT, TOLERANCE, inventory
from localnode import LocalNode, offline
from terminal import Terminal

THINK_SECONDS = 0.3


def converse(entry: LocalNode, model: str, person: str, turns: int) -> float:
    """Returns how long the person waited."""
    waited = 0.0
    messages = [{"role": "system", "content": "\n".join([person, *inventory(person, 20)])}]
    for question in QUESTIONS[:turns]:
        messages.append({"role": "user", "content": question})
        began = time.monotonic()
        response = entry.call("/v1/chat/completions", {"model": model, "messages": messages, "max_tokens": 48, "ignore_eos": True, "temperature": 0})
        waited += time.monotonic() - began
        messages.append({"role": "assistant", "content": response["choices"][0]["message"]["content"]})
        time.sleep(THINK_SECONDS)
    return waited


def play_day(entry: LocalNode, model: str, other: str) -> float:
    def person(name: str, delay: float) -> float:
        time.sleep(delay)
        return sum(converse(entry, model, f"{name} {chat}", 3) for chat in range(3))

    with ThreadPoolExecutor() as pool:
        waited = sum(pool.map(person, ("Ann", "Bob"), (0, 0.5)))
    return waited + sum(converse(entry, name, f"Cat {turn}", 1) for turn, name in enumerate((other, model) * 2))


def use_idle_time(node: LocalNode, model: str, started: threading.Semaphore, done: threading.Event) -> None:
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))  # for this thread, and the node that it starts
    node.start()
    started.release()
    while not done.is_set():
        messages = [{"role": "user", "content": "\n".join(inventory(str(time.time()), 8))}]
        node.call("/v1/chat/completions", {"model": model, "messages": messages, "max_tokens": 48, "ignore_eos": True})
    node.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", required=True, type=os.path.abspath)
    parser.add_argument("--model", required=True, type=Path)
    parser.add_argument("--other", required=True, type=Path)
    parser.add_argument("--shots", type=Path, help="a directory for screenshots of the Cluster page after the day")
    args = parser.parse_args()
    both = ["--model", str(args.model.absolute()), "--model", str(args.other.absolute()), "--max-models", "1", "--parallel", "1", "--ctx", "2048"]
    common = ["--threads", "1", "--kv-ram", "512MiB", "--kv-disk", "0", "--planner", "off", "--engine", "embedded"]
    with tempfile.TemporaryDirectory(prefix="tandem-worth-") as work, ExitStack() as stack:
        def add(day: str, name: str, flags: list[str], first: LocalNode | None = None) -> LocalNode:
            Path(work, day).mkdir(exist_ok=True)
            join = ["--join", first.gossip] if first else []
            node = stack.enter_context(LocalNode(args.node, Path(work, day), name, *flags, *common, *join, env=offline()))
            node.timeout = LIMIT
            return node

        alone = add("without", "desk", both)
        alone.start()
        alone.wait("the model is measured", lambda s: s["models"] and s["models"][0]["rates"].get("measured"), 2 * LIMIT)
        fillers = [add("idle", name, [*both, "--self-bench", "off"]) for name in ("one", "two")]
        pool = stack.enter_context(ThreadPoolExecutor())
        started = threading.Semaphore(0)
        done = threading.Event()
        stack.callback(done.set)
        filling = [pool.submit(use_idle_time, node, args.model.stem, started, done) for node in fillers]
        assert all(started.acquire(timeout=LIMIT) for _ in fillers), "the nodes for idle time did not start"
        without = play_day(alone, args.model.stem, args.other.stem)
        alone.stop()

        desk = add("with", "desk", both)
        nodes = [desk, add("with", "attic", both, desk), add("with", "nas", ["--model", "tandem-tiny", "--self-bench", "off"], desk)]
        for node in nodes[:2]:
            node.data.mkdir()
            shutil.copy(alone.data / "self-bench.json", node.data)
        assemble(nodes)
        time.sleep(3)  # until the files' digests are known
        measured = without - play_day(desk, args.model.stem, args.other.stem)
        done.set()
        for future in filling:
            future.result(LIMIT)

        gains = {group["name"]: group for group in desk.call("/admin/usage")["nodes"]}
        status = [args.node, "status", "--listen", desk.base, "--data-dir", str(desk.data)]
        screen = Terminal(status, {"HOME": work, "TERM": "xterm"}).result(LIMIT).stdout
        print(screen)
        if args.shots:
            settings = {"BASE_URL": desk.base, "PAGES": "cluster", "OUT_DIR": str(args.shots)}
            subprocess.run(["node", ROOT / "webui/scripts/shots.mjs"], env=os.environ | settings, check=True, timeout=LIMIT)
        assert len(screen.splitlines()) < 24 and max(map(len, screen.splitlines())) <= 80, "the status does not fit 80 × 24"
        assert not gains["nas"].get("gain_seconds") and not gains["nas"].get("failed_without"), gains["nas"]
        stated = gains["attic"].get("gain_seconds", 0)
        figures = f"attic's gain: {stated:.1f} s stated, {measured:.1f} s measured, of {without:.1f} s without it"
        assert abs(stated / measured - 1) <= TOLERANCE, figures
        print("ok", figures)


main()
