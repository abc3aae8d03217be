"""A cluster under churn: nodes are killed, frozen, drained, restarted and cut off while
clients stream, and no answer may be lost, hang, or differ from that of a quiet node.
Half of the answers are greedy, a quarter is drawn with a seed, a quarter held to a schema.

    churn.py --node bin/node [--minutes 2] [--clients 16] [--nodes 4] [--model tandem-tiny] [--seed N]

Nodes listen on 127.0.0.1, 127.0.0.2, ... Clients stream through the first one, which
is spared: a stream cannot outlive the node that holds its connection. It is only frozen
for some seconds, when another one shall lead, to be killed. With --netns each node has a
network namespace of its own, its cable is pulled, and packets of one direction are
dropped (with nft), too; run that as `unshare -n -m python3 churn.py --netns ...`, so that
nothing of it stays.

With --models 3 --max-models 1 --parallel 2, models compete for engines and slots. Clients
then send several prompts, several choices and embeddings, through two spared nodes.
"""
import argparse
import collections
import glob
import json
import os
import random
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable

WORDS = "the river runs past an old mill where two riders rest and count the stars over quiet hills".split()
KEY = "the-key-of-the-churn-test"
SECRET = "the secret of the churn test"
HEADERS = {"Content-Type": "application/json", "Authorization": "Bearer " + KEY}
LIMIT = 120  # seconds that an answer may take: far more than any does
SCHEMA = {"type": "array", "minItems": 20, "items": {
    "type": "object", "required": ["rider", "stars"], "additionalProperties": False,
    "properties": {"rider": {"type": "string", "maxLength": 12}, "stars": {"type": "integer", "minimum": 0, "maximum": 99}}}}
WAYS = {  # how texts come about, and what a request says of it
    "greedy": {"temperature": 0, "ignore_eos": True},
    "seeded": {"temperature": 1, "ignore_eos": True},
    "schema": {"temperature": 0, "response_format": {"type": "json_schema", "json_schema": {"name": "riders", "schema": SCHEMA}}},
}


class Node:
    def __init__(self, args, work, number, port):
        self.args, self.number, self.port = args, number, port
        self.host = f"10.77.0.{number}" if args.netns else f"127.0.0.{number}"
        self.folder, self.base = f"{work}/n{number}", f"http://{self.host}:{port}"
        self.log = open(self.folder + ".log", "ab")
        self.process, self.listen_anywhere = None, False
        self.join = f"{self.host.rsplit('.', 1)[0]}.1:{port + 1}" if number > 1 else ""

    def start(self):
        bind = "0.0.0.0" if self.listen_anywhere else self.host
        command = [self.args.node, "serve", "--name", f"n{self.number}", "--data-dir", self.folder, "--secret", SECRET,
                   "--listen", f"{bind}:{self.port}", "--gossip", f"{bind}:{self.port + 1}", "--peer", f"{bind}:{self.port + 2}",
                   "--model", self.args.model, "--ctx", "1024", "--kv-ram", "64MiB", "--kv-disk", "64MiB", "--threads", "1", "--parallel", str(getattr(self.args, "parallel", 8)), "--api-key", KEY, *self.args.flags]
        if self.join:
            command += ["--join", self.join]
        if self.args.netns:
            command = ["ip", "netns", "exec", f"n{self.number}", *command]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=self.log)

    def get(self, path):
        with urllib.request.urlopen(urllib.request.Request(self.base + path, headers=HEADERS), timeout=5) as r:
            return json.load(r)

    def post(self, path, body):
        try:
            with urllib.request.urlopen(urllib.request.Request(self.base + path, json.dumps(body).encode(), HEADERS), timeout=5) as r:
                return json.loads(r.read() or "null")  # some Ollama calls answer with nothing
        except urllib.error.HTTPError as e:
            e.msg += f": n{self.number} {path} {body}: {e.read().decode()}"
            raise

    def wait(self, what, holds, seconds=60):
        end, seen = time.monotonic() + seconds, None
        while True:
            try:
                seen = self.get("/admin/status")
                if holds(seen):
                    return
            except OSError:
                pass
            ended = self.process is not None and self.process.poll() is not None
            if ended or time.monotonic() > end:
                why = "it has ended" if ended else f"waited {seconds} s"
                raise SystemExit(f"n{self.number}: {what}: {why}\n{open(self.log.name).read()[-3000:]}\n{json.dumps(seen and seen['cluster'])}")
            time.sleep(0.1)

    def signal(self, how):
        self.process.send_signal(how)

    def end(self, how):
        self.signal(how)
        self.process.wait(90)


