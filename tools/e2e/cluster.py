"""A cluster of small nodes, and faults to inject into it."""

import random
import re
import shutil
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import netns
from localnode import HANG_SECONDS, LocalNode

KEY = "the-key-of-the-tests"
LIMIT = HANG_SECONDS  # for any response
FLAGS = ["--ctx", "1024", "--kv-ram", "64MiB", "--kv-disk", "64MiB", "--threads", "1", "--parallel", "8"]


@contextmanager
def cluster(program: str, size: int, *flags: str, namespaces: bool = False) -> Iterator[list[LocalNode]]:
    """Nodes n1, n2, ... that join the first. They are not started yet, and are killed at the end.

    They are on 127.0.0.1, 127.0.0.2, ..., or each in a namespace of its name.
    """
    hosts = {f"n{i}": f"10.77.0.{i}" if namespaces else f"127.0.0.{i}" for i in range(1, size + 1)}
    if namespaces:
        netns.switch(hosts)
    with tempfile.TemporaryDirectory(prefix="tandem-cluster-") as work, ExitStack() as stack:
        nodes: list[LocalNode] = []
        for name, host in hosts.items():
            join = ["--join", nodes[0].gossip] if nodes else []
            node = LocalNode(Path(program).resolve(), work, name, *FLAGS, *flags, *join,
                             host=host, namespace=name if namespaces else "", key=KEY)
            node.timeout = LIMIT
            nodes.append(stack.enter_context(node))
        try:
            yield nodes
        except Exception:
            for node in (n for n in nodes if n.log.exists()):  # the logs go with the directory
                print(*[f"{node.name}: {line}" for line in node.logged().splitlines() if "level=ERROR" in line][-5:], sep="\n")
            raise


def assemble(nodes: list[LocalNode]) -> None:
    """Starts the nodes that are not running, and waits until all see each other ready, with a model."""
    for node in nodes:
        if not node.process:
            node.launch()
    for node in nodes:
        node.wait("all are ready", lambda s: s["node"]["ready"] and s["cluster"]["quorum"] and len(nodes) == sum(
            m["state"] == "ready" and bool(m["models"]) for m in s["cluster"]["members"]), LIMIT)


def assemble_measured(nodes: list[LocalNode]) -> None:
    """Only the first node benchmarks the model. The others are the same machine, and get its result."""
    for node in nodes:
        if node is not nodes[0]:
            node.data.mkdir()
            shutil.copy(nodes[0].data / "self-bench.json", node.data)
        node.launch()
        node.wait("the model is measured",
                  lambda s: s["models"] and all(m["rates"].get("measured") for m in s["models"]), 2 * LIMIT)
    assemble(nodes)


def rest(nodes: list[LocalNode]) -> None:
    for node in nodes:
        node.wait("it holds nothing for a request",
                  lambda s: s["requests"]["running"] == s["requests"]["queued"] == s["reservations"] == 0)


def moves(nodes: list[LocalNode]) -> tuple[Counter[str], Counter[str]]:
    """The outcomes of all KV transfers, and the transports of the complete ones."""
    pattern = r'msg=kv_moved .*?transport=(\w+|"") .*?outcome=(\w+)'
    found = [move for node in nodes for move in re.findall(pattern, node.logged())]
    return Counter(outcome for _, outcome in found), Counter(via for via, outcome in found if outcome == "complete")


def leader(nodes: list[LocalNode]) -> LocalNode | None:
    """The node that claims to lead, unless it is the first."""
    return next((n for n in nodes[1:] if (s := n.status())["cluster"]["leader"] == s["node"]["id"]), None)


def depose(nodes: list[LocalNode]) -> None:
    """Freezes the first node until another leads. After 3 s it would count as failed, with its streams."""
    nodes[0].signal(signal.SIGSTOP)
    end = time.monotonic() + 3
    while time.monotonic() < end and not leader(nodes):
        time.sleep(0.05)
    nodes[0].signal(signal.SIGCONT)


def fault(rng: random.Random, nodes: list[LocalNode], counts: Counter[str]) -> None:
    """Injects one random fault into a node other than the first, and ends it."""
    kinds = ["kill", "freeze", "drain", "restart", "leader"] + ["cable", "deaf", "unheard"] * bool(nodes[0].namespace)
    kind, node, leads = rng.choice(kinds), rng.choice(nodes[1:]), leader(nodes)
    if kind == "leader":
        if not leads:
            depose(nodes)
        if not (leads := leader(nodes)):
            counts["vain wait for another leader"] += 1
            return
        node = leads
    counts[kind] += 1
    counts["hits of the leader"] += node is leads
    if kind in ("kill", "leader"):
        node.kill()
        time.sleep(rng.uniform(0, 4))
        node.launch()
    elif kind == "restart":
        node.stop()
        node.launch()
    elif kind == "freeze":
        node.signal(signal.SIGSTOP)
        time.sleep(rng.uniform(0.5, 8))
        node.signal(signal.SIGCONT)
    elif kind == "drain":
        node.call("/admin/cluster/drain", {"on": True})
        time.sleep(rng.uniform(0.5, 4))
        node.call("/admin/cluster/drain", {"on": False})
    elif kind == "cable":
        netns.ip(f"link set to-{node.name} down")
        time.sleep(rng.uniform(1, 10))
        netns.ip(f"link set to-{node.name} up")
    else:
        heal = netns.drop(node.name, "to" if kind == "deaf" else "from")
        time.sleep(rng.uniform(1, 10))
        heal()
    node.wait(f"it is ready after {kind}", lambda s: s["node"]["ready"])
