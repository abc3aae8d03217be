"""Compares the speeds that a new node predicts on its CPU with those that it then reaches.

    offer.py [--threads N] STARTER.gguf MODEL.gguf...
"""

import argparse
import random
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/e2e"))
from localnode import LocalNode, offline

ROUNDS, PROMPT_TOKENS, RESPONSE_TOKENS = 3, 128, 16


def reached(node: LocalNode, model: str) -> tuple[float, float]:
    """The median prefill and decode rates, without a cached prefix."""
    timings = []
    for _ in range(ROUNDS):
        prompt = random.sample(range(300, 20000), PROMPT_TOKENS)
        request = {"model": model, "prompt": prompt, "n_predict": RESPONSE_TOKENS, "ignore_eos": True}
        timings.append(node.call("/completion", request)["timings"])
    return statistics.median(t["prompt_per_second"] for t in timings), statistics.median(t["predicted_per_second"] for t in timings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", default=ROOT / "bin/node")
    parser.add_argument("--threads", default="1")
    parser.add_argument("starter", type=Path)
    parser.add_argument("models", type=Path, nargs="+")
    args = parser.parse_args()
    flags = "--model", str(args.starter), "--threads", args.threads, "--speculate", "off", "--max-models", "1"
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as work, LocalNode(args.node, work, "desk", *flags, env=offline()) as node:
        for path in args.models:
            pull = [args.node, "pull", path, "--data-dir", node.data, "--listen", "127.0.0.1:0", "--self-bench", "off"]
            subprocess.run(pull, check=True, capture_output=True)
        node.start()
        names = [path.stem for path in args.models]
        node.until("it has measured itself", lambda: node.call("/admin/models/fit", {"model": names[0]})["measured"], interval=2)
        predicted = {name: node.call("/admin/models/fit", {"model": name}) for name in names}
        for name, estimate in predicted.items():
            for kind, real in zip(("prefill", "decode"), reached(node, name), strict=True):
                said = estimate[kind + "_rate"]
                print(f"{name}, {args.threads} thread(s), {kind}: predicted {said}, reached {real:.1f} tokens/s ({said / real - 1:+.0%})")


if __name__ == "__main__":
    main()