def free_port():
    """The first of the three that a node takes, all free, below those that outgoing connections get."""
    while True:
        first = random.randrange(20000, 32000)
        try:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                for port in range(first, first + 3):
                    with socket.socket(type=kind) as s:
                        s.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue


def stream(base, model, prompt, tokens, note, way=WAYS["greedy"]):
    """One streamed answer: its text, whole or an error; note is told the gaps."""
    body = {"model": model, "prompt": prompt, "max_tokens": tokens, "stream": True, **way}
    request = urllib.request.Request(base + "/v1/completions", json.dumps(body).encode(), HEADERS)
    texts, ids, last, done = collections.defaultdict(str), set(), time.monotonic(), False
    with urllib.request.urlopen(request, timeout=LIMIT) as r:
        for line in r:
            if not line.startswith(b"data: "):
                continue
            if line.startswith(b"data: [DONE]"):
                done = True
                continue
            event = json.loads(line[6:])
            if "error" in event:
                raise RuntimeError(event["error"]["message"])
            ids.add(event["id"])
            now = time.monotonic()
            note(now - last)
            last = now
            for c in event["choices"]:
                texts[c["index"]] += c["text"]
    if not done or len(ids) != 1:
        raise RuntimeError(f"the stream ended without its end, or had {len(ids)} ids")
    return "\0".join(texts[i] for i in sorted(texts))


def show(counts):
    return ", ".join(f"{n} {k}" for k, n in sorted(counts.items())) or "none"


class Clients:
    """Threads that stream until they are told to stop."""

    def __init__(self, args, base):
        self.args, self.base, self.over, self.lock = args, base, threading.Event(), threading.Lock()
        self.answers, self.lost, self.wrong, self.gap = collections.Counter(), [], [], 0.0
        ways = ["greedy", "seeded", "greedy", "schema"]
        self.asks = [(ways[i % 4], " ".join(random.Random(i).choices(WORDS, k=12 + i % 60)), i) for i in range(32)]
        self.right, self.running = {}, {}
        self.threads = [threading.Thread(target=self.run, args=(i,), daemon=True) for i in range(args.clients)]

    def learn(self):
        for i in range(len(self.asks)):
            self.right[i] = self.ask(i, lambda gap: None)

    def ask(self, i, note):
        way, prompt, seed = self.asks[i]
        return stream(self.base, self.args.model, prompt, self.args.tokens, note, {**WAYS[way], "seed": seed})

    def note(self, gap):
        with self.lock:
            self.gap = max(self.gap, gap)

    def run(self, number):
        rng = random.Random(number)
        while not self.over.is_set():
            i = rng.randrange(len(self.asks))
            with self.lock:
                self.running[number] = time.monotonic()
            try:
                text = self.ask(i, self.note)
                with self.lock:
                    if text == self.right[i]:
                        self.answers[self.asks[i][0]] += 1
                    else:
                        self.wrong.append((self.asks[i][0], text, self.right[i]))
            except Exception as e:  # whatever it was, an answer was lost
                with self.lock:
                    self.lost.append(repr(e)[:300])
            with self.lock:
                self.running.pop(number, None)

    def stop(self):
        self.over.set()
        for t in self.threads:
            t.join(LIMIT)
        return sum(t.is_alive() for t in self.threads)


