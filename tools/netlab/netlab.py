"""Runs `tandem bench --cluster` on two nodes in network namespaces, over links of several rates.

    unshare -n -m python3 tools/netlab/netlab.py --node bin/node --model FILE [--mbit 1000,2500,10000] [--tokens 1985] [--rounds 1]
        [--prefill fast,slow] [--goodput] [--delay MS --loss PERCENT] [--only quic] [--out DIR]

For each rate it prints the goodput of iperf3 (if installed) and of both KV transports, which is
all with --goodput, and then the benchmark's report. With --prefill fast, node a has one thread and
node b the other cores; with slow it is the other way round. So on two cores the nodes are equal.
Rate 0 is no limit. --delay and --loss apply to each direction, and need
Debian's vde-switch and vde-wirefilter, as many kernels have no netem.
--only drops the packets of the other transport (nftables).
"""
import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(os.path.join(os.path.dirname(__file__), "../e2e"))
import netns
from localnode import LocalNode
from netns import ip


def lay_cable(args, work):
    """Namespaces a and b and a cable between them, or a relay; what that runs."""
    netns.create("a", "b")
    relay = []
    if args.delay or args.loss:
        relay = lay_relay(args, work)
    else:
        ip("link add eth0 netns a type veth peer name eth0 netns b")
    for name, host in (("a", "10.78.0.1"), ("b", "10.78.0.2")):
        netns.set_address(name, host)
    return relay


def lay_relay(args, work):
    """eth0 of a and b end here, each bridged to a tap device, and a filter joins those."""
    for name in "ab":
        ip(f"link add eth0 netns {name} type veth peer name to-{name}")
        ip(f"tuntap add tap-{name} mode tap")
        ip(f"link add bridge-{name} type bridge")
        for port in ("to-" + name, "tap-" + name):
            ip(f"link set {port} master bridge-{name} up")
        ip(f"link set bridge-{name} up")
    log = open(work + "/relay.log", "ab")
    # wirefilter ends when its standard input does.
    run = lambda *words: subprocess.Popen(words, stdin=subprocess.PIPE, stdout=log, stderr=log)
    switch = run("vde_switch", "--hub", "--tap", "tap-a", "--sock", work + "/hub")
    while not os.path.exists(work + "/hub/ctl"):
        if switch.poll() is not None:
            raise SystemExit("vde_switch ended: " + open(log.name).read())
        time.sleep(0.05)
    return [switch, run("wirefilter", "-v", f"{work}/hub:tap://tap-b", "-d", str(args.delay), "-l", str(args.loss))]


def limit(mbit, burst="512kb"):
    """Sets the rate of both ends. A burst below 256 kB makes tbf cut large packets."""
    for name in "ab":
        inside = ["ip", "netns", "exec", name, "tc", "qdisc"]
        subprocess.run([*inside, "del", "dev", "eth0", "root"], stderr=subprocess.DEVNULL)
        if mbit:
            subprocess.run([*inside, "add", "dev", "eth0", "root", "tbf", "rate", f"{mbit}mbit", "burst", burst, "limit", "1500000"], check=True)


def close(node, way):
    """Drops what comes for the peer port of a node over TCP, or over QUIC."""
    rules = f"add table inet lab; add chain inet lab in {{ type filter hook input priority 0; }}; add rule inet lab in {way} dport {node.port + 2} drop"
    subprocess.run([*netns.prefix(node.namespace), "nft", rules], check=True)


def iperf():
    """Goodput of TCP from b to a in bytes/s, or None."""
    if not shutil.which("iperf3"):
        return None
    server = subprocess.Popen(["ip", "netns", "exec", "a", "iperf3", "-s", "-1"], stdout=subprocess.DEVNULL)
    time.sleep(0.5)
    out = subprocess.run(["ip", "netns", "exec", "b", "iperf3", "-c", "10.78.0.1", "-t", "3", "-J"], capture_output=True, text=True)
    server.wait(20)
    return json.loads(out.stdout)["end"]["sum_received"]["bits_per_second"] / 8


def goodput(status):
    """What each way for KV to the other node carries, in bytes/s."""
    return {k["transport"]: k["goodput"] for k in status["cluster"]["links"][0]["kv"]}


