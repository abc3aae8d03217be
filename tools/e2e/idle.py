"""What an idle node costs: wake-ups, CPU time and traffic, with its engine workers and default flags.

Each node has a network namespace. Run it as root under `unshare -n -m`.
"""

import argparse
import re
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from signal import SIGSTOP

import netns
from checks import target
from localnode import LocalNode, await_peer, offline

CPU = "% of a core"
CPU_TARGET = 0.5
# Only a thread that spins reaches the limit for CPU time. It would cause no wake-ups.
LIMITS = {"wake-ups/s": 100, CPU: 5, "kB/s in": 5, "kB/s out": 5}
HOSTS = {f"n{i}": f"10.39.0.{i + 1}" for i in range(12)}
REST_SECONDS = 10  # after the last request, until the cluster rests and Raft has followed
START_SECONDS = 300
FILE_PAGES = "3"  # see proc_pid_clear_refs(5)


def require(holds: object, what: str) -> None:
    if not holds:
        raise SystemExit("FAIL " + what)


def processes(node: LocalNode) -> list[str]:
    """The ids of the node and its workers."""
    children = (pid for f in Path(f"/proc/{node.pid}/task").glob("*/children") for pid in f.read_text().split())
    return [str(node.pid), *children]


def counters(node: LocalNode) -> list[float]:
    """The totals whose rates LIMITS bounds."""
    switches = nanoseconds = 0
    for pid in processes(node):
        for task in Path(f"/proc/{pid}/task").glob("*"):
            with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
                switches += int(re.findall(r"(?m)^voluntary_ctxt_switches:\s+(\d+)", (task / "status").read_text())[0])
                nanoseconds += int((task / "schedstat").read_text().split()[0])
    traffic = re.findall(r"eth0:(.*)", Path(f"/proc/{node.pid}/net/dev").read_text())[0].split()
    return [switches, nanoseconds / 1e7, int(traffic[0]) / 1000, int(traffic[8]) / 1000]


def request(nodes: list[LocalNode], model: str) -> float:
    """Returns the milliseconds of a short completion on the last node.

    Some kernels clear the accessed bits of mapped files during a pause, which slows the next pass
    over the weights. They are cleared before every request, so that only the rest differs.
    """
    for node in nodes:
        for pid in processes(node):
            Path(f"/proc/{pid}/clear_refs").write_text(FILE_PAGES)
    start = time.monotonic()
    nodes[-1].call("/v1/completions", {"model": model, "prompt": "Once upon a time", "max_tokens": 2, "temperature": 0})
    return (time.monotonic() - start) * 1000


def started(nodes: list[LocalNode]) -> bool:
    before = [counters(node) for node in nodes]
    time.sleep(REST_SECONDS)
    used = [[b - a for a, b in zip(old, counters(node), strict=True)] for old, node in zip(before, nodes, strict=True)]
    return all(cpu < LIMITS[CPU] * REST_SECONDS and received < 1000 for _, cpu, received, _ in used)


@contextmanager
def cluster(program: str, flags: list[list[str]]) -> Iterator[list[LocalNode]]:
    with tempfile.TemporaryDirectory(prefix="tandem-idle-") as work, ExitStack() as stack:
        nodes: list[LocalNode] = []
        for (name, host), own in zip(HOSTS.items(), flags, strict=False):
            node = LocalNode(program, work, name, "--threads", "1", "--kv-ram", "64MiB", "--kv-disk", "1GiB", *own,
                             host=host, namespace=name, key="idle-test-key", env=offline())
            stack.enter_context(node).launch(*(["--join", nodes[0].gossip] if nodes else []))
            node.wait("it listens", bool)
            nodes.append(node)
        for node in nodes:
            node.wait("all are ready", lambda s: [m["state"] for m in s["cluster"]["members"]] == ["ready"] * len(nodes),
                      START_SECONDS)
        nodes[0].until("the link probes and self-benchmarks of the start are over", lambda: started(nodes), START_SECONDS)
        yield nodes


def measure(title: str, nodes: list[LocalNode], model: str, seconds: float) -> bool:
    """Prints the mean and the highest rates, and returns whether all are within the limits."""
    request(nodes, model)
    warm = []
    for _ in range(5):
        time.sleep(0.5)
        warm.append(request(nodes, model))
    time.sleep(REST_SECONDS)
    before, start = [counters(node) for node in nodes], time.monotonic()
    time.sleep(seconds)
    after, passed = [counters(node) for node in nodes], time.monotonic() - start
    first = request(nodes, model)
    target(first <= 1.25 * max(warm) + 5, f"{title}: the first request took {first:.0f} ms, others {max(warm):.0f} ms at most")
    ok = True
    figures = []
    for i, (unit, limit) in enumerate(LIMITS.items()):
        rates = [(b[i] - a[i]) / passed for a, b in zip(before, after, strict=True)]
        ok = ok and max(rates) <= limit
        if unit == CPU:
            target(max(rates) <= CPU_TARGET, f"{title}: {max(rates):.2f} {CPU}, want at most {CPU_TARGET}")
        figures.append(f"{statistics.mean(rates):.2f} {unit} (highest {max(rates):.2f})")
    print("ok" if ok else "FAIL", f"{title}: {', '.join(figures)};",
          f"first request {first:.0f} ms, before {statistics.median(warm):.0f} ms (slowest {max(warm):.0f})")
    return ok


def lose_leader(nodes: list[LocalNode]) -> None:
    """Freezes the leader of a cluster at rest."""
    time.sleep(REST_SECONDS)
    name = nodes[0].status()["cluster"]["leader"]
    (leader,) = (n for n in nodes if n.status()["node"]["id"] == name)
    other = next(n for n in nodes if n is not leader)
    start = time.monotonic()
    leader.signal(SIGSTOP)
    await_peer(other, leader, "failed")
    other.wait("another node leads", lambda s: s["cluster"]["quorum"] and s["cluster"]["leader"] != name)
    took = time.monotonic() - start
    print(f"ok a leader that froze at rest was replaced after {took:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", required=True, help="the directory of the stock engine")
    parser.add_argument("--model", required=True, type=lambda path: Path(path).absolute())
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--only", default="", help="a regular expression for the titles of the cases")
    args = parser.parse_args()
    tiny, stock = ["--model", "tandem-tiny", "--engine", "embedded"], ["--model", str(args.model), "--engine", args.engine]
    split = [*stock, "--ctx", "256", "--parallel", "2", "--batch", "64", "--memory-limit", str(args.model.stat().st_size)]
    cases = {"3 nodes, embedded engine": [tiny] * 3, "12 nodes, embedded engine": [tiny] * 12,
             "3 nodes, stock engine": [stock] * 3, "3 nodes, one pipeline": [split] * 3}
    netns.switch(HOSTS)
    passed = []
    for title, flags in cases.items():
        if not re.search(args.only, title):
            continue
        with cluster(args.node, flags) as nodes:
            passed.append(measure(title, nodes, "tandem-tiny" if flags[0] is tiny else args.model.stem, args.seconds))
            require(bool(nodes[0].status().get("pipelines")) == (flags[0] is split), f"{title}: the model runs otherwise")
            if flags == [tiny] * 3:
                lose_leader(nodes)
    require(passed and all(passed), f"the limits are {LIMITS}")


if __name__ == "__main__":
    main()
