"""Trained models on two GPUs lose no sound KV: two nodes share a prefill, and CPU engines restore and check each of its blocks.

tools/test-gpu.sh runs it, on two of Mesa's software Vulkan devices unless others are selected.
"""

import argparse
import inspect
import re
import tempfile
import textwrap
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from localnode import LocalNode
from spot_checks import PROSE, SLOW_SECONDS, THRESHOLDS, start

BLOCK, WINDOW = 16, 32  # tokens; small, because a software device computes a few per second
REPORT_SECONDS = 5  # until a node has heard that its peer is measured and idle
LANGUAGES = """Der Zug nach Hamburg fährt heute zwanzig Minuten später ab, weil ein Baum auf den Gleisen liegt.
La bibliothèque ferme à dix-huit heures, mais on peut rendre les livres à l'entrée. Завтра утром будет дождь.
图书馆每天早上九点开门，周一休息。明日は雨が降るので、傘を持って行ってください。"""
CODE = inspect.getsource(textwrap.indent)
# The two engines share only f16 blocks, and only those of some architectures, which Granite is not among.
SHARED_ARCHITECTURE = "llama"
READERS = {"f16": ["embedded", "stock", "ggml"], "q4_0": ["stock", "ggml"]}


def divergences(node: LocalNode) -> list[float]:
    return [float(d) for d in re.findall(r"kv_checked.*divergence\W+([\d.e+-]+)", node.logged())]


def await_check(node: LocalNode, before: int) -> None:
    node.until("the prefix is checked", lambda: len(divergences(node)) > before, SLOW_SECONDS)
    checks = node.call("/admin/kv")["checks"]
    assert checks["wrong"] == 0, f"sound KV was dropped: {checks}, divergences {divergences(node)}"


def start_pair(node: LocalNode, helper: LocalNode, engine: Path, models: list[str]) -> None:
    for card, n in enumerate([node, helper]):
        n.start("--engine", str(engine.resolve()), *(f"--model-gpus={model}={card}" for model in models), *(["--join", node.gossip] if card else []))
    node.wait("the link is measured", lambda s: any(t.get("goodput") for link in s["cluster"].get("links", []) for t in link["kv"]), SLOW_SECONDS)


def share(node: LocalNode, helper: LocalNode, model: str) -> list[int]:
    """Leaves a prompt in the node's cache, and returns its tokens."""
    for card, n in (1, helper), (0, node):  # a node shares only with measured rates
        n.fetch("/admin/bench", {"model": model, "prompt": list(range(30, 94)), "source": "local"})
        assert any(m["name"].startswith(model) and re.search(rf"all \d+ layers on \D+{card}", m.get("layout", "")) for m in n.status()["models"]), n.logged()
    time.sleep(REPORT_SECONDS)
    before = len(divergences(node))
    chat = {"model": model, "messages": [{"role": "user", "content": f"{CODE}\n{LANGUAGES}\n{PROSE[:1900]}"}], "max_tokens": 1}
    node.call(f"/admin/bench/shared?helper={helper.status()['node']['id']}", chat)
    assert node.call("/admin/requests")["requests"][-1]["story"]["reading"] == "shared", node.logged()
    await_check(node, before)
    print(f"ok  {model}: shared prefill, divergence {divergences(node)[-1]:.2g} on the GPU", flush=True)
    prompt = node.call("/apply-template", chat)["prompt"]
    tokens: list[int] = node.call("/tokenize", {"model": model, "content": prompt, "add_special": True})["tokens"]
    return tokens


def check_windows(node: LocalNode, model: str, tokens: list[int], offset: int) -> None:
    """Each prompt restores a further window, which gets a check of its own. It ends before the next block."""
    for end in range(2 * WINDOW + offset, len(tokens) - BLOCK, WINDOW):
        before = len(divergences(node))
        cached = node.call("/completion", {"model": model, "prompt": tokens[:end + BLOCK - 1], "n_predict": 1})["timings"]["cache_n"]
        assert cached >= end, f"{cached} of {end} tokens were restored"
        await_check(node, before)


def run(args: argparse.Namespace, kv_type: str, work: Path, cleanup: ExitStack) -> list[float]:
    models = [file.stem.lower() for file in args.models]
    flags = ["--kv-type", kv_type, "--block", str(BLOCK), "--ctx", "1024", "--parallel", "2", "--self-bench", "off", "--planner", "off",
             "--kv-ram", "256MiB", "--kv-disk", "1GiB", "--keep-alive", "3h"]
    for model, file in zip(models, args.models, strict=True):
        (work / f"{model}.gguf").symlink_to(file.resolve())
        flags += ["--model", str(work / f"{model}.gguf")]
    node, helper = (cleanup.enter_context(LocalNode(args.node, work, name, *flags)) for name in ("node", "helper"))
    for n in node, helper:
        n.start_timeout = n.timeout = SLOW_SECONDS
    start_pair(node, helper, args.engine, models)
    prompts = {model: share(node, helper, model) for model in models}
    helper.stop()
    shared = [model for model in models if node.call("/api/show", {"model": model})["details"]["family"] == SHARED_ARCHITECTURE]
    assert shared, f"--models needs a model of the architecture {SHARED_ARCHITECTURE}"

    # After each restart, all KV is unchecked again.
    for reader, offset in product(READERS[kv_type], range(0, WINDOW, BLOCK)):
        node.stop()
        start(node, reader, args.engine, work)
        for model in shared if reader == "embedded" else models:
            check_windows(node, model, prompts[model], offset)
    return divergences(node)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", type=Path, required=True)
    parser.add_argument("--models", type=Path, nargs="+", required=True)
    parser.add_argument("--kv-types", nargs="+", choices=list(READERS), default=list(READERS))
    args = parser.parse_args()
    for kv_type in args.kv_types:
        with tempfile.TemporaryDirectory() as work, ExitStack() as cleanup:
            found = run(args, kv_type, Path(work), cleanup)
        print(f"ok  {kv_type}: {len(found)} checks lost no block; the largest divergence is {max(found):.2g}, and the threshold {THRESHOLDS[kv_type]}", flush=True)


if __name__ == "__main__":
    main()
