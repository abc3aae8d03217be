"""Three machines on a 1 Gbit/s LAN, two of which also have a direct cable of 10 Gbit/s.

    unshare -n -m python3 tools/e2e/cable.py --node bin/node --engine DIR --model FILE.gguf --release BINARY

Checks that KV, models, stages and groups take the cable, and that pulling it changes no response.
It needs root, tc and nft.
"""

import argparse
import json
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import netns
from checks import select
from localnode import LocalNode, await_peer, offline
from pipeline import require

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/bench"))
from gpu import RTX3090, skip_hashing
from gpu_cards import StandIn
from gpu_models import store

LAN = {"desk": "192.168.1.10", "attic": "192.168.1.11", "cellar": "192.168.1.12"}
CABLE = {"desk": "10.0.0.1", "attic": "10.0.0.2"}
LAN_NETWORK, CABLE_NETWORK = "192.168.1.0/24 on eth0", "10.0.0.0/24 on eth1"
PROBE_SECONDS = 40  # until each link has been measured a second time, which would count as traffic
PULLS_UNAIDED = 3  # after which the nodes return to the cable by themselves; each further one doubles their pause
EXACT = "--engine", "embedded", "--threads", "1"  # its responses repeat exactly


def run(machine: str, *command: str) -> str:
    return subprocess.check_output([*netns.prefix(machine), *command], text=True)


def limit(machine: str, device: str, gbit: int) -> None:
    run(machine, *f"tc qdisc add dev {device} root tbf rate {gbit}gbit burst 512kb limit 1500000".split())


def lay_cable() -> None:
    netns.ip("link add eth1 netns desk type veth peer name eth1 netns attic")
    for machine, host in CABLE.items():
        netns.ip(f"addr add {host}/24 dev eth1", machine)
        netns.ip("link set eth1 up", machine)
        limit(machine, "eth1", 10)


def pull_cable(turn: int) -> Callable[[], object]:
    """Pulls it in one of three ways, and returns what plugs it in."""
    if turn % 3 == 0:  # the carrier is lost
        netns.ip("link set eth1 down", "attic")
        return partial(netns.ip, "link set eth1 up", "attic")
    if turn % 3 == 1:  # as with Thunderbolt, the interfaces vanish
        netns.ip("link del eth1", "desk")
        return lay_cable
    # A switch between the two fails silently.
    run("desk", "nft", "add table netdev cut; add chain netdev cut lost { type filter hook ingress device eth1 priority 0; policy drop; }")
    return partial(run, "desk", "nft", "delete table netdev cut")


def carried(device: str) -> int:
    """Bytes that an interface of attic has sent and received, with all headers."""
    counters = json.loads(run("attic", "ip", "-j", "-s", "link", "show", device))[0]["stats64"]
    return int(counters["rx"]["bytes"] + counters["tx"]["bytes"])


@contextmanager
def on_the_cable(what: str) -> Iterator[None]:
    time.sleep(PROBE_SECONDS)
    before = carried("eth0"), carried("eth1")
    yield
    lan, cable = carried("eth0") - before[0], carried("eth1") - before[1]
    figures = f"{what}: {cable / (cable + lan):.1%} of {(cable + lan) >> 20} MiB took the cable"
    require(cable >= 0.95 * (cable + lan), figures)
    print("ok", figures, flush=True)


class Machine(LocalNode):
    """A node with the default ports and addresses."""

    def addresses(self, host: str) -> list[str]:
        self.port = 9494
        return []

    def cli(self, *words: str) -> str:
        command = [*netns.prefix(self.namespace), self.command[0], *words, "--data-dir", str(self.data)]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, env=self.env, check=False).stdout

    def await_network(self, peer: LocalNode, network: str) -> None:
        wanted = peer.status()["node"]["id"], network
        self.wait(f"it uses {network}", lambda s: any(
            (link["id"], link.get("network")) == wanted and link.get("kv") for link in s["cluster"].get("links", [])))

    def ask(self, path: str, body: dict[str, Any]) -> tuple[Any, Any]:
        """Returns the choices and the story."""
        with self.open(path, {"temperature": 0, "ignore_eos": True} | body) as response:
            choices = json.load(response)["choices"]
        return choices, self.call(f"/v1/requests/{response.headers['X-Tandem-Request-Id']}/story")


