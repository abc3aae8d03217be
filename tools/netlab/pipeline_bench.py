"""Two pipeline stages of one thread each on a rate-limited link, against one node with one
thread and against llama-server with ggml-rpc-server on the same link.

    unshare -n -m python3 tools/netlab/pipeline_bench.py --node bin/node --model FILE.gguf [--engine DIR]

The three take turns. Rates are medians over the rounds, and ratios are medians of each round's
ratio. Speculation is off everywhere. It needs two idle cores and `make engine`.
"""

import argparse
import json
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from netlab import lay_cable, limit

sys.path.append(str(Path(__file__).resolve().parents[1] / "e2e"))
import netns

HOSTS = {"a": "10.78.0.1", "b": "10.78.0.2"}
PORTS = {"one node": 9400, "pipeline": 9500, "llama.cpp RPC": 9600}
RUN_ENGINE = str(Path(__file__).resolve().parents[1] / "engine" / "run.sh")
STREAMS = 4


def request(port: int, path: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    return urllib.request.urlopen(
        urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"}), timeout=600)


def wait(what: str, ready: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            if ready():
                return
        except OSError:
            pass  # it is still starting
        time.sleep(0.2)
    raise SystemExit(f"{what} did not start")


def generate(port: int, prompt: int, tokens: int) -> None:
    """Completes a random prompt, of which nothing is cached."""
    body = {"prompt": random.choices(range(300, 20000), k=prompt), "n_predict": tokens, "temperature": 0, "ignore_eos": True}
    with request(port, "/completion", body) as response:
        result = json.load(response)
    if result["tokens_predicted"] != tokens:
        raise SystemExit(f"port {port} generated {result['tokens_predicted']} of {tokens} tokens")


def rate(port: int, streams: int, prompt: int, tokens: int) -> float:
    """Tokens per second at the client: those of the prompt, if they are the majority."""
    start = time.perf_counter()
    with ThreadPoolExecutor(streams) as pool:
        list(pool.map(lambda _: generate(port, prompt, tokens), range(streams)))
    return streams * max(prompt, tokens) / (time.perf_counter() - start)


def launch(work: str, stack: ExitStack, namespace: str, *command: str) -> None:
    """Starts a process that ends with the stack."""
    with Path(work, "log").open("ab") as log:
        process = stack.enter_context(subprocess.Popen([*netns.prefix(namespace), *command], stdout=log, stderr=log))
    stack.callback(process.kill)


def start_servers(args: argparse.Namespace, work: str, stack: ExitStack) -> None:
    context = (max(args.prompt, args.tokens) + 16 + 255) // 256 * 256
    run = partial(launch, work, stack)

    def node(namespace: str, port: int, *flags: str) -> None:
        host = HOSTS[namespace]
        common = (f"--name {namespace} --listen 127.0.0.1:{port} --gossip {host}:{port + 1} --peer {host}:{port + 2} --threads 1 "
                  f"--ctx {context} --parallel {STREAMS} --kv-disk 0 --kv-ram 256MiB --self-bench off --speculate off")
        run(namespace, args.node, "serve", "--data-dir", f"{work}/{namespace}{port}", "--secret", f"secret of the cluster {port}",
            "--engine", args.engine, *common.split(), *flags)

    alone, head, llama = PORTS.values()
    node("a", alone, "--model", args.model)
    node("a", head, "--model", args.model, "--stages", "2")
    node("b", head, "--model", "tandem-tiny", "--join", f"{HOSTS['a']}:{head + 1}")
    run("b", RUN_ENGINE, "ggml-rpc-server", "-H", HOSTS["b"], "-p", "50052", "-t", "1", "-d", "CPU")
    wait("one node", lambda: request(alone, "/readyz"))
    wait("the pipeline", lambda: request(head, "/readyz"))
    (pipeline,) = json.load(request(head, "/admin/status"))["pipelines"]
    print(pipeline["reason"])
    last = pipeline["stages"][-1]
    remote = last["last_layer"] - last["first_layer"] + 2  # the same cut; the output layer counts as one
    flags = f"--port {llama} --rpc {HOSTS['b']}:50052 -ngl {remote} -t 1 -tb 1 -np {STREAMS} -c {STREAMS * context} --cache-ram 0"
    run("a", RUN_ENGINE, "llama-server", "-m", args.model, *flags.split())
    wait("llama-server", lambda: request(llama, "/health"))


def measure(args: argparse.Namespace) -> bool:
    for port in PORTS.values():
        generate(port, 64, 4)
    met = True
    # Four streams run as two alternating batches of two, so one machine's time for those bounds their gain.
    alone = PORTS["one node"]
    bound = statistics.median(2 * rate(alone, STREAMS // 2, 2, args.tokens) / rate(alone, STREAMS, 2, args.tokens) for _ in range(args.rounds))
    print(f"{STREAMS} streams can gain {bound:.2f}")
    print(f"| tokens/s at {args.mbit} Mbit/s | {' | '.join(PORTS)} | against one node | against RPC |\n" + "|---" * 6 + "|")
    for title, target, rounds, shape in (
        ("decode, 1 stream", 0.9, args.rounds, (1, 2, args.tokens)),
        (f"prefill, {args.prompt} tokens", 1.6, args.prefill_rounds, (1, args.prompt, 1)),
        (f"decode, {STREAMS} streams", round(0.9 * bound, 2), args.rounds, (STREAMS, 2, args.tokens)),
    ):
        rates = [[rate(port, *shape) for port in PORTS.values()] for _ in range(rounds)]
        one, rpc = (statistics.median(r[1] / r[other] for r in rates) for other in (0, 2))
        medians = " | ".join(f"{statistics.median(column):.1f}" for column in zip(*rates, strict=True))
        print(f"| {title} | {medians} | {one:.2f} (target {target}) | {rpc:.2f} |", flush=True)
        met = met and one >= target and rpc >= 1
    return met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True, type=lambda path: str(Path(path).resolve()))
    parser.add_argument("--engine", default="embedded")
    for name, default in (("mbit", 1000), ("prompt", 2000), ("tokens", 32), ("rounds", 5), ("prefill-rounds", 3)):
        parser.add_argument("--" + name, type=int, default=default)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the servers too
    with tempfile.TemporaryDirectory(prefix="tandem-pipeline-") as work, ExitStack() as stack:
        lay_cable(argparse.Namespace(delay=0, loss=0), work)
        limit(args.mbit)
        stack.enter_context(netns.inside("a"))
        try:
            start_servers(args, work, stack)
            print("all targets met" if measure(args) else "a target was missed")
        except BaseException:
            print(Path(work, "log").read_text()[-4000:])
            raise


if __name__ == "__main__":
    main()
