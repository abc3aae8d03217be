"""Where requests go while nodes are warm, busy, dying, frozen or loading, on three real nodes
on 127.0.0.1 to 127.0.0.3: nobody waits for one node beside idle ones, no request is lost with
a node that dies, and whoever was marked bad gets work again.

    routes.py --node bin/node --model SmolLM2-135M-Instruct.gguf [--only shared_prompt,dead_holder]

With a model that answers faster than another node can be asked, all rightly goes to the
node that has the request.
"""
import argparse
import collections
import concurrent.futures
import itertools
import json
import os
import shutil
import signal
import sys
import time
import urllib.error

import checks
from cluster import LIMIT, assemble_measured, cluster, rest
from load import WORDS, model_name

model = file = None  # of the one that all nodes have
nodes = []


def system(words):
    """A system prompt of some 1,300 tokens, which is 20 KV blocks."""
    return {"role": "system", "content": f"{words} " + " ".join(WORDS * 42)}


def chat(node, messages, tokens=8, of=None):
    """One chat: HTTP status, the node that answered, seconds, and the answer or error with the headers."""
    body = {"model": of or model, "messages": messages, "max_tokens": tokens, "temperature": 0, "ignore_eos": True}
    begin = time.monotonic()
    try:
        r = node.open("/v1/chat/completions", body, timeout=3 * LIMIT)
    except urllib.error.HTTPError as e:
        r = e
    with r:
        answer = json.load(r)
    return r.status, r.headers["X-Tandem-Node"], time.monotonic() - begin, answer, r.headers


def ask(n, question, at_once, at=None, first=(), tokens=8):
    """Asks n questions, some at once, at all nodes in turn or at one; how many each node answered."""
    doors = itertools.cycle([at] if at else nodes)
    with concurrent.futures.ThreadPoolExecutor(at_once) as clients:
        got = list(clients.map(lambda i: chat(i[1], [*first, {"role": "user", "content": f"{question} {i[0]}"}], tokens), zip(range(n), doors)))
    bad = [(status, answer) for status, _, _, answer, _ in got if status != 200]
    assert not bad, f"{len(bad)} of {n} were refused: {bad[0]}"
    return collections.Counter(node for _, node, _, _, _ in got)


def shares(served):
    """The shares of all nodes, the smallest first."""
    return sorted(served[n.name] / served.total() for n in nodes)


def drain(*away):
    """Has these nodes take no requests, and all others take them."""
    for n in sorted(nodes, key=lambda n: n in away):  # one must always be left, and known to be
        n.call("/admin/cluster/drain", {"on": n in away})
        for by in nodes:
            by.wait("it is seen", lambda s: state(n, by) == ("draining" if n in away else "ready"))


def all_ready():
    for n in nodes:
        n.wait("all are ready", lambda s: s["cluster"]["quorum"] and [m["state"] for m in s["cluster"]["members"]] == ["ready"] * len(nodes))


def state(of, by):
    return next(m["state"] for m in by.status()["cluster"]["members"] if m["name"] == of.name)


@checks.check
def shared_prompt():
    """All have the same long system prompt, which one node holds: 24 callers at once, then one after the other."""
    shared = [system("You are a miller.")]
    chat(nodes[0], [*shared, {"role": "user", "content": "warm up"}])
    burst = ask(240, "question", 24, first=shared, tokens=32)
    for n in nodes:  # they share a processor, and learned to be slow when all computed
        n.stop()
    for n in nodes:
        n.launch()
    all_ready()
    paced = ask(120, "slow", 1, first=shared)
    assert shares(burst)[-1] <= 0.67 and shares(burst)[0] >= 0.1, f"at once: {burst}"
    assert shares(paced)[-1] <= 0.9, f"one after the other: {paced}"
    return f"at once {dict(sorted(burst.items()))}, one after the other {dict(sorted(paced.items()))}"