class House(ExitStack):
    def __init__(self, args: argparse.Namespace) -> None:
        super().__init__()
        self.args = args
        self.work = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="_cable-", dir=ROOT / "build")))
        self.nodes: list[Machine] = []

    def add(self, name: str, *flags: str, program: str = "", env: dict[str, str] | None = None, join: str = LAN["desk"]) -> Machine:
        # The nodes would find out that they share a host, and use its memory.
        flags += "--kv-shared", "off", *(["--join", join] if self.nodes else [])
        node = Machine(program or self.args.node, self.work, name, *flags, namespace=name, env=offline() | (env or {}))
        self.nodes.append(self.enter_context(node))
        node.launch()
        node.wait("it listens", bool)
        return node

    def settle(self) -> None:
        for node in self.nodes:
            for peer in self.nodes:
                await_peer(node, peer, "ready")

    def plug_in(self) -> None:
        lay_cable()
        self.callback(subprocess.run, [*netns.prefix("desk"), "ip", "link", "del", "eth1"], check=False)

    def await_network(self, network: str) -> None:
        desk, attic = self.nodes[:2]
        desk.await_network(attic, network)
        attic.await_network(desk, network)

    def probe_cable(self) -> None:
        """Does what `tandem doctor` does, until both ends use the cable."""
        for node in self.nodes[:2]:
            node.until("it uses the cable again", lambda node=node: any(
                link.get("network") == CABLE_NETWORK for link in node.call("/admin/status?probe")["cluster"]["links"]))

    def disturb(self, turn: int, usual_bytes: int, work: Callable[[], Any]) -> Any:
        """Pulls the cable when it has carried a random part of some work, and plugs it in during or after the rest."""
        if turn > PULLS_UNAIDED:
            self.probe_cable()
        self.await_network(CABLE_NETWORK)
        moment = carried("eth1") + random.uniform(0.05, 0.7) * usual_bytes
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(work)
            while carried("eth1") < moment and not result.done():
                time.sleep(0.005)
            require(not result.done(), f"the work ended before the cable was pulled: {result.done() and result.result()}")
            plug = pull_cable(turn)
            try:
                if turn % 2:
                    time.sleep(random.uniform(0.1, 3))
                else:
                    result.result()
            finally:
                plug()
            return result.result()


def gain(house: House) -> None:
    """Two stand-in GPUs, whose KV is too large for the LAN."""
    StandIn.build(house.work / "gpu.so")
    model = store("dense", house.work / "ollama", True)
    for name in CABLE:
        home = house.work / f"{name}-home"
        skip_hashing(home, [model])
        (home / "server").rename(house.work / name)
        env = StandIn(house.work / "gpu.so", RTX3090, home / "cards").environment() | {"OLLAMA_MODELS": str(house.work / "ollama")}
        house.add(name, "--engine", house.args.engine, "--model", "dense", env=env)
    house.add("cellar", "--model", "tandem-tiny")
    house.settle()
    desk, attic, cellar = house.nodes
    for node in desk, attic:
        node.wait("it has measured the model", lambda s: any(m.get("rates", {}).get("measured") for m in s["models"]))

    def cold_prompt() -> Any:
        return desk.ask("/v1/completions", {"model": "dense", "prompt": random.choices(range(30, 250), k=8000), "max_tokens": 1})[1]

    house.await_network(LAN_NETWORK)
    before = cold_prompt()
    house.plug_in()
    house.await_network(CABLE_NETWORK)
    desk.await_network(cellar, LAN_NETWORK)
    with on_the_cable("KV"):
        after = cold_prompt()
        require(before["reading"] == "local" and after["reading"] in ("shared", "remote"), f"{before}, then {after}")
    print(f"ok on the LAN: {before['summary']}\n   with the cable: {after['summary']}", flush=True)
    for command in ("status", "--full"), ("doctor",):
        text = desk.cli(*command)
        require(f"attic takes {CABLE_NETWORK}" in text and f"cellar takes {LAN_NETWORK}" in text, text)


