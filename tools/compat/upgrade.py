"""Upgrades three nodes one at a time under load.

No request may fail or change its text, except from a tie between two tokens on, which another
version's rounding may decide differently. The prefix cache and the Raft state must survive.
The clients never retry. Like a load balancer, they stop sending new requests to a node just
before it gets SIGTERM; its open streams and the requests that peers forward to it continue.
"""

import argparse
import itertools
import json
import random
import secrets
import tempfile
import threading
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.error import HTTPError

import state
import surface
from harness import ROOT, LocalNode, expect, new_node, start, stop

LOAD_PROMPTS = range(1, 9)
IDLE_PROMPTS = range(10, 22)  # cached by the old version, and not requested until every node has restarted
MAX_TOKENS = 32
TIE = 0.05  # the largest difference between two log-probabilities that counts as a tie


class Answer:
    """The old version's response to a prompt."""

    def __init__(self, node: LocalNode, number: int) -> None:
        with node.open("/v1/completions", state.request(number, MAX_TOKENS) | {"logprobs": 4}) as response:
            choice, self.holder = json.load(response)["choices"][0], response.headers["X-Tandem-Node"]
        self.text: str = choice["text"]
        self.branches: list[str] = []  # the text up to a tie, and the token that lost it
        tokens = choice["logprobs"]["tokens"]
        for i, top in enumerate(choice["logprobs"]["top_logprobs"]):
            tied = (token for token, logprob in top.items() if token != tokens[i] and logprob > max(top.values()) - TIE)
            self.branches += ["".join(tokens[:i]) + token for token in tied]

    def check(self, what: str, text: str) -> None:
        if not any(text.startswith(branch) and not self.text.startswith(branch) for branch in self.branches):
            expect(what, text, self.text)


class Load:
    """Streaming clients that check each response against the old version's text."""

    def __init__(self, nodes: list[LocalNode], answers: dict[int, Answer], clients: int) -> None:
        self.answers = answers
        self.lock, self.done = threading.Lock(), threading.Event()
        self.rotation = list(nodes)
        self.version = {node.name: "old" for node in nodes}
        self.connecting: Counter[LocalNode] = Counter()
        self.forwarded: Counter[str] = Counter()
        self.requests = self.hits = 0
        self.failures: list[str] = []
        self.threads = [threading.Thread(target=self.client, args=(random.Random(i),)) for i in range(clients)]
        for thread in self.threads:
            thread.start()

    def client(self, rng: random.Random) -> None:
        while not self.done.is_set():
            with self.lock:
                node = rng.choice(self.rotation)
                self.connecting[node] += 1
            try:
                self.stream(node, rng.choice(LOAD_PROMPTS))
            except Exception as e:  # noqa: BLE001 - any error is a failed request
                body = e.read() if isinstance(e, HTTPError) else b""
                self.failures.append(f"via {node.name} with {self.version}: {type(e).__name__}: {e} {body!r}")
            with self.lock:
                self.requests += 1

    def stream(self, node: LocalNode, number: int) -> None:
        body = state.request(number, MAX_TOKENS) | {"stream": True, "stream_options": {"include_usage": True}}
        try:
            response = node.open("/v1/completions", body)
        finally:
            with self.lock:
                self.connecting[node] -= 1
        with response:
            worker = response.headers["X-Tandem-Node"]
            direction = f"{self.version[node.name]} to {self.version[worker]}"
            *lines, last = (line[6:].strip() for line in response if line.startswith(b"data: "))
        expect("last event", last, b"[DONE]")
        events = [json.loads(line) for line in lines]
        expect("error events", [e for e in events if "error" in e], [])
        self.answers[number].check("text", "".join(c["text"] for e in events for c in e["choices"]))
        with self.lock:
            self.hits += events[-1]["usage"]["prompt_tokens_details"]["cached_tokens"] >= state.CACHED_TOKENS
            self.forwarded[direction] += worker != node.name

    def run_for(self, requests: int) -> None:
        target = self.requests + requests
        self.rotation[0].until(f"{requests} requests are done", lambda: self.requests >= target)

    def upgrade(self, node: LocalNode, binary: Path) -> None:
        with self.lock:
            self.rotation.remove(node)
        node.until("requests are accepted", lambda: self.connecting[node] == 0)
        stop(node)
        self.version[node.name] = "new"
        start(node, binary)
        with self.lock:
            self.rotation.append(node)

    def close(self) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join()


def wait_for_cluster(nodes: list[LocalNode]) -> None:
    def whole(node: LocalNode) -> bool:
        cluster = node.call("/admin/status")["cluster"]
        ready = sum(member["state"] == "ready" for member in cluster["members"])
        return bool(cluster["quorum"]) and ready == len(cluster["voters"]) == len(nodes)

    nodes[0].until("every node is a ready voter", lambda: all(map(whole, nodes)))


def replicate(nodes: list[LocalNode], via: LocalNode, name: str, value: str) -> None:
    state.change_setting(via, name, value)
    via.until(f"{name}={value} on every node", lambda: all(state.settings(n)[name] == value for n in nodes))


def route_only_to(target: LocalNode, nodes: list[LocalNode]) -> None:
    """Drains the other nodes: the tiny model's prefill is too cheap for a cache hit to decide placement."""

    def ready() -> list[str]:
        return [m["name"] for m in target.call("/admin/status")["cluster"]["members"] if m["state"] == "ready"]

    # A node refuses to drain while it sees no other ready node.
    for node in nodes:
        node.call("/admin/cluster/drain", {"on": False})
    wait_for_cluster(nodes)
    for node in nodes:
        node.call("/admin/cluster/drain", {"on": node is not target})
    target.until("the other nodes drain", lambda: ready() == [target.name])


