"""Goodput of verified KV pulls beside iperf3 and plain TLS, on a rate-limited link.

    unshare -n python3 tools/netlab/transfer.py [--mbit 10000] [--rounds 5]

Both ends share this machine's cores. No engine runs; netlab.py measures whole nodes.
"""

import argparse
import json
import re
import statistics
import subprocess
import tempfile
from pathlib import Path


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=600, cwd=Path(__file__).resolve().parents[2]).stdout


def iperf() -> float:
    with subprocess.Popen(["iperf3", "--server", "--one-off", "--forceflush"], stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout
            server.stdout.readline()
            report = json.loads(run("iperf3", "--client", "127.0.0.1", "--time", "2", "--json"))
        finally:
            server.kill()
    return float(report["end"]["sum_received"]["bits_per_second"]) / 8e6


def benchmark(binary: str, name: str) -> float:
    return float(re.findall(r"([\d.]+) MB/s", run(binary, "-test.run=^$", f"-test.bench={name}", "-test.benchtime=2s"))[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mbit", type=int, default=10000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    if run("ip", "link", "show", "up").strip():
        raise SystemExit("this limits the loopback interface; run it in a new network namespace, with `unshare -n`")
    run("ip", "link", "set", "lo", "up", "mtu", "1500")
    run("tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate", f"{args.mbit}mbit", "burst", "512kb", "limit", "1500000")
    with tempfile.TemporaryDirectory() as work:
        binary = f"{work}/xfer.test"
        run("go", "test", "-c", "-o", binary, "./xfer")
        rounds = [(iperf(), benchmark(binary, "Pull/^tcp"), benchmark(binary, "Bulk/plain-tls/2")) for _ in range(args.rounds)]
    line, pull, tls = map(statistics.median, zip(*rounds, strict=True))
    print(f"{args.mbit} Mbit/s, medians of {args.rounds} rounds in MB/s: iperf3 {line:.0f}, plain TLS {tls:.0f}, KV pull {pull:.0f}")
    print(f"KV pull: {pull / line:.2f} of iperf3, {pull / tls:.2f} of plain TLS")


if __name__ == "__main__":
    main()