def transfers(house: House) -> None:
    """A model copy and shared prefills. attic joins by the cable, and cellar runs the last release."""
    house.plug_in()
    name = Path(house.args.model).stem
    desk = house.add("desk", *EXACT, "--model", house.args.model)
    attic = house.add("attic", *EXACT, "--model", "tandem-tiny", join=CABLE["desk"])
    attic.until("it advertises the LAN", lambda: "address changed" in attic.logged())
    cellar = house.add("cellar", *EXACT, "--model", "tandem-tiny", program=house.args.release)
    house.settle()
    house.await_network(CABLE_NETWORK)
    with on_the_cable("a model"):
        attic.call("/api/pull", {"model": name, "stream": False})
    attic.call("/admin/models/load", {"model": name, "loaded": True})
    attic.wait("it has measured the model", lambda s: any(m["name"] == name and m.get("rates", {}).get("measured") for m in s["models"]))

    def chat(turn: int) -> dict[str, Any]:
        text = f"House {turn}. " + " ".join(f"Room {i} has a lamp and a heater." for i in range(90))
        return {"model": name, "messages": [{"role": "user", "content": text}], "max_tokens": 16}

    shared = "/admin/bench/shared?helper=" + attic.status()["node"]["id"]
    before = carried("eth1")
    desk.ask(shared, chat(-1))
    usual = carried("eth1") - before
    for turn in range(house.args.pulls):
        text, story = house.disturb(turn, usual, partial(desk.ask, shared, chat(turn)))
        require(story["reading"] == "shared" and not any(step.get("failed") for step in story["steps"]), str(story))
        expected, _ = cellar.ask("/v1/chat/completions", chat(turn) | {"cache_prompt": False})
        require(text == expected, f"{text}, not {expected}")
    print(f"ok {house.args.pulls} pulls: each shared prefill went on, with the same text", flush=True)


def split(house: House, mode: str) -> None:
    """The model is running before there is a cable."""
    model = house.work / "big.gguf"
    with model.open("wb") as out:
        subprocess.run(["go", "run", "./tools/bench/q4model", "-model", "divisible-llama"], cwd=ROOT, stdout=out, check=True)
    desk = house.add("desk", *EXACT, "--model", str(model), "--stages", "2", "--stage-mode", mode, "--self-bench", "off")
    house.add("attic", *EXACT, "--model", "tandem-tiny")
    house.settle()
    tokens, token_bytes = 1500, 500  # a token's activations are larger than that
    ask = partial(desk.ask, "/v1/completions", {"model": "big", "prompt": "Once upon a time", "max_tokens": tokens})
    expected, _ = ask()
    house.plug_in()
    house.await_network(CABLE_NETWORK)
    time.sleep(PROBE_SECONDS)
    began, lan_before, cable_before = time.monotonic(), carried("eth0"), carried("eth1")
    ask()
    took, lan, usual = time.monotonic() - began, carried("eth0") - lan_before, carried("eth1") - cable_before
    # Gossip and reports take the LAN whatever the model does, so compare with an equal time without tokens.
    # A working node reports more, by an amount that also grows with the time.
    lan_before = carried("eth0")
    time.sleep(took)
    idle = carried("eth0") - lan_before
    figures = f"{mode}: in {took:.1f} s, the cable carried {usual} bytes and the LAN {lan}; the idle LAN {idle}"
    require(usual > tokens * token_bytes and lan < 2 * idle + 0.1 * usual, figures)
    print("ok", figures, flush=True)
    for turn in range(6):
        text, story = house.disturb(turn, usual, ask)
        require(text == expected, f"another text: {story}")
    require(not any(r.get("moves") for r in desk.call("/admin/requests")["requests"]), "a response had to fail over")
    print(f"ok {mode}: six pulls, the same text and no failover", flush=True)


def older_peer(house: House) -> None:
    """The last release is at the other end of the cable."""
    house.plug_in()
    house.add("desk", *EXACT, "--model", house.args.model)
    attic = house.add("attic", *EXACT, "--model", "tandem-tiny", program=house.args.release)
    house.settle()
    house.await_network(CABLE_NETWORK)
    with on_the_cable("a model for the last release"):
        attic.call("/api/pull", {"model": Path(house.args.model).stem, "stream": False})


def main() -> None:
    checks: dict[str, Callable[[House], None]] = {
        "gain": gain, "transfers": transfers, "pipeline": partial(split, mode="pipeline"), "tensor": partial(split, mode="tensor"),
        "older_peer": older_peer}
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "node", "engine", "model", "release":
        parser.add_argument("--" + name, required=True, type=lambda path: str(Path(path).absolute()))
    parser.add_argument("--pulls", type=int, default=20)
    parser.add_argument("--only", help="some of " + ",".join(checks))
    args = parser.parse_args()
    netns.switch(LAN)
    for machine in LAN:
        limit(machine, "eth0", 1)
        for words in ("route add default via 192.168.1.1", "link add docker0 up type veth peer name container",
                      "link set container up", "addr add 172.17.0.1/16 dev docker0"):
            netns.ip(words, machine)
    for name in select(list(checks), args.only):
        with House(args) as house:
            checks[name](house)


if __name__ == "__main__":
    main()