def blocks_on_disk(node: LocalNode) -> set[str]:
    return {p["id"] for p in node.call("/admin/kv/prefixes")["prefixes"] if p["disk_blocks"] == p["blocks"]}


def start_cluster(stack: ExitStack, binary: Path) -> list[LocalNode]:
    work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    flags = ["--secret", secrets.token_hex(16)]
    nodes: list[LocalNode] = []
    for name in ("n1", "n2", "n3"):
        node = stack.enter_context(new_node(work, name, *flags))
        start(node, binary)
        if not nodes:
            state.populate(node)
            flags += ["--join", node.gossip]
        nodes.append(node)
    wait_for_cluster(nodes)
    return nodes


def roll(nodes: list[LocalNode], load: Load, binary: Path, requests: int) -> None:
    release_has_keys = any(surface.routes(nodes[0], ["/admin/keys/create"]))  # from 0.3.0
    load.run_for(requests)
    for i, node in enumerate(nodes):
        before, shared = blocks_on_disk(node), state.settings(node)
        load.upgrade(node, binary)
        wait_for_cluster(nodes)
        expect(f"{node.name}: prefixes lost from disk", before - blocks_on_disk(node), set())
        expect(f"{node.name}: settings lost", shared.items() - state.settings(node).items(), set())
        if i == 0:  # the others run the release, and must preserve the key even if they cannot read it
            node.call("/admin/keys/create", {"name": "mixed"})
        keys = node.call("/admin/keys")
        expect(f"{node.name}: created keys", [k["name"] for k in keys["keys"] if k["source"] == "created"], ["mixed"])
        # Each node writes, so Raft commands pass between the versions in both directions.
        for j, via in enumerate(nodes):
            counts_key_as_pin = load.version[via.name] == "old" and not release_has_keys
            state.verify(via, pins=2 if counts_key_as_pin else 1)
            replicate(nodes, via, "slo_itl_ms", str(100 + 10 * i + j))
        load.run_for(requests)
        version = node.call("/admin/status")["node"]["version"]
        print(f"ok   {node.name} runs {version} with its settings and {len(before)} cached prefixes", flush=True)


def move_blocks(source: Path, target: Path) -> None:
    """One binary prefills a prompt, and the other decodes from its blocks."""
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        secret = ["--secret", secrets.token_hex(16)]
        prefill = stack.enter_context(new_node(work, "prefill", *secret, "--role", "prefill"))
        start(prefill, source)
        decode = stack.enter_context(new_node(work, "decode", *secret, "--role", "decode", "--disagg", "always", "--join", prefill.gossip))
        start(decode, target)
        numbers = itertools.count()

        def decodes_from_blocks() -> bool:
            before = decode.call("/admin/status")["models"][0]["prompt_tokens_computed"]
            prompt = [300 + next(numbers) % 100, *[400] * 700]  # no peer is asked for a short one
            with decode.open("/v1/completions", state.request(0) | {"prompt": prompt}) as response:
                json.load(response)
                placement = response.headers["X-Tandem-Prefill"], response.headers["X-Tandem-Node"]
            computed = decode.call("/admin/status")["models"][0]["prompt_tokens_computed"] - before
            return placement == (prefill.name, decode.name) and computed < state.CACHED_TOKENS

        decode.until("it decodes from the blocks of its peer", decodes_from_blocks)
    print(f"ok   blocks move from {source.name} to {target.name}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", type=Path, required=True, help="the released binary")
    parser.add_argument("--new", type=Path, default=ROOT / "bin/node", help="the binary to upgrade to")
    parser.add_argument("--clients", type=int, default=6, help="concurrent streams")
    parser.add_argument("--requests", type=int, default=100, help="requests before and after each restart")
    args = parser.parse_args()
    move_blocks(args.old, args.new)
    move_blocks(args.new, args.old)
    with ExitStack() as stack:
        nodes = start_cluster(stack, args.old)
        # Round-robin puts KV on every node and makes each forward to the others.
        replicate(nodes, nodes[0], "preset", "round-robin")
        answers = {n: Answer(nodes[0], n) for n in (*LOAD_PROMPTS, *IDLE_PROMPTS)}
        expect("nodes that hold KV", {answers[n].holder for n in IDLE_PROMPTS}, {node.name for node in nodes})
        with closing(Load(nodes, answers, args.clients)) as load:
            roll(nodes, load, args.new, args.requests)
        print(f"{load.requests} requests, {len(load.failures)} failed, {load.hits} prefix cache hits")
        print("forwarded:", ", ".join(f"{count} {direction}" for direction, count in load.forwarded.items()))
        expect("failed requests", load.failures[:10], [])
        for direction in ("old to new", "new to old"):
            expect(f"requests were forwarded {direction}", load.forwarded[direction] > 0, True)

        for node in nodes:
            route_only_to(node, nodes)
            for n in (n for n in IDLE_PROMPTS if answers[n].holder == node.name):
                text, cached = state.complete(node, n, MAX_TOKENS)
                answers[n].check(f"text of prompt {n}", text)
                expect(f"cached tokens of prompt {n}", cached, state.CACHED_TOKENS)
        print(f"ok   all {len(IDLE_PROMPTS)} prompts last used before the upgrade hit the cache")


if __name__ == "__main__":
    main()
