"""How soon a node that joins answers, and what it costs that another node computes.

    joined.py --node bin/node [--model tandem-tiny] [--rounds 8] [--netns]

First a third node, each round with an empty data folder, joins two on 127.0.0.1 and
127.0.0.2: the time from the start of its process to the end of the first request that it
answers, whoever computes it, and to its admission. Then the same streams are asked by turns
at the node that computes them and at another one. What is printed are medians, and the
lowest and highest. With --netns as churn.py has it, each node has a network namespace.
"""
import argparse
import random
import shutil
import statistics
import sys
import time

from cluster import cluster
from load import WORDS, model_name, stream


def spread(values, unit, digits=0):
    """The median of some values, and the lowest and the highest."""
    return f"{statistics.median(values):.{digits}f}{unit} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def third(node, model):
    """Starts a node; seconds to its first answer and to its admission."""
    begin = time.monotonic()
    node.launch()
    node.until("it answers", lambda: node.open("/v1/completions", {"model": model, "prompt": "Say hello.", "max_tokens": 1}).read(), 60, 0.01)
    answered = time.monotonic() - begin
    node.wait("it is admitted", lambda s: s["cluster"]["quorum"])
    return answered, time.monotonic() - begin


def streams(nodes, model, args):
    """Added time to the first token in ms, and tokens/s as a share, of streams that the second node computes for the first."""
    later, shares, rng = [], [], random.Random(args.seed)
    nodes[0].call("/admin/cluster/drain", {"on": True})
    nodes[0].wait("the second computes for it", lambda s: s["requests"]["running"] == 0 and any(m["state"] == "draining" for m in s["cluster"]["members"]))
    for turn in range(args.rounds + 1):
        prompt, took = " ".join(rng.choices(WORDS, k=20)), {}
        # Once unmeasured, so that both find the same KV; who is asked first changes.
        stream(nodes[1], model, prompt, 2)
        for n in sorted(nodes, key=lambda n: n.name, reverse=turn % 2):
            gaps = []
            stream(n, model, prompt, args.tokens, gaps.append)
            took[n] = gaps[0], sum(gaps[1:])
        if turn:  # the first one opens connections
            later.append(1000 * (took[nodes[0]][0] - took[nodes[1]][0]))
            shares.append(took[nodes[1]][1] / took[nodes[0]][1])
    return later, shares


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", default="tandem-tiny", help="a name, or a file")
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--tokens", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--netns", action="store_true")
    args = parser.parse_args()
    model = model_name(args.model)
    with cluster(args.node, 3, "--model", args.model, "--self-bench", "off", "--planner", "off", namespaces=args.netns) as nodes:
        for n in nodes[:2]:
            n.launch()
        for n in nodes[:2]:
            n.wait("both are there", lambda s: s["node"]["ready"] and s["cluster"]["quorum"] and sum(len(m["models"]) > 0 for m in s["cluster"]["members"]) == 2)
        answered, voted = [], []
        for _ in range(args.rounds):
            a, v = third(nodes[2], model)
            answered.append(a)
            voted.append(v)
            nodes[2].stop()
            shutil.rmtree(nodes[2].data)
            nodes[0].wait("the third has left", lambda s: sum(m["state"] not in ("left", "failed") for m in s["cluster"]["members"]) == 2)
        later, shares = streams(nodes[:2], model, args)
    where = "network namespaces" if args.netns else "loopback addresses"
    print(f"{model}, {args.rounds} rounds, {where}: the third node answers its first request after {spread(answered, ' s', 2)}, has its vote after {spread(voted, ' s', 2)}")
    print(f"a stream of {args.tokens} tokens that another node computes: {spread(shares, '', 3)} of the tokens/s, its first token {spread(later, ' ms', 1)} later")
    return 0


if __name__ == "__main__":
    sys.exit(main())
