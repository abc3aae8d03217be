"""What servers that split prefill and decode were seen to fail at, with real nodes: a decode
node without room for KV under more load than it can do, and a worker that takes requests and
is silent.

    disagg.py --node bin/node --model SmolLM2-135M-Instruct.gguf [--seconds 60] [--only silent_worker]

--model computes where there must be more load than two cores can do; the rest has tandem-tiny.
"""
import argparse
import collections
import json
import os
import random
import signal
import sys
import threading
import time
import urllib.error

import checks
from cluster import LIMIT, assemble, cluster, rest
from load import model_name, show

BLOCK = 64  # tokens
SLOTS, QUEUE = 8, 16  # of the decode node without room
TINY = os.path.join(os.path.dirname(__file__), "../../node/models/builtin/tandem-tiny.gguf")
args = None  # of the command line


class Load:
    """Requests at a steady rate, each in a thread of its own: what came of them, and when."""

    def __init__(self, node, model, tokens, answer, seed):
        self.node, self.model, self.answer, self.seed = node, model, answer, seed
        self.tokens, self.begun, self.done, self.lock = tokens, 0, [], threading.Lock()

    def one(self, number):
        rng = random.Random(f"{self.seed} {number}")
        prompt = [rng.randrange(300, 700) for _ in range(self.tokens)]
        body = {"model": self.model, "prompt": prompt, "max_tokens": self.answer, "temperature": 0, "ignore_eos": True}
        start = time.monotonic()
        try:
            try:
                r = self.node.open("/v1/completions", body)
            except urllib.error.HTTPError as e:
                r = e
            with r:
                status, by, retry, text = r.status, r.headers["X-Tandem-Node"], r.headers["Retry-After"], r.read().decode()
        except OSError as e:
            status, by, retry, text = 0, "", "", repr(e)
        with self.lock:
            self.done.append({"at": start, "seconds": time.monotonic() - start, "status": status, "by": by, "retry": retry, "text": text})

    def counts(self, since=0.0):
        return collections.Counter(d["status"] for d in self.ended(since))

    def run(self, rate, seconds):
        """Begins rate requests a second and waits until all have ended."""
        begin, threads = time.monotonic(), []
        for i in range(round(rate * seconds)):
            time.sleep(max(0, begin + i / rate - time.monotonic()))
            self.begun += 1
            threads.append(threading.Thread(target=self.one, args=(self.begun,)))
            threads[-1].start()
        for t in threads:
            t.join()
        return begin

    def time_one(self) -> float:
        """The seconds of a single request, which must succeed."""
        self.run(1, 1)
        assert self.done[-1]["status"] == 200, self.done[-1]
        return self.done[-1]["seconds"]

    def ended(self, since=0.0, status=None, by=None):
        return [d for d in self.done if d["at"] >= since and status in (None, d["status"]) and by in (None, d["by"])]


def judged(*steps):
    """What was seen in all steps: (whether it is right, what it is). It fails if one is not."""
    seen = "; ".join(what if right else f"WRONG: {what}" for right, what in steps)
    assert all(right for right, _ in steps), seen
    return seen


