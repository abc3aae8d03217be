"""Whether `tandem bench --layouts` keeps the truly fastest layout, and whether its rates are those of later requests."""

import argparse
import json
import random
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from gpu import RTX3060, absolute, skip_hashing
from gpu_cards import StandIn
from gpu_models import store
from gpu_servers import LlamaServer, Server
from localnode import LocalNode, offline
from peer_setup import ROOT

RTX3060_ON_A_RISER = "RTX 3060:11909:320:35:0.8"  # one lane of PCIe 3.0
LLAMA_FLAGS = "-c 16384 --spec-type draft-mtp --no-spec-draft-backend-sampling"
RESPONSE = 256
DECODE_MARGIN, RATE_MARGIN = 0.1, 0.15
WORDS = ["the", "a", "river", "city", "machine", "window", "quickly", "green", "because", "seven", "under", "paper", "music", "found"]


def trial(node: LocalNode) -> Any:
    command = [node.command[0], "bench", "--layouts", "--json", "--listen", f"{node.host}:{node.port}"]
    began = time.monotonic()
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=900)
    report = json.loads(done.stdout or "null")
    if not report or report.get("interrupted"):
        raise SystemExit(f"the trial failed: {report or done.stderr}\n{node.logged()[-3000:]}")
    for row in report["layouts"]:
        print("  " + json.dumps(row))
    print(f"  {report['outcome']} It took {time.monotonic() - began:.0f} s, and had announced {report['expected_seconds']:.0f}.", flush=True)
    return report


def modelled_decode(server: Server) -> float:
    """The median tokens/s after a short prompt."""
    rates = []
    for number in range(3):
        began = server.cards.arrive()
        response = server.chat([{"role": "user", "content": f"{number} abc"}], RESPONSE)
        rates.append(RESPONSE / (response.end["assumed"] - began["assumed"]))
    return statistics.median(rates)


def on_cards(args: argparse.Namespace, work: Path, cards: str, fault: str, right: dict[str, str], wrong: str) -> bool:
    """right has a text of the layout that must be kept, with the flags that give it to llama-server."""
    file = store("hybrid", work / "ollama", True)
    StandIn.build(work / "gpu.so")
    (work / "fault").write_text(fault)
    skip_hashing(work, [file])
    env = {"OLLAMA_MODELS": str(work / "ollama")} | ({"FAULTY_GPU_FILE": str(work / "fault")} if fault else {})
    flags = ["--engine", str(args.engine), "--model", "hybrid", "--kv-ram", "512MiB", "--threads", "1"]
    flags.append("--memory-limit=80GiB")  # hollow weights take no RAM, so the layout must not depend on the host's
    with Server(args.node, work, StandIn(work / "gpu.so", cards, work / "cards"), flags, env) as node:
        node.start()
        trial(node)
        node.stop()
        node.start()
        node.settle()
        layout, ours = node.layout(), modelled_decode(node)
        node.stop()

    def llama(more: str) -> float:
        stand_in = StandIn(work / "gpu.so", cards, work / "cards")
        stand_in.set_paced(False)
        with LlamaServer(args.engine, work, stand_in, ["-m", str(file), *shlex.split(f"{LLAMA_FLAGS} {more}")]) as server:
            server.env = (server.env or {}) | env
            server.start()
            return modelled_decode(server)

    (text, same), = right.items()
    theirs = llama(same)
    print(f"  After a restart: {layout}\n  Modelled tokens/s: {ours:.1f}; llama-server {theirs:.1f} with {same}, and {llama(wrong):.1f} with {wrong}")
    return text in layout and ("tensor" in layout) == ("tensor" in text) and ours >= (1 - DECODE_MARGIN) * theirs


def fast_links(args: argparse.Namespace, work: Path) -> bool:
    return on_cards(args, work, f"{RTX3060},{RTX3060}", "", {"tensor split": "-sm tensor --fit off"}, "-sm layer")


def slow_links(args: argparse.Namespace, work: Path) -> bool:
    return on_cards(args, work, f"{RTX3060_ON_A_RISER},{RTX3060_ON_A_RISER}", "", {"layers on CUDA": "-sm layer"}, "-sm tensor --fit off")


def throttled(args: argparse.Namespace, work: Path) -> bool:
    """The first card is the faster in the self-benchmark, and has half that speed in use."""
    return on_cards(args, work, "RTX 3090 Ti:24124:860:90:1.6,RTX 3090:24124:760:80:1.6", "throttled", {"layers on CUDA1;": "--device CUDA1"}, "--device CUDA0")


def two_cpus(args: argparse.Namespace, work: Path) -> bool:
    """Real time, with a trained model. The requests follow the kept layout's turns."""
    model = subprocess.check_output([ROOT / "tools/smollm2.sh", ROOT / "build"], text=True).strip()
    with ExitStack() as stack:
        first = stack.enter_context(LocalNode(args.node, work, "first", "--model", model, "--threads", "1", "--speculate", "off", env=offline()))
        first.start()
        second = LocalNode(args.node, work, "second", "--model", "tandem-tiny", "--threads", "1", "--replica-disk", "0", "--join", first.gossip, env=offline())
        stack.enter_context(second).start()
        first.until("both have joined", lambda: [m["state"] for m in first.status()["cluster"]["members"]] == ["ready"] * 2)
        report = trial(first)
        kept = next(row for row in report["layouts"] if row.get("kept"))["measured"]
        choose = random.Random(1)
        samples: dict[str, list[float]] = {"decode_rate": [], "prefill_rate": []}
        prompt = ""
        for words in [report["depth"]] + [report["prompt_tokens"]] * 3:  # each is one token
            prompt += " " + " ".join(choose.choices(WORDS, k=words))
            body = {"model": report["model"], "prompt": prompt, "n_predict": report["response_tokens"], "ignore_eos": True}
            response = first.call("/completion", body)
            prompt += response["content"]
            samples["decode_rate"].append(response["timings"]["predicted_per_second"])
            samples["prefill_rate"].append(response["timings"]["prompt_per_second"])
        errors = {name: kept[name] / statistics.median(rates[1:]) - 1 for name, rates in samples.items()}
        print("  The table against the requests: " + ", ".join(f"{name} {error:+.0%}" for name, error in errors.items()))
        return len(report["layouts"]) > 1 and all(abs(error) <= RATE_MARGIN for error in errors.values())


CASES: dict[str, Callable[[argparse.Namespace, Path], bool]] = {case.__name__: case for case in (fast_links, slow_links, throttled, two_cpus)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=absolute, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=lambda text: Path(text).resolve(), default=str(ROOT / "build/engine"))
    parser.add_argument("--cases", nargs="+", choices=list(CASES), default=list(CASES))
    args = parser.parse_args()
    missed = []
    for name in args.cases:
        print(name, flush=True)
        with tempfile.TemporaryDirectory(dir=ROOT / "build") as work:
            if not CASES[name](args, Path(work)):
                missed.append(name)
    print(f"MISS: {', '.join(missed)}" if missed else "All cases are met.")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