def print_goodput(node: LocalNode, transports: int, reference: float | None) -> None:
    """Waits for the node's second measurement: the first is taken while both nodes start."""
    def measured(status: dict) -> bool:
        ready = [m for m in status["cluster"]["members"] if m["state"] == "ready" and m["models"]]
        rates = [k for link in status["cluster"].get("links", [])[:1] for k in link.get("kv", []) if k["goodput"]]
        return len(ready) == 2 and len(rates) == transports

    first = goodput(node.wait("both are there and the link is measured", measured))
    rates = goodput(node.wait("the link is measured again", lambda s: all(rate != first[t] for t, rate in goodput(s).items() if rate)))
    figures = [f"iperf3 {reference / 1e6:.0f}"] if reference else []
    figures += [f"{t} {rate / 1e6:.0f}" + (f" ({rate / reference:.3f})" if reference else "") for t, rate in rates.items() if rate]
    print("Goodput in MB/s: " + ", ".join(figures) + "\n", flush=True)


def bench(args: argparse.Namespace, node: LocalNode, out: Path) -> None:
    command = [args.node, "bench", "--cluster", "--listen", f"{node.host}:{node.port}", "--api-key", node.key, "--data-dir", str(node.data),
               "--tokens", args.tokens, "--rounds", str(args.rounds), "--time-limit", args.time_limit, "--out", str(out)]
    subprocess.run([*netns.prefix(node.namespace), *command], stdout=subprocess.DEVNULL, check=True)
    print(max(out.glob("*.md")).read_text(), flush=True)


def physical_cores() -> int:
    siblings = (Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list") for cpu in os.sched_getaffinity(0))
    return len({file.read_text() for file in siblings})


def measure(args: argparse.Namespace, work: str, mbit: int, prefill: str) -> None:
    print(f"=== {mbit} Mbit/s, {args.delay:g} ms and {args.loss:g} % loss each way, b is the {prefill} node", flush=True)
    limit(mbit)
    reference = iperf()
    flags = ["--model", args.model, "--ctx", "4608", "--parallel", "2", "--kv-disk", "1GiB", "--kv-ram", "512MiB", "--self-bench", "off"]
    a, b = (LocalNode(args.node, work, name, *flags, host=host, namespace=name, key="netlab-key") for name, host in (("a", "10.78.0.1"), ("b", "10.78.0.2")))
    for node in (a, b) if args.only else ():
        close(node, {"quic": "tcp", "tcp": "udp"}[args.only])
    # A node that competes for a core gives up threads for a while, which would slow its later samples.
    other_cores = str(max(1, physical_cores() - 1))
    with a, b:
        b.start("--threads", other_cores if prefill == "fast" else "1")
        a.start("--threads", "1" if prefill == "fast" else other_cores, "--join", b.gossip)
        print_goodput(a, 1 if args.only else 2, reference)
        if not args.goodput:
            bench(args, a, Path(args.out or work, f"{mbit}-{prefill}").absolute())


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True)
    parser.add_argument("--mbit", default="1000,2500,10000")
    parser.add_argument("--tokens", default="1985", help="prompt lengths")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--prefill", default="fast,slow")
    parser.add_argument("--delay", type=float, default=0, help="ms")
    parser.add_argument("--loss", type=float, default=0, help="percent of packets")
    parser.add_argument("--only", choices=["quic", "tcp"])
    parser.add_argument("--time-limit", default="30m", help="for each report")
    parser.add_argument("--out", help="keep the reports in this directory")
    parser.add_argument("--goodput", action="store_true", help="only the goodput")
    args = parser.parse_args()
    args.node, args.model = os.path.abspath(args.node), os.path.abspath(args.model)
    with tempfile.TemporaryDirectory(prefix="tandem-netlab-") as work:
        relay = lay_cable(args, work)
        try:
            for mbit in map(int, args.mbit.split(",")):
                for prefill in args.prefill.split(","):
                    measure(args, tempfile.mkdtemp(dir=work), mbit, prefill)
        finally:
            for process in reversed(relay):
                process.terminate()
                process.wait(10)


if __name__ == "__main__":
    main()
