"""KV moves between nodes that are killed, frozen and cut off, for clients that leave: no
answer may differ from that of a lone node, nothing may stay behind, and the next transfers
are complete.

    transfers.py --node bin/node [--transfers 500] [--seed N] [--netns] [--way shm|network|rdma:PROVIDER]

Three nodes with --disagg always: each prompt is computed on another node than its
answer, and its blocks are pulled. Every prompt is new. The first node is spared, as it
holds the clients' connections. With --netns as churn.py has it, cables are pulled, too,
and memory cannot be shared. --way says how blocks must come: the others are turned off.
With --disk (and --netns) kept KV lies on file systems that are too small for it, and bytes
of its files flip under the running nodes.
"""
import argparse
import collections
import contextlib
import http.client
import json
import os
import random
import socket
import statistics
import subprocess
import sys
import threading
import time

import netns
from cluster import KEY, LIMIT, assemble, cluster, fault, moves, rest
from load import GREEDY, WORDS, model_name, show

TOKENS = 12
QUIET = 50  # prompts before the faults, and at most as many after them
PREFILLS = 1.25  # per prompt token after the faults; 4 of 40 transfers may fail, and are computed again
RAFT = 2 * 4  # ends of streams that Raft may keep from one node to another: three at rest, one for its log


def prompts(n, seed):
    rng = random.Random(seed)
    return [" ".join(rng.choices(WORDS, k=rng.randrange(220, 330))) for _ in range(n)]


def complete(node, args, prompt, leave_after=None):
    """One answer; None if the client left before it came."""
    conn = http.client.HTTPConnection(node.host, node.port, timeout=LIMIT)
    body = {"model": model_name(args.model), "prompt": prompt, "max_tokens": TOKENS, **GREEDY}
    with netns.inside(node.namespace):
        conn.request("POST", "/v1/completions", json.dumps(body), {"Content-Type": "application/json", "Authorization": "Bearer " + KEY})
    if leave_after is not None:
        time.sleep(leave_after)
        conn.sock.shutdown(socket.SHUT_RDWR)
        conn.close()
        return None
    with conn.getresponse() as r:
        answer = json.load(r)
    conn.close()
    if r.status != 200:
        raise RuntimeError(f"{r.status} {answer}")
    return answer["choices"][0]["text"]


@contextlib.contextmanager
def small_disk(node, counts):
    """Kept KV of a node gets a third of the room that --kv-disk allows."""
    os.makedirs(node.data / "kv")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=6m", "none", node.data / "kv"], check=True)
    try:
        yield
        counts["disks full"] += "cannot be written to disk and stay in RAM only\" full=true" in node.logged()
    finally:
        node.kill()
        subprocess.run(["umount", node.data / "kv"], check=True)


def flip(rng, node):
    """Flips a bit in each of some files of kept KV."""
    files = [os.path.join(d, f) for d, _, names in os.walk(node.data / "kv") for f in names if f != "lock"]
    for path in rng.sample(files, min(3, len(files))):
        try:
            with open(path, "r+b") as f:
                size = f.seek(0, os.SEEK_END)
                if size == 0:
                    continue
                at = rng.randrange(size)
                f.seek(at)
                byte = f.read(1)[0]
                f.seek(at)
                f.write(bytes([byte ^ 1 << rng.randrange(8)]))
        except OSError:
            continue  # it is gone


def held(nodes):
    """What all nodes hold when nothing runs. A stream counts at both ends. Those of Raft are
    apart: it keeps some for the next election, so there are more after the first ones."""
    out = collections.Counter()
    for n in nodes:
        s = n.status()
        out["goroutines"] += s["goroutines"]
        out["streams"] += s["open_streams"]
        for link in s["cluster"].get("links", []):
            for what, count in link["streams"].items():
                out["streams of Raft" if what == "raft" else "streams"] += count
        out["leases"] += s["reservations"]
        out["MB"] += n.rss_mib() * 2**20 / 1e6
    return out


