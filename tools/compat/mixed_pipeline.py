"""A pipeline of this release and an earlier one writes one node's text, whichever of them is the head.
A pipeline of the earlier one keeps its cuts and its prefix cache when its nodes are upgraded.

    mixed_pipeline.py --old FILE --new bin/node
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import ROOT
from hybrid import ENGINE, generate_model

sys.path.append(str(ROOT / "tools/e2e"))
from localnode import LocalNode, await_peer
from pipeline import complete, require, stage_nodes

FLAGS = f"--engine {ENGINE} --threads 1 --ctx 1024 --parallel 1 --self-bench off --planner off".split()


def check(model: Path, head_binary: str, stage_binary: str) -> str:
    """Returns the pipeline's plan."""
    request = {"model": model.stem, "prompt": [33 + i * 7 % 90 for i in range(100)], "max_tokens": 8, "temperature": 0}
    with tempfile.TemporaryDirectory(dir=model.parent) as work, ExitStack() as stack:

        def start(binary: str, name: str, *flags: str) -> LocalNode:
            node = stack.enter_context(LocalNode(binary, work, name, *FLAGS, *flags))
            node.start()
            return node

        want = complete(start(head_binary, "alone", "--model", str(model)), request)
        require(want.text and not want.error, f"one node: {want}")
        stage = start(stage_binary, "stage", "--model", "tandem-tiny")
        head = start(head_binary, "head", "--join", stage.gossip, "--model", str(model), "--stages", "2")
        await_peer(head, stage, "ready")
        got = complete(head, request)
        require(got.text == want.text and set(stage_nodes(got.stages)) == {"head", "stage"}, f"one node wrote {want}, the pipeline {got}")
        return str(got.stages)


def check_upgrade(model: Path, old: str, new: str) -> str:
    """Returns how much of a prompt was cached after the upgrade."""
    request = {"model": model.stem, "prompt": [33 + i * 7 % 90 for i in range(600)], "max_tokens": 8, "temperature": 0}
    flags = f"--engine {ENGINE} --threads 1 --self-bench off --kv-disk 1GiB".split()
    responses = []
    with tempfile.TemporaryDirectory(dir=model.parent) as work:
        for binary in old, new:
            with ExitStack() as stack:
                stage = stack.enter_context(LocalNode(binary, work, "stage", *flags, "--model", "tandem-tiny"))
                stage.start()
                head = stack.enter_context(LocalNode(binary, work, "head", *flags, "--join", stage.gossip, "--model", str(model), "--stages", "2"))
                head.start()
                await_peer(head, stage, "ready")
                responses.append(complete(head, request))
                head.stop()
                stage.stop()
    before, after = responses
    kept = after.stages == before.stages and after.text == before.text and after.cached_tokens >= after.prompt_tokens // 2
    require(kept, f"before the upgrade {before}, and after it {after}")
    return f"{after.cached_tokens} of {after.prompt_tokens} tokens on {after.stages}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", required=True)
    parser.add_argument("--new", default="bin/node")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tandem-mixed-") as work:
        model = generate_model(Path(work))
        print("ok with an older stage:", check(model, args.new, args.old), flush=True)
        print("ok with an older head:", check(model, args.old, args.new), flush=True)
        print("ok cached across the upgrade:", check_upgrade(model, args.old, args.new))


if __name__ == "__main__":
    main()