class MixedClients(Clients):
    """Clients of several models, whose requests may need the engines of several nodes."""

    def __init__(self, args: argparse.Namespace, base: str, models: list[str]) -> None:
        super().__init__(args, base)
        self.bases, self.models = [base], models
        kinds = ["prompts", "choices", "prompts", "embedding", "schema"]
        self.asks = [(kinds[i // len(models) % len(kinds)], prompt, i) for _, prompt, i in self.asks]
        self.vectors: dict[int, list[float]] = {}

    def ask(self, i: int, note: Callable[[float], None]) -> str:
        kind, prompt, seed = self.asks[i]
        base, model = random.choice(self.bases), self.models[i % len(self.models)]
        if kind == "embedding":
            request = urllib.request.Request(base + "/v1/embeddings", json.dumps({"model": model, "input": prompt}).encode(), HEADERS)
            with urllib.request.urlopen(request, timeout=LIMIT) as r:
                vector = json.load(r)["data"][0]["embedding"]
            return f"similarity {sum(a * b for a, b in zip(vector, self.vectors.setdefault(i, vector))):.3f}"
        options = {"prompts": WAYS["greedy"], "choices": {**WAYS["seeded"], "n": 2}, "schema": WAYS["schema"]}[kind]
        prompts = [prompt, "and " + prompt, "then " + prompt] if kind == "prompts" else prompt
        return stream(base, model, prompts, self.args.tokens, note, {**options, "seed": seed})


def add_models(first: Node, work: str) -> list[str]:
    """Gives all nodes variants of the first node's model, and restarts that node. Their RoPE
    base differs, so a response from the wrong model counts as wrong."""
    args, key = first.args, b".rope.freq_base" + struct.pack("<I", 6)  # a float32 follows
    with open(max(glob.glob(first.folder + "/models/blobs/*"), key=os.path.getsize), "rb") as source:
        data = bytearray(source.read())
    names = [f"variant{i}" for i in range(1, args.models)]
    for i, name in enumerate(names):
        struct.pack_into("<f", data, data.index(key) + len(key), 1000 * (i + 1))
        with open(f"{work}/{name}.gguf", "wb") as variant:
            variant.write(data)
        args.flags += ["--model", variant.name]
    first.end(signal.SIGTERM)
    first.start()
    first.wait("it is ready", lambda s: s["node"]["ready"])
    return [args.model, *names]


def ip(*words):
    subprocess.run(["ip", *words], check=True)


def lay_cables(nodes):
    """A namespace for each node, all on one bridge here."""
    if missing := [tool for tool in ("ip", "nft") if not shutil.which(tool)]:
        raise SystemExit(f"--netns needs {' and '.join(missing)}: packages iproute2 and nftables")
    os.makedirs("/run/netns", exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "none", "/run/netns"], check=True)
    ip("link", "set", "lo", "up")
    ip("link", "add", "bridge", "type", "bridge")
    ip("addr", "add", "10.77.0.254/24", "dev", "bridge")
    ip("link", "set", "bridge", "up")
    for n in nodes:
        name = f"n{n.number}"
        ip("netns", "add", name)
        ip("link", "add", "to-" + name, "type", "veth", "peer", "name", "eth0", "netns", name)
        ip("link", "set", "to-" + name, "master", "bridge", "up")
        for words in (["link", "set", "lo", "up"], ["addr", "add", n.host + "/24", "dev", "eth0"], ["link", "set", "eth0", "up"], ["route", "add", "224.0.0.0/4", "dev", "eth0"]):
            ip("netns", "exec", name, "ip", *words)


def leader(nodes):
    """The node that says that it leads; None if that is the first one, or nobody."""
    return next((n for n in nodes[1:] if n.get("/admin/status")["cluster"]["leader"] == n.id), None)


def depose(nodes):
    """Freezes the first node until another one leads, which takes a second or two, at most
    3 s: nodes that were silent for longer count as lost, with all clients' streams."""
    nodes[0].signal(signal.SIGSTOP)
    end = time.monotonic() + 3
    while time.monotonic() < end and not leader(nodes):
        time.sleep(0.05)
    nodes[0].signal(signal.SIGCONT)


def drop(node, direction, packets="ether type ip"):
    """Drops packets "to" a node or "from" it until what is returned is called. Nobody is
    told: where packets are dropped before they are sent, sending them fails."""
    where, device = ([], f"to-n{node.number}") if direction == "from" else (["ip", "netns", "exec", f"n{node.number}"], "eth0")
    table = f"netdev lost{node.number}"
    for rule in (f"add table {table}", f"add chain {table} lost {{ type filter hook ingress device {device} priority 0; }}", f"add rule {table} lost {packets} drop"):
        subprocess.run([*where, "nft", rule], check=True)
    return lambda: subprocess.run([*where, "nft", f"delete table {table}"], check=True)


def fault(rng, nodes, counts):
    """One random fault to one of the nodes but the first, and its end."""
    kinds = ["kill", "freeze", "drain", "restart", "leader"] + ["cable", "deaf", "unheard"] * nodes[0].args.netns
    kind, node, leads = rng.choice(kinds), rng.choice(nodes[1:]), leader(nodes)
    if kind == "leader":
        if not leads:
            depose(nodes)
        node = leads = leader(nodes)
        if not node:
            counts["vain wait for another leader"] += 1
            return
    counts[kind] += 1
    counts["hits of the leader"] += node is leads
    if kind in ("kill", "leader"):
        node.end(signal.SIGKILL)
        time.sleep(rng.uniform(0, 4))
        node.start()
    elif kind == "restart":
        node.end(signal.SIGTERM)
        node.start()
    elif kind == "freeze":
        node.signal(signal.SIGSTOP)
        time.sleep(rng.uniform(0.5, 8))
        node.signal(signal.SIGCONT)
    elif kind == "drain":
        node.post("/admin/cluster/drain", {"on": True})
        time.sleep(rng.uniform(0.5, 4))
        node.post("/admin/cluster/drain", {"on": False})
    elif kind == "cable":
        ip("link", "set", f"to-n{node.number}", "down")
        time.sleep(rng.uniform(1, 10))
        ip("link", "set", f"to-n{node.number}", "up")
    else:
        heal = drop(node, "to" if kind == "deaf" else "from")
        time.sleep(rng.uniform(1, 10))
        heal()
    node.wait("it is ready after " + kind, lambda s: s["node"]["ready"])


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--minutes", type=float, default=2)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--tokens", type=int, default=80)
    parser.add_argument("--model", default="tandem-tiny")
    parser.add_argument("--models", type=int, default=1, help="number of models; the others are variants of --model")
    parser.add_argument("--max-models", help="engines per node")
    parser.add_argument("--parallel", type=int, default=8, help="slots per engine")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--netns", action="store_true")
    parser.add_argument("--keep-logs", metavar="DIR")
    parser.set_defaults(flags=[])
    args = parser.parse_args()
    args.node = os.path.abspath(args.node)
    if args.max_models:
        args.flags += ["--max-models", args.max_models]
    mixed = args.models > 1
    if mixed and args.nodes < 3:
        parser.error("--models above 1 needs --nodes 3 or more")
    rng, counts = random.Random(args.seed), collections.Counter()
    port = free_port()
    with tempfile.TemporaryDirectory(prefix="tandem-churn-") as work:
        nodes = [Node(args, work, i + 1, port) for i in range(args.nodes)]
        if args.netns:
            lay_cables(nodes)
        try:
            nodes[0].start()
            nodes[0].wait("it is ready", lambda s: s["node"]["ready"])
            clients = MixedClients(args, nodes[0].base, add_models(nodes[0], work)) if mixed else Clients(args, nodes[0].base)
            clients.learn()
            for n in nodes[1:]:
                n.start()
            for n in nodes:
                n.wait("all are there", lambda s: s["node"]["ready"] and s["cluster"]["quorum"] and len(s["cluster"]["members"]) == args.nodes)
                n.id = n.get("/admin/status")["node"]["id"]
            if mixed:
                clients.bases.append(nodes[1].base)
            for t in clients.threads:
                t.start()
            end = time.monotonic() + 60 * args.minutes
            while time.monotonic() < end:
                time.sleep(rng.uniform(0, 3))
                fault(rng, nodes[1:] if mixed else nodes, counts)
            hung = clients.stop()
            moved = sum(open(n.folder + ".log").read().count("msg=request_moved") for n in nodes[:2])
        finally:
            for n in nodes:
                if n.process and n.process.poll() is None:
                    n.signal(signal.SIGCONT)
                    n.end(signal.SIGKILL)
            if args.keep_logs:
                for n in nodes:
                    shutil.copy(n.folder + ".log", args.keep_logs)
        for what in ("lost", "wrong"):
            for item in getattr(clients, what)[:5]:
                print(f"{what}: {item}")
        print(f"{args.nodes} nodes, {args.clients} clients, {args.minutes:g} min: {clients.answers.total()} answers whole and equal ({show(clients.answers)}), "
              f"{moved} moved to another node; {hung} hung, {len(clients.lost)} lost, {len(clients.wrong)} wrong; longest gap {clients.gap:.1f} s; faults: {show(counts)}")
        return 1 if hung or clients.lost or clients.wrong or not clients.answers else 0


if __name__ == "__main__":
    sys.exit(main())
