"""A cluster under light load and faults for a long time: its memory must level off.

    soak_cluster.py --node bin/node --model SmolLM2-135M.gguf [--minutes 60] [--interval 2]

Four nodes serve five models, which do not all stay loaded. One is split, and one is stored only on
a node that sleeps. One node is killed, frozen, drained and restarted. The two that run throughout
are measured at the start and after each quarter, with no model loaded. "MiB" is their anonymous
memory without the RAM tier of the prefix cache and the Go heap. That heap swings by 100 MiB between
collections, so its figure is the least that was live during the quarter.
"""

import argparse
import os
import random
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from churn import add_variants
from cluster import LIMIT, assemble, cluster, fault
from load import GREEDY, Clients, model_name, show, stream
from localnode import LocalNode

MIB = 1 << 20
FAULT_SECONDS = 20  # between two faults, on average
PARTS = 4  # of a run. The first fills pools and buffers.
GROWTH_LIMITS = {"MiB": 24, "MiB of Go heap": 12, "threads": 6, "descriptors": 12, "goroutines": 40}  # after the first part
RETAINED_MIB = 40  # since the start

Sample = dict[str, float]


class PacedClients(Clients):
    """The last model, which is the sleeper's, gets one request in 32."""

    def __init__(self, reference: LocalNode, models: list[str], interval: float) -> None:
        self.models, self.interval = models, 0.0
        super().__init__(reference, models[0], 8)
        self.interval = interval

    def kind(self, i: int) -> str:
        return self.models[i % (len(self.models) - 1) if i else -1]

    def ask(self, node: LocalNode, i: int) -> str:
        time.sleep(random.uniform(0, 2 * self.interval))
        return stream(node, self.kind(i), self.prompts[i], self.tokens, self.note, GREEDY)


def live_heap_mib(node: LocalNode) -> float:
    """The next collection starts at twice what the last one has kept."""
    return node.metric("go_memstats_next_gc_bytes") / 2 / MIB


def sample(node: LocalNode, heaps: list[float]) -> Sample:
    status = node.status()
    heap = node.metric("go_memstats_heap_sys_bytes") - node.metric("go_memstats_heap_released_bytes")
    return {"MiB": node.rss_mib("RssAnon") - (status["kv"]["ram_ready_bytes"] + heap) / MIB,
            "MiB of Go heap": min([live_heap_mib(node), *heaps]),
            "threads": len(os.listdir(f"/proc/{node.pid}/task")),
            "descriptors": len(os.listdir(f"/proc/{node.pid}/fd")), "goroutines": status["goroutines"]}


def unloaded(node: LocalNode, heaps: list[float]) -> Sample:
    """Pausing unloads engines and stages, and keeps the planner from loading others."""
    node.call("/admin/cluster/pause", {"on": True})
    node.wait("nothing is loaded", lambda s: not s["models"], LIMIT)
    time.sleep(3)
    figures = sample(node, heaps)
    node.call("/admin/cluster/pause", {"on": False})
    node.wait("it serves again", lambda s: all(m["state"] != "paused" for m in s["cluster"]["members"]), LIMIT)
    print(f"{node.name}: " + ", ".join(f"{value:.0f} {unit}" for unit, value in figures.items()), flush=True)
    return figures


@contextmanager
def as_a_pair(nodes: list[LocalNode]) -> Iterator[None]:
    """Stops the third node, and waits for the fourth to sleep. Each connected peer costs some 60
    goroutines, so samples are comparable only with the same peers."""
    third = nodes[2]
    third.stop()
    for node in nodes[:2]:
        node.wait("it has one peer", lambda s: sum(bool(link.get("transport")) for link in s["cluster"]["links"]) == 1, LIMIT)
    yield
    third.launch()
    third.wait("it is ready again", lambda s: s["node"]["ready"], LIMIT)