@checks.check
def conversation():
    """Eight turns, asked at one node of an idle cluster: it may move once, to a faster node while little is kept."""
    said, where, why = [], [], []
    for turn in range(8):
        said.append({"role": "user", "content": f"{turn}: " + " ".join(WORDS * 8)})
        status, node, _, answer, headers = chat(nodes[0], said, 16)
        assert status == 200, answer
        said.append(answer["choices"][0]["message"])
        where.append(node)
        why.append(headers["X-Tandem-Reason"])
    assert len(set(where[2:])) == 1, list(zip(where, why))
    return ", ".join(where)


@checks.check
def cached_prefixes():
    """Each node caches another system prompt. None is prefilled again, wherever a request enters; a burst is spread."""
    prompts = {n: {"role": "system", "content": f"Only {n.name} " + " ".join(WORDS * 18)} for n in nodes}
    for n, prompt in prompts.items():
        drain(*(other for other in nodes if other is not n))
        assert chat(n, [prompt, {"role": "user", "content": "hi"}], 1)[1] == n.name
    drain()
    for n in nodes:  # new blocks are announced with a node's next report, up to 200 ms later
        n.wait("it knows what all have cached", lambda s: all(m["blocks"] >= 5 for m in s["cluster"]["members"]))
    most = 0
    for entry, prompt in itertools.product(nodes, prompts.values()):
        before = sum(n.computed() for n in nodes)
        status, _, _, answer, headers = chat(entry, [prompt, {"role": "user", "content": entry.name}], 1)
        computed = sum(n.computed() for n in nodes) - before
        assert status == 200 and 0 < computed < 2 * 64, (computed, headers["X-Tandem-Reason"], answer)
        most = max(most, computed)
    burst = ask(12, "burst", 12, at=nodes[0])
    assert len(burst) > 1, burst
    return f"at most {most} of {answer['usage']['prompt_tokens']} tokens prefilled; 12 at once went to {dict(sorted(burst.items()))}"


@checks.check
def dead_holder():
    """Each of three long prompts is kept by another node. Five requests a second go on while one dies and one leaves."""
    prompts = {n: system(f"Number {n.name[1:]}") for n in nodes}
    for n, prompt in prompts.items():
        drain(*(other for other in nodes if other is not n))
        assert chat(n, [prompt, {"role": "user", "content": "hi"}])[1] == n.name
    drain()
    answers, begin = [], time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(64) as clients:
        for i, prompt in zip(range(200), itertools.cycle(prompts.values())):
            time.sleep(max(0, begin + i / 5 - time.monotonic()))
            answers.append(clients.submit(chat, nodes[0], [prompt, {"role": "user", "content": f"q {i}"}], 2))
            if i == 50:
                nodes[2].kill()
            if i == 125:
                nodes[1].signal(signal.SIGTERM)
        got = [a.result() for a in answers]
    nodes[1].process.wait(LIMIT)
    for n in nodes[1:]:
        n.launch()
    all_ready()
    bad = [(i, status, answer) for i, (status, _, _, answer, _) in enumerate(got) if status != 200]
    assert not bad, f"{len(bad)} of {len(got)} were refused: {bad[:3]}"
    served = [collections.Counter(node for _, node, *_ in part) for part in (got[:50], got[50:125], got[125:])]
    assert len(served[0]) == 3, f"before, {served[0]} answered"
    return f"{len(got)} answered, the slowest after {max(took for _, _, took, *_ in got):.1f} s; by {', then '.join(str(dict(sorted(s.items()))) for s in served)}"


