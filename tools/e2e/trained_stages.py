"""A trained model gives one node's text from two and from three stages, also when a stage is killed mid-stream.

    trained_stages.py --node bin/node --model FILE.gguf [--engine DIR]
"""

import argparse
import os
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from localnode import LocalNode, await_peer
from pipeline import complete, require, stage_nodes

FLAGS = ["--threads", "1", "--ctx", "256", "--parallel", "1", "--batch", "64", "--kv-ram", "64MiB", "--kv-disk", "0",
         "--self-bench", "off", "--planner", "off", "--replica-disk", "0"]


def request(args: argparse.Namespace) -> dict[str, Any]:
    return {"model": Path(args.model).stem, "prompt": "The three longest rivers of Europe are", "max_tokens": 16, "temperature": 0}


def start(args: argparse.Namespace, stack: ExitStack, work: str, name: str, *flags: str) -> LocalNode:
    node = stack.enter_context(LocalNode(args.node, work, name, *FLAGS, "--engine", args.engine, *flags))
    node.start()
    return node


def check_stages(args: argparse.Namespace, stages: int, want: str) -> None:
    """There is one node more than stages, to replace the killed one."""
    with tempfile.TemporaryDirectory(prefix="tandem-stages-") as work, ExitStack() as stack:
        first = start(args, stack, work, "n0")
        helpers = [first, *(start(args, stack, work, f"n{i}", "--join", first.gossip) for i in range(1, stages))]
        head = start(args, stack, work, "head", "--join", first.gossip, "--model", args.model, "--stages", str(stages))
        for helper in helpers:
            await_peer(head, helper, "ready")
        whole = complete(head, request(args))
        require(whole.text == want and len(stage_nodes(whole.stages)) == stages, f"one node wrote {want!r}, {stages} stages {whole}")

        def kill(plan: str) -> None:
            next(helper for helper in helpers if helper.name in stage_nodes(plan)).kill()

        moved = complete(head, request(args), kill)
        require(moved.text == want and not moved.error, f"one node wrote {want!r}, {stages} stages with a kill {moved}")
        after = complete(head, request(args))
        require(after.text == want and after.stages != whole.stages, f"after the kill: {after}")
        print(f"ok {whole.stages}, and after a kill and a pause of {moved.longest_pause:.1f} s {after.stages}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True, type=os.path.abspath)
    parser.add_argument("--engine", default="embedded")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tandem-stages-") as work, ExitStack() as stack:
        alone = complete(start(args, stack, work, "alone", "--model", args.model), request(args))
    require(alone.text and not alone.stages and not alone.error, f"one node: {alone}")
    print(f"one node writes {alone.text!r}", flush=True)
    for stages in 2, 3:
        check_stages(args, stages, alone.text)


if __name__ == "__main__":
    main()