def let_sleep(sleeper: LocalNode, others: list[LocalNode]) -> Path:
    """Sleep is SIGSTOP. Returns the file in which the others expect the sleeper's process id."""
    pid_file, script = sleeper.data.with_suffix(".pid"), sleeper.data.with_suffix(".sh")
    script.write_text(f'kill -CONT "$(cat {pid_file})"\n')
    sleeper.command += ["--sleep-after", "15s", "--sleep-command", "kill -STOP $PPID; sleep 0.2"]
    for node in others:
        node.command += ["--wake-command", f"{sleeper.name}=sh {script}"]
    return pid_file


def disturb(rng: random.Random, nodes: list[LocalNode], counts: Counter[str]) -> None:
    first, second, third = nodes[:3]
    match rng.choice(["fault", "fault", "pause", "change"]):
        case "fault":
            fault(rng, [second, third], counts)
        case "pause":
            second.call("/admin/cluster/pause", {"on": True})
            time.sleep(rng.uniform(1, 4))
            second.call("/admin/cluster/pause", {"on": False})
            counts["pause"] += 1
        case "change":
            first.call("/api/copy", {"source": "variant1", "destination": "alias"})
            first.open("/api/delete", {"model": "alias"}, method="DELETE").close()
            counts["change"] += 1


def levels_off(name: str, samples: list[Sample]) -> bool:
    start, warm, last = samples[0], samples[1], samples[-1]
    growth = {unit: last[unit] - warm[unit] for unit in GROWTH_LIMITS}
    retained = last["MiB"] - start["MiB"]
    ok = retained <= RETAINED_MIB and all(growth[unit] <= limit for unit, limit in GROWTH_LIMITS.items())
    print("ok" if ok else "FAIL", f"{name}: {retained:+.0f} MiB since the start; since the first part",
          ", ".join(f"{value:+.0f} {unit}" for unit, value in growth.items()))
    return ok


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True, help="a GGUF file of about 140 MiB, which is split")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--interval", type=float, default=2, help="mean seconds between two requests")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    rng, counts = random.Random(args.seed), Counter[str]()
    flags = "--model", "tandem-tiny", "--model", str(Path(args.model).resolve()), "--parallel", "2", "--ctx", "512"
    with cluster(args.node, 4, *flags, "--self-bench", "off") as nodes:
        *awake, sleeper = nodes
        nodes[0].start()
        models = [model_name(args.model), "tandem-tiny", *add_variants(nodes, 3)]
        clients = PacedClients(nodes[0], models, 2 * args.interval)
        nodes[0].stop()
        for node in awake:
            del node.command[-2:]  # the last variant
        for node in nodes:
            node.command += ["--memory-limit", "192MiB", "--max-models", "2"]
        pid_file = let_sleep(sleeper, awake)
        assemble(nodes)
        pid_file.write_text(str(sleeper.pid))
        with as_a_pair(nodes):
            samples = {node: [unloaded(node, [])] for node in nodes[:2]}
        passed = list[bool]()
        for _ in range(PARTS):
            began = time.monotonic()
            heaps = {node: list[float]() for node in samples}
            clients.over.clear()
            clients.start(nodes[:2], 2)
            while time.monotonic() - began < 60 * args.minutes / PARTS:
                for _ in range(rng.randrange(FAULT_SECONDS)):
                    time.sleep(2)
                    for node, seen in heaps.items():
                        seen.append(live_heap_mib(node))
                disturb(rng, nodes, counts)
            passed.append(clients.finish(LIMIT))
            with as_a_pair(nodes):
                for node, own in samples.items():
                    own.append(unloaded(node, heaps[node]))
        passed += [levels_off(node.name, own) for node, own in samples.items()]
        for node in nodes:
            if crash := re.search(r"(?ms)^(panic:|fatal error:|SIGSEGV).{,2000}", node.logged()):
                print(f"FAIL {node.name} has crashed:\n{crash[0]}")
                passed.append(False)
        loads = sum(node.logged().count("msg=model_loaded") for node in nodes)
        print(f"{args.minutes:g} min, {loads} loads; faults: {show(counts)}")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
