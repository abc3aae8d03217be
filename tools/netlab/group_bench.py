"""A tensor group of two, and a node with an expert helper, against one node and against llama.cpp's
`-sm tensor` over two RPC servers. Every node has one thread on a core of its own.

    unshare -n -m python3 tools/netlab/group_bench.py --node bin/node [--engine DIR]

Without --model, the models are generated. Servers take turns; rates are medians over the rounds, and ratios are
medians of each round's ratio. It needs two idle cores and `make engine`.
"""

import argparse
import json
import os
import random
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path

from delay import delayed, round_trip
from netlab import lay_cable, limit
from pipeline_bench import HOSTS, RUN_ENGINE, launch, request, wait

sys.path.append(str(Path(__file__).resolve().parents[1] / "e2e"))
import netns

ROOT = Path(__file__).resolve().parents[2]
ALONE, GROUP, RPC = 9400, 9500, 9600
CORES = dict(zip(HOSTS, map(str, sorted(os.sched_getaffinity(0))), strict=False))
LINKS = ["unlimited", "1Gbit", "delayed"]
RELAY_SECONDS = 0.00014  # each way; with the relay's own time, a round trip of about 0.5 ms
MODELS = {"tensor": "dense-1b", "experts": "moe-1b"}
TARGETS = {("tensor", "unlimited"): (1.6, 1.6), ("tensor", "1Gbit"): (1.4, 1.4), ("experts", "unlimited"): (1.3, 1.4)}


def rates(port: int, prompt: int, tokens: int) -> tuple[float, float]:
    """Decode and prefill in tokens per second, for a random prompt."""
    body = {"prompt": random.choices(range(300, 2000), k=prompt), "n_predict": tokens, "temperature": 0, "ignore_eos": True}
    with request(port, "/completion", body) as response:
        t = json.load(response)["timings"]
    if t["predicted_n"] != tokens:
        raise SystemExit(f"port {port} generated {t['predicted_n']} of {tokens} tokens")
    return 1000 * (tokens - 1) / t["predicted_ms"], 1000 * t["prompt_n"] / t["prompt_ms"]


def accepts(host: str, port: int) -> bool:
    with socket.create_connection((host, port), timeout=5):
        return True


def generate(mode: str, work: str) -> str:
    model = f"{work}/{MODELS[mode]}.gguf"
    with open(model, "wb") as out:
        subprocess.run([f"{work}/q4model", "-model", MODELS[mode], "-mix", "Q4_0"], stdout=out, check=True)
    return model


def start_servers(args: argparse.Namespace, mode: str, work: str, stack: ExitStack) -> list[int]:
    model = str(args.model.resolve()) if args.model else generate(mode, work)
    run = partial(launch, work, stack)

    def node(namespace: str, port: int, *flags: str) -> None:
        host = HOSTS[namespace]
        common = (f"--name {namespace} --listen 127.0.0.1:{port} --gossip {host}:{port + 1} --peer {host}:{port + 2} --threads 1 "
                  f"--ctx 1024 --parallel 1 --kv-disk 0 --kv-ram 256MiB --self-bench off --speculate off --engine {args.engine}")
        run(namespace, "taskset", "-c", CORES[namespace], args.node, "serve", "--data-dir", f"{work}/{mode}{namespace}{port}",
            "--secret", f"secret of the cluster {port}", *common.split(), *flags)

    node("a", ALONE, "--model", model)
    node("a", GROUP, "--model", model, "--stages", "2", "--stage-mode", mode)
    node("b", GROUP, "--model", "tandem-tiny", "--join", f"{HOSTS['a']}:{GROUP + 1}")
    for port in ALONE, GROUP:
        wait(f"the node on port {port}", partial(request, port, "/readyz"))
    print(json.load(request(GROUP, "/admin/status"))["pipelines"][0]["reason"], file=sys.stderr)
    if mode != "tensor" or args.no_rpc:
        return [GROUP, ALONE]
    for namespace, host in HOSTS.items():
        run(namespace, "taskset", "-c", CORES[namespace], RUN_ENGINE, "ggml-rpc-server", "-H", host, "-p", "50052", "-t", "1", "-d", "CPU")
        wait("an RPC server", partial(accepts, host, 50052))
    servers = ",".join(f"{host}:50052" for host in HOSTS.values())
    run("a", RUN_ENGINE, "llama-server", "-m", model, *f"--port {RPC} --rpc {servers} -sm tensor -ngl 99 -t 1 -np 1 -c 1024 --cache-ram 0 --fit off".split())
    wait("llama-server", partial(request, RPC, "/health"))
    return [GROUP, ALONE, RPC]


def measure(args: argparse.Namespace, mode: str, ports: list[int]) -> None:
    for port in ports:
        rates(port, 16, 4)
    for link in args.links:
        limit(1000 if link == "1Gbit" else 0, "64kb")  # a larger burst would hide much of a prefill's sums
        with delayed(HOSTS, RELAY_SECONDS) if link == "delayed" else nullcontext():
            title = f"{mode}, {link}, round trip {1000 * round_trip(HOSTS['b']):.2f} ms"
            rounds = [[rates(port, args.prompt, args.tokens) for port in ports] for _ in range(args.rounds)]
        for i, work in enumerate(("decode", "prefill")):
            medians = [f"{statistics.median(r[server][i] for r in rounds):.1f}" for server in range(len(ports))]
            gains = [statistics.median(r[0][i] / r[other][i] for r in rounds) for other in range(1, len(ports))]
            target, absent = TARGETS.get((mode, link)), [""] * (3 - len(ports))
            verdict = f"{target[i]} {'met' if gains[0] >= target[i] else 'MISSED'}" if target else ""
            print("|", " | ".join([f"{title}, {work}", *medians, *absent, *(f"{g:.2f}" for g in gains), *absent, verdict]), "|", flush=True)
    limit(0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", default="embedded")
    parser.add_argument("--model", type=Path, help="a GGUF file instead of the generated models; choose --modes to fit")
    parser.add_argument("--no-rpc", action="store_true", help="without llama.cpp, whose prefill takes most of the time")
    parser.add_argument("--modes", nargs="+", choices=list(MODELS), default=list(MODELS))
    parser.add_argument("--links", nargs="+", choices=LINKS, default=LINKS)
    for name, default in (("prompt", 256), ("tokens", 24), ("rounds", 5)):
        parser.add_argument("--" + name, type=int, default=default)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the servers too
    with tempfile.TemporaryDirectory(prefix="tandem-groups-") as work, ExitStack() as stack:
        if not args.model:
            subprocess.run(["go", "build", "-o", f"{work}/q4model", "./tools/bench/q4model"], cwd=ROOT, check=True)
        lay_cable(argparse.Namespace(delay=0, loss=0), work)
        stack.enter_context(netns.inside("a"))
        print("| tokens/s | group | one node | llama.cpp RPC | against one node | against RPC | target |\n" + "|---" * 7 + "|")
        try:
            for mode in args.modes:
                with ExitStack() as servers:
                    measure(args, mode, start_servers(args, mode, work, servers))
        except BaseException:
            print(Path(work, "log").read_text()[-4000:])
            raise


if __name__ == "__main__":
    main()