@checks.check
def marks():
    """Sixty-four callers with long prompts leave two nodes; one is frozen for 20 s; after each, both get their share again."""
    def leave(i):
        body = {"model": model, "prompt": f"#{i} " + " ".join(WORDS * 60), "max_tokens": 500, "stream": True}
        try:
            with nodes[0].open("/v1/completions", body, timeout=8) as r:
                r.read(100)
        except OSError:
            pass  # it waited too long, or was told to come later
    drain(nodes[2])
    with concurrent.futures.ThreadPoolExecutor(64) as clients:
        list(clients.map(leave, range(64)))
    begin = time.monotonic()
    rest(nodes)
    free = time.monotonic() - begin
    after = ask(40, "after", 8, at=nodes[0], tokens=16)
    assert shares(after)[1] >= 0.2, f"after those who left: {after}"
    nodes[1].signal(signal.SIGSTOP)
    try:
        time.sleep(20)
        nodes[0].wait("it is away", lambda s: state(nodes[1], nodes[0]) == "failed")
        frozen = ask(40, "frozen", 8, at=nodes[0], tokens=16)
    finally:
        nodes[1].signal(signal.SIGCONT)
    assert not frozen["n2"], frozen
    begin = time.monotonic()
    nodes[0].wait("it is back", lambda s: state(nodes[1], nodes[0]) == "ready")
    thawed = time.monotonic() - begin
    again = ask(40, "thawed", 8, at=nodes[0], tokens=16)
    assert shares(again)[1] >= 0.2, f"after the thaw: {again}"
    drain()
    return f"all free {free:.1f} s after those who left, then {dict(sorted(after.items()))}; ready {thawed:.1f} s after the thaw, then {dict(sorted(again.items()))}"


@checks.check
def not_ready():
    """A node with a twentieth of its processor time starts under load; another model's only node is frozen."""
    nodes[2].stop()
    asked = []
    with concurrent.futures.ThreadPoolExecutor(64) as clients:
        nodes[2].launch()
        begin = time.monotonic()
        while time.monotonic() < begin + 20:
            asked.append(clients.submit(chat, nodes[0], [{"role": "user", "content": f"r {len(asked)}"}], 4))
            nodes[2].throttle(0.2)
        got = [a.result() for a in asked]
    assert all(status == 200 for status, *_ in got), [a for a in got if a[0] != 200][0]
    answers, slowest = len(got), max(took for _, _, took, *_ in got)
    all_ready()
    second = nodes[1]
    other = str(second.data / "only-there.gguf")
    shutil.copy(file, other)
    with open(other, "r+b") as f:  # a weight differs, so it is another model
        f.seek(-1, os.SEEK_END)
        f.write(b"\x01")
    second.stop()
    second.launch("--model", other)
    all_ready()
    nodes[0].wait("the model is known", lambda s: any(m["id"] == "only-there" for m in nodes[0].call("/v1/models")["data"]))
    begin = time.monotonic()
    while (got := chat(nodes[0], [{"role": "user", "content": "Hello"}], of="only-there"))[:2] != (200, "n2"):
        assert got[0] == 503 and time.monotonic() < begin + LIMIT, got  # until its file is read
        time.sleep(0.1)
    nodes[1].signal(signal.SIGSTOP)
    try:
        nodes[0].wait("it is away", lambda s: state(nodes[1], nodes[0]) == "failed")
        status, _, took, answer, headers = chat(nodes[0], [{"role": "user", "content": "Hello"}], of="only-there")
        assert status == 503 and headers["Retry-After"], (status, dict(headers), answer)
        unknown = chat(nodes[0], [{"role": "user", "content": "Hello"}], of="no-such-model")
        assert unknown[0] == 404, unknown
    finally:
        nodes[1].signal(signal.SIGCONT)
    begin = time.monotonic()
    while chat(nodes[0], [{"role": "user", "content": "Hello"}], of="only-there")[0] != 200:
        assert time.monotonic() < begin + LIMIT
        time.sleep(0.1)
    return f"{answers} answers, the slowest after {slowest:.1f} s; without the node, after {took:.1f} s: {answer['error']['message']}; {time.monotonic() - begin:.1f} s after the thaw it answered"


def main():
    global model, file
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True)
    parser.add_argument("--only", help="checks to run, as a,b; or to omit, as ^a,b")
    args = parser.parse_args()
    model, file = model_name(args.model), os.path.abspath(args.model)
    with cluster(args.node, 3, "--model", file, "--planner", "off", "--ctx", "4096") as nodes[:]:
        assemble_measured(nodes)
        return checks.run(args.only)


if __name__ == "__main__":
    sys.exit(main())
