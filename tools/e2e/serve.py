"""Runs a cluster for the scripts that take a URL: one node for each model, until standard input ends.

When every node lists the first model, it prints one line with each node's URL and data directory.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack

from load import model_name
from localnode import LocalNode, await_peer


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("models", nargs="+")
    args = parser.parse_args()
    # Nodes that share cores would spin at each other's barriers, and route by benchmarks that disturbed each other.
    flags = ["--threads", "1", "--self-bench", "off"] if len(args.models) > 1 else []
    with tempfile.TemporaryDirectory(prefix="tandem-serve-") as work, ExitStack() as stack:
        nodes: list[LocalNode] = []
        for i, model in enumerate(args.models, 1):
            nodes.append(stack.enter_context(LocalNode(args.node, work, f"n{i}", "--model", model, *flags)))
            nodes[-1].start(*(["--join", nodes[0].gossip] if i > 1 else []))
        for node in nodes[:-1]:
            await_peer(nodes[-1], node, "ready")
        path = "/v1/models/" + model_name(args.models[0])
        nodes[-1].until("the model is listed", lambda: all(node.status_of(path) == 200 for node in nodes))
        print(*(f"{node.base} {node.data}" for node in nodes), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