@checks.check
def without_room():
    """pd-06: the decode node has memory for 64 blocks, 16 may wait there, and more comes than both can do.
    Benchmark targets are multiples of what the idle cluster takes."""
    size = f"{1474560 * 64}"  # bytes of as many blocks of SmolLM2
    with cluster(args.node, 2, "--model", args.model, "--ctx", "4096") as nodes:
        nodes[0].launch("--role", "prefill")
        nodes[1].launch("--role", "decode", "--disagg", "always", "--kv-ram", size, "--parallel", str(SLOTS), "--queue", str(QUEUE))
        assemble(nodes)
        name = model_name(args.model)
        single = Load(nodes[1], name, 6 * BLOCK, 64, "single").time_one()
        before = Load(nodes[1], name, 20 * BLOCK, 16, "before").time_one()
        seconds = max(args.seconds, 2 * SLOTS * single)  # the first requests in the slots end together
        nodes[1].timeout = LIMIT + 5 * (SLOTS + QUEUE) * single
        load = Load(nodes[1], name, 6 * BLOCK, 64, "room")
        begin = load.run(6, seconds)
        rest(nodes)
        after = Load(nodes[1], name, 20 * BLOCK, 16, "after").time_one()
    counts, late, longest = load.counts(), len(load.ended(begin + seconds / 2, 200)), max(d["seconds"] for d in load.done)
    in_turn = (SLOTS + QUEUE) * single
    times = (f"the longest waited {longest:.1f} s, and all that are admitted take {in_turn:.1f} s in turn; "
             f"then nothing is held, and 20 blocks take {after:.1f} s ({before:.1f} s before)")
    checks.target(longest < 1.5 * in_turn and after < 1.5 * before, times)
    return judged(
        (set(counts) <= {200, 429, 503} and all(d["retry"] for d in load.done if d["status"] != 200), f"{len(load.done)} requests, 6 a second: {show(counts)}; a refusal says when to come again"),
        (late > 0, f"{late} of the second half were answered")) + "; " + times


@checks.check
def silent_worker():
    """pd-07: one of three workers falls silent, comes back, and then all are gone."""
    with cluster(args.node, 4, "--ctx", "4096") as nodes:
        gateway, *workers = nodes
        model = str(gateway.data.with_name("workers.gguf"))  # the node that is asked has the file before it was changed
        with open(TINY, "rb") as tiny, open(model, "wb") as changed:
            changed.write(tiny.read().replace(b"tandem-tiny", b"tandem-work", 1))
        gateway.launch("--model", "tandem-tiny", "--replica-disk", "0")  # the planner would copy the model of slow workers
        for n in workers:
            n.launch("--model", model, "--disagg", "never")
        assemble(nodes)
        load = Load(gateway, "workers", 10 * BLOCK, 4, "silent")
        load.run(4, 5)
        silent = max(workers, key=lambda n: len(load.ended(by=n.name)))
        before, asked = sum(n.computed() for n in workers), len(load.done)
        silent.signal(signal.SIGSTOP)
        begin = load.run(4, args.seconds)
        counts, longest = load.counts(begin), max(d["seconds"] for d in load.ended(begin))
        late = [d for d in load.ended(begin + args.seconds / 2) if d["seconds"] > 2]
        silent.signal(signal.SIGCONT)
        silent.wait("nothing runs", lambda s: s["requests"]["running"] == 0)
        times = (sum(n.computed() for n in workers) - before) / (len(load.done) - asked) / load.tokens
        limit, share = time.monotonic() + LIMIT, 0
        while share <= 0.15 and time.monotonic() < limit:
            begin = load.run(100, 0.2)  # a burst, as one worker may keep up with four requests a second
            share = len(load.ended(begin, 200, silent.name)) / len(load.ended(begin))
        for n in workers:
            n.kill()
        begin = load.run(1000, 0.032)
    gone = load.ended(begin)
    slowest = max(d["seconds"] for d in gone)
    checks.target(len(late) <= 5, f"{len(late)} requests of the second half took more than 2 s")
    return judged(
        (set(counts) <= {200, 503}, f"a worker is silent: {show(counts)}, the longest waited {longest:.1f} s"),
        (0.9 < times <= 1.2, f"each prompt was computed {times:.2f} times"),
        (share > 0.15, f"it answers again: {share:.2f} of the requests"),
        (load.counts(begin).keys() == {503} and all(set(json.loads(d["text"])) == {"error"} for d in gone), f"no worker is left: 32 at once get {show(load.counts(begin))} after at most {slowest:.1f} s"))


def main():
    global args
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--only", help="checks to run, as a,b; or to omit, as ^a,b")
    args = parser.parse_args()
    return checks.run(args.only)


if __name__ == "__main__":
    sys.exit(main())