def quiet(node, args, texts, right, wrong):
    """Asks one after the other; the median time of an answer, with its transfer."""
    times = []
    for text, want in zip(texts, right):
        start = time.monotonic()
        if (got := complete(node, args, text)) != want:
            wrong.append(("in quiet", got, want))
        times.append(time.monotonic() - start)
    return statistics.median(times)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--transfers", type=int, default=500)
    parser.add_argument("--model", default="tandem-tiny")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--netns", action="store_true")
    parser.add_argument("--way", default="shm")
    parser.add_argument("--disk", action="store_true")
    parser.add_argument("--kv-type", default="f16")
    parser.set_defaults(nodes=3)
    args = parser.parse_args()
    if args.netns and args.way == "shm":
        args.way = "network"
    way, _, provider = args.way.partition(":")
    flags = ["--model", args.model, "--disagg", "always", "--kv-type", args.kv_type, "--kv-shared", "auto" if way == "shm" else "off"]
    if way != "network":  # on a busy machine, TCP may measure faster
        flags += ["--kv-transport", way]
    if way == "rdma":
        flags += ["--rdma", "require", "--rdma-provider", provider]
    rng, counts = random.Random(args.seed), collections.Counter()
    texts = prompts(args.transfers + 2 * QUIET, args.seed)
    wrong, lost, left, answered = [], [], 0, 0
    with cluster(args.node, args.nodes, *flags, namespaces=args.netns) as nodes, contextlib.ExitStack() as disks:
        with cluster(args.node, 1, *flags, "--self-bench", "off") as (alone,):
            alone.start()
            right = [complete(alone, args, t) for t in texts]
        for n in nodes[1:] if args.disk else []:
            disks.enter_context(small_disk(n, counts))
        assemble(nodes)
        quiet(nodes[0], args, texts[-10:], right[-10:], wrong)  # all connections are there
        pace = quiet(nodes[0], args, texts[-QUIET:-10], right[-QUIET:-10], wrong)
        rest(nodes)
        begin = held(nodes)
        warm_up, _ = moves(nodes)
        todo, lock = iter(range(args.transfers)), threading.Lock()

        def client(number):
            nonlocal left, answered
            dice = random.Random(number)
            while True:
                with lock:
                    i = next(todo, None)
                if i is None:
                    return
                try:
                    leave = dice.uniform(0, 0.15) if dice.random() < 0.25 else None
                    text = complete(nodes[0], args, texts[i], leave)
                except Exception as e:  # whatever it was, an answer was lost
                    with lock:
                        lost.append(repr(e)[:300])
                    continue
                with lock:
                    left += text is None
                    answered += text is not None
                    if text is not None and text != right[i]:
                        wrong.append((i, text, right[i]))
                time.sleep(dice.uniform(0, 0.5))

        threads = [threading.Thread(target=client, args=(i,), daemon=True) for i in range(4)]
        for t in threads:
            t.start()
        while any(t.is_alive() for t in threads):
            time.sleep(rng.uniform(0, 1))
            if args.disk:
                flip(rng, rng.choice(nodes[1:]))
                counts["bits"] += 1
            fault(rng, nodes, counts)
        during, _ = moves(nodes)
        assemble(nodes)
        rest(nodes)
        time.sleep(6)  # marks on nodes that failed end by themselves
        afterwards = slice(args.transfers, args.transfers + 40)
        before = sum(n.computed() for n in nodes)
        slower = quiet(nodes[0], args, texts[afterwards], right[afterwards], wrong) / pace
        tokens = sum(len(nodes[0].call("/tokenize", {"model": model_name(args.model), "content": t})["tokens"]) for t in texts[afterwards])
        prefills = (sum(n.computed() for n in nodes) - before) / tokens
        after, ways = moves(nodes)
        after -= during
        during -= warm_up
        rest(nodes)
        end, until = held(nodes), time.monotonic() + LIMIT
        while end["streams"] > begin["streams"] and time.monotonic() < until:  # a question between nodes is a stream, too
            time.sleep(0.2)
            end = held(nodes)
    for what, items in (("lost", lost), ("wrong", wrong)):
        for item in items[:5]:
            print(f"{what}: {item}")
    grown = {k: round(end[k] - begin[k]) for k in ("MB", "leases", "streams", "streams of Raft", "goroutines")}
    print(f"{args.transfers} prompts, {answered} answered and equal but {len(wrong)}, {left} clients left, {len(lost)} lost; transfers under faults: {show(during)}; "
          f"40 prompts afterwards: {show(after)}; complete over {show(ways)}; "
          f"a prompt token is computed {prefills:.2f} times, an answer takes {slower:.2f} of the time before, and {', '.join(f'{v:+d} {k}' for k, v in grown.items())} are held; faults: {show(counts)}")
    carried = ways[way] if way != "network" else ways["tcp"] + ways["quic"]
    ok = carried >= 36 and not wrong and not lost and after["complete"] >= 36 and sum(during.values()) > args.transfers / 2
    ok = ok and prefills <= PREFILLS and end["leases"] == 0 and grown["streams"] <= 0 and end["streams of Raft"] <= RAFT * args.nodes * (args.nodes - 1) and grown["goroutines"] < 60 * args.nodes and grown["MB"] < 40 * args.nodes
    return 0 if ok else 1


if __name__ == "__main__":
    sys.exit(main())
