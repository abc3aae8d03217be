"""What goes wrong at people's homes, on three real nodes, each in a network namespace: no
request may hang, what nodes say must be true and name the remedy, and all is well again
when the trouble is over.

    unshare -n -m python3 tools/e2e/homes.py --node bin/node [--only unheard,small_packets]
"""
import argparse
import concurrent.futures
import itertools
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
import urllib.error

import checks
import clock
import netns
from cluster import FLAGS as SMALL
from cluster import KEY, LIMIT, cluster
from load import GREEDY, WORDS
from localnode import LocalNode

PATIENCE = 20  # the benchmark target in seconds for an answer, and until all is well again; most take a few
LONG = " ".join(WORDS * 350)  # a prompt of 11,000 tokens, which takes some ten seconds
FLAGS = ["--model", "tandem-tiny", "--self-bench", "off", "--planner", "off", "--ctx", "16384"]
home = None  # of the check that runs


class Home:
    """Three nodes on one switch. The third one has the trouble."""

    def __init__(self, program, nodes):
        self.program, self.work, self.nodes = program, nodes[0].data.parent, nodes[:3]
        self.first, self.second, self.third, self.fourth = nodes

    def well(self, seconds=PATIENCE, nodes=None):
        """Waits until all nodes see all as they should be; how long it took."""
        begin = time.monotonic()
        for n in nodes or self.nodes:
            until(lambda: ready(n) and well(inside(n, "/admin/status")["cluster"]), seconds,
                  lambda: f"{n.name} sees {ready(n) and inside(n, '/admin/status')['cluster']}\n{n.logged()[-3000:]}")
        return time.monotonic() - begin


def inside(node, path, body=None, seconds=PATIENCE):
    """Asks a node as a client on its own machine does: that needs no cable."""
    try:
        return json.load(node.open(path, body, timeout=seconds + LIMIT))
    except urllib.error.HTTPError as e:
        return json.load(e)


def ready(node):
    """Tells whether a node is ready, as its own machine sees it."""
    try:
        return node.status_of("/readyz") == 200
    except OSError:
        return False


def well(cluster):
    """Tells whether a node sees all three as they should be."""
    return cluster["quorum"] and len(cluster["voters"]) == 3 and [m["state"] for m in cluster["members"]] == ["ready"] * 3


def until(look, seconds, why):
    """Waits until there is something to see, and returns it. The seconds are a benchmark target."""
    end = time.monotonic() + seconds
    late = False
    while not (seen := look()):
        assert time.monotonic() < end + LIMIT, f"after {seconds + LIMIT} s: {why()}"
        if time.monotonic() > end and not late:
            late = True
            checks.target(False, f"after {seconds} s: {why()}")
        time.sleep(0.1)
    return seen


def answer(node, prompt="the river runs past an old mill", seconds=PATIENCE):
    """One answer that a client on the node's machine gets, and how long it took."""
    begin = time.monotonic()
    a = inside(node, "/v1/completions", {"model": "tandem-tiny", "prompt": prompt, "max_tokens": 40, **GREEDY}, seconds)
    took = time.monotonic() - begin
    assert "choices" in a, f"{node.name} answers after {took:.1f} s: {a}"
    checks.target(took <= seconds, f"{node.name} answers after {took:.1f} s, want at most {seconds}")
    return a["choices"][0]["text"], took


def states(node):
    return {m["name"]: m["state"] for m in inside(node, "/admin/status")["cluster"]["members"]}


def seen(node):
    """What a node says of the cluster: who leads, who votes, and the state of each identity."""
    cluster = inside(node, "/admin/status")["cluster"]
    return cluster["leader"], sorted(cluster["voters"]), {m["id"]: m["state"] for m in cluster["members"]}


def transport_to_third() -> str:
    links = inside(home.first, "/admin/status")["cluster"]["links"]
    return next((link["transport"] for link in links if link["addr"].split(":")[0] == home.third.host), "")


def problems(node):
    return inside(node, "/admin/status")["cluster"].get("problems") or []


def says(node, *words, seconds=2 * PATIENCE):
    """Waits until one of the sentences about a node's problems has all words; returns it."""
    return until(lambda: next((p for p in problems(node) if all(w in p for w in words)), None), seconds,
                 lambda: f"{node.name} does not say {words} but {problems(node)}")


def one_way(direction):
    """Packets to, or from, the third node are lost for a while."""
    right, _ = answer(home.second)
    heal = netns.drop("n3", direction)
    begin, longest, seen = time.monotonic(), 0, {}
    try:
        while time.monotonic() < begin + PATIENCE:
            for n in home.nodes:
                text, took = answer(n)
                assert text == right, f"{n.name} answers {text!r}, not {right!r}"
                longest = max(longest, took)
                for name, state in states(n).items():
                    seen.setdefault((n.name, name), []).append(state)
        status = inside(home.third, "/admin/status")["cluster"]
    finally:
        heal()
    for a, b in (("n1", "n2"), ("n2", "n1")):
        assert set(seen[a, b]) == {"ready"}, f"{a} saw {b} as {seen[a, b]}, which had no trouble"
    for a, b in (("n1", "n3"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")):
        assert seen[a, b][-1] == "failed", f"{a} saw {b} as {seen[a, b]}"
    assert not status["quorum"], f"one of three has a quorum: {status}"
    return f"longest answer {longest:.1f} s; all well again after {home.well():.1f} s"


@checks.check
def unheard():
    """What the third node sends is lost; it hears all."""
    return one_way("from")


@checks.check
def deaf():
    """What others send to the third node is lost; they hear it, also when it accuses them."""
    return one_way("to")


@checks.check
def no_udp():
    """A firewall lets no UDP through."""
    heal = [netns.drop("n3", d, "meta l4proto udp") for d in ("to", "from")]
    try:
        told = says(home.first, "n3", "UDP", "port")
        for n in home.nodes:
            answer(n)
        home.first.call("/admin/cluster/drain", {"on": True})
        home.second.call("/admin/cluster/drain", {"on": True})
        _, took = answer(home.first)
        for n in (home.first, home.second):
            n.call("/admin/cluster/drain", {"on": False})
        assert transport_to_third() == "tcp", f"the way to n3 is {transport_to_third()}"
        home.well()
    finally:
        for h in heal:
            h()
    return f"n3 answers for n1 in {took:.1f} s; n1 says: {told}"


@checks.check
def small_packets():
    """A tunnel between the boxes loses packets of more than 1,280 bytes and tells nobody."""
    for n in home.nodes:  # packets as they are on a wire, not several in one
        for where, device in ([], f"to-{n.name}"), (["ip", "netns", "exec", n.name], "eth0"):
            subprocess.run([*where, "ethtool", "-K", device, "tso", "off", "gso", "off", "gro", "off"], check=True)
    heal = [netns.drop("n3", d, "meta length > 1280") for d in ("to", "from")]
    try:
        home.third.kill()
        home.third.launch()
        took = home.well()
        home.first.call("/admin/cluster/drain", {"on": True})
        home.second.call("/admin/cluster/drain", {"on": True})
        _, far = answer(home.first, " ".join(WORDS * 25))
        for n in (home.first, home.second):
            n.call("/admin/cluster/drain", {"on": False})
        home.well()
        look = subprocess.run(["ip", "netns", "exec", "n3", home.program, "doctor", f"{home.first.host}:{home.first.port + 1}", "--secret", home.first.secret],
                              capture_output=True, text=True, timeout=120).stdout
    finally:
        for h in heal:
            h()
    said = [line for line in look.splitlines() if "packet" in line]
    assert said, look
    return f"all well after {took:.1f} s, a prompt of 4 kB answered by n3 for n1 in {far:.1f} s; doctor: {' '.join(said[0].split())}"


def only_third(on):
    """Has the third node answer for the others, or ends that."""
    for n in (home.first, home.second):
        n.call("/admin/cluster/drain", {"on": on})
    state = "draining" if on else "ready"
    until(lambda: states(home.first)["n1"] == states(home.first)["n2"] == state, PATIENCE, lambda: f"not {state}: {states(home.first)}")


@checks.check
def packet_sizes():
    """The way to the third node takes UDP of fewer and fewer bytes, down to less than QUIC needs."""
    prompt, took = " ".join(WORDS * 25), []
    right, _ = answer(home.first, prompt)
    for size in (1400, 1280, 1252, 1228, 1200, 1100):
        heal = [netns.drop("n3", d, f"meta l4proto udp meta length > {size + 28}") for d in ("to", "from")]
        try:
            home.third.kill()
            home.third.launch()
            home.well(60)
            only_third(True)
            text, far = answer(home.first, f"{size} {prompt}")
            took.append(f"{size}: {far:.1f} s")
            text, _ = answer(home.first, prompt)
            assert text == right, f"{text!r} with {size} bytes, not {right!r}"
            only_third(False)
        finally:
            for h in heal:
                h()
    return ", ".join(took)


@checks.check
def new_port():
    """The third node's router forgets whom it talks to, and gives it other ports, again and again."""
    if not shutil.which("conntrack"):
        print("SKIP homes new_port: conntrack is not installed")
        return
    # An earlier check may have left the link on TCP, from which it tries QUIC once a minute.
    until(lambda: transport_to_third() == "quic", 60 + PATIENCE, lambda: f"the way to n3 is {transport_to_third()}")
    inside_third = ["ip", "netns", "exec", "n3"]
    right, _ = answer(home.first)
    for rule in ("add table ip router", "add chain ip router out { type nat hook postrouting priority 100; }",
                 "add chain ip router in { type filter hook input priority 0; }", "add rule ip router in meta l4proto udp ct state new drop"):
        subprocess.run([*inside_third, "nft", rule], check=True)
    flows = lambda: subprocess.run([*inside_third, "conntrack", "-L", "-p", "udp"], capture_output=True, text=True).stdout
    longest = 0
    only_third(True)
    try:
        for i in range(10):
            ports = f"{20000 + 1000 * i}-{20900 + 1000 * i}"
            subprocess.run([*inside_third, "nft", f"flush chain ip router out; add rule ip router out meta l4proto udp masquerade to :{ports}"], check=True)
            subprocess.run([*inside_third, "conntrack", "-D", "-p", "udp"], capture_output=True)
            text, took = answer(home.first)
            longest = max(longest, took)
            assert text == right, f"{text!r}, not {right!r}"
            # If the link has fallen back to TCP, the next gossip makes the flow.
            until(lambda: f" dport={20 + i}" in flows(), PATIENCE, lambda: f"no flow has a new port:\n{flows()}")
    finally:
        only_third(False)
        subprocess.run([*inside_third, "nft", "delete table ip router"], check=True)
    return f"ten times, longest answer {longest:.1f} s; all well again after {home.well(60):.1f} s"


@checks.check
def laptop():
    """The third node sleeps for half a minute and wakes with another address."""
    third = home.third
    third.kill()
    third.command += third.addresses("0.0.0.0")
    third.launch()
    home.well()
    third.signal(signal.SIGSTOP)
    time.sleep(30)
    assert states(home.first)["n3"] == "failed", states(home.first)
    third.host = "10.77.0.33"
    netns.set_address("n3", third.host)
    third.signal(signal.SIGCONT)
    took = home.well(60)
    shown = lambda: next(m["addr"] for m in inside(home.first, "/admin/status")["cluster"]["members"] if m["name"] == "n3")
    until(lambda: third.host in shown(), PATIENCE, lambda: f"n1 shows {shown()}")
    answer(third)
    return f"all well {took:.1f} s after it woke"


@checks.check
def join_auto():
    """The third node has no IPv6 and is told no address; the others look for nobody."""
    home.third.kill()
    at = home.third.command.index("--join") + 1
    given, home.third.command[at] = home.third.command[at], "auto"
    subprocess.run(["ip", "netns", "exec", "n3", "sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6"], check=True)
    os.remove(home.third.data / "peers")
    for n in (home.first, home.second):  # they would look for it where it was
        n.kill()
        os.remove(n.data / "peers")
        n.launch()
    home.third.launch()
    took = home.well(60)
    home.third.command[at] = given
    assert "through=mDNS" in home.third.logged()
    return f"all well after {took:.1f} s"


def again(*flags):
    """Starts all nodes anew, with further settings."""
    for n in home.nodes:
        n.kill()
    for n in home.nodes:
        n.launch(*flags)
    home.well(60)


@checks.check
def silence():
    """The third node computes a prompt for 100 s and sends nothing meanwhile; then nobody asks
    for anything for two minutes."""
    moved = lambda: home.first.logged().count("msg=request_moved")
    before = moved()
    only_third(True)
    with concurrent.futures.ThreadPoolExecutor() as clients:
        asked = clients.submit(answer, home.first, LONG, 200)
        home.third.throttle(100)
        assert not asked.done(), f"it was too fast: {asked.result()}"
        _, first = asked.result()
    time.sleep(120)
    _, second = answer(home.first)
    only_third(False)
    assert moved() == before, f"{second:.1f} s after two quiet minutes, {moved() - before} requests moved"
    return f"answered after {first:.0f} s; the next one, two minutes later, in {second:.2f} s"


@checks.check
def lent():
    """The third node computes a prompt for another one when its cable is pulled."""
    again("--disagg", "always")
    roles = ["decode", "decode", "prefill"]
    for n, role in zip(home.nodes, roles):
        inside(n, "/admin/cluster/role", {"role": role})
    shown = lambda: [m["role"] for m in inside(home.first, "/admin/status")["cluster"]["members"]]
    until(lambda: shown() == roles, PATIENCE, lambda: f"the roles are {shown()}")
    held = lambda: [(s["reservations"], s["kv"]["blocks_held"], s["requests"]["running"]) for s in (inside(n, "/admin/status") for n in home.nodes)]
    with concurrent.futures.ThreadPoolExecutor() as clients:
        asked = clients.submit(answer, home.first, "Once more: " + LONG, 60)  # no KV of it is kept
        home.third.throttle(3)
        before = held()
        netns.ip("link set to-n3 down")
        begin = time.monotonic()
        try:
            asked.result()
        finally:
            netns.ip("link set to-n3 up")
    took = time.monotonic() - begin
    home.well()
    reservations, _, running = before[2]  # blocks that are being fetched count as reservations too
    assert reservations >= 1 and running == 1, f"n3 was not computing the prompt: {before}"
    until(lambda: held() == [(0, 0, 0)] * 3, PATIENCE, lambda: f"still held: {held()}")
    for n in home.nodes:
        inside(n, "/admin/cluster/role", {"role": "auto"})
    again()
    return f"answered {took:.1f} s after that; nothing is held any more"


@checks.check
def restarts():
    """The third node leaves with its vote kept, comes back, and is killed five times while it starts."""
    others, before = (home.first, home.second), set(seen(home.first)[2])
    home.third.stop()
    begin = time.monotonic()
    until(lambda: all(len(v) == 3 and sorted(m.values()) == ["left", "ready", "ready"] for _, v, m in map(seen, others)), 10, lambda: f"n3 has left, and is seen as {seen(home.first)}")
    left = time.monotonic() - begin
    for i in range(5):
        home.third.launch()
        time.sleep(i / 2)
        home.third.kill()
    home.third.launch()
    took = home.well()
    for n in home.nodes:
        assert set(seen(n)[2]) == before, f"{n.name} sees {seen(n)}, not {before}"
    return f"gone {left:.1f} s after it left; all well {took:.1f} s after the last start"


@checks.check
def dead():
    """The third node dies for good. What counts the ten minutes until it is forgotten is no
    wall clock: that of the node that leads jumps ahead, and then back."""
    others = home.first, home.second
    right, _ = answer(home.first)
    home.third.kill()
    begin, failed = time.monotonic(), None
    while time.monotonic() < begin + (PATIENCE if failed else LIMIT):
        for n in others:
            text, _ = answer(n)
            assert text == right, f"{n.name} answers {text!r}, not {right!r}"
        if not failed and all(states(n)["n3"] == "failed" for n in others):
            failed = time.monotonic() - begin
    assert failed, f"n3 is not seen as failed: {[states(n) for n in others]}"
    before = [seen(n) for n in others]
    leads = next(n for n in others if inside(n, "/admin/status")["node"]["id"] == before[0][0])
    for ahead in 600, -600, 0:
        clock.shift(leads.pid, ahead)
        asked = int(time.time())
        told = inside(leads, "/v1/completions", {"model": "tandem-tiny", "prompt": "Now?", "max_tokens": 1})["created"]
        assert asked <= told - ahead <= time.time(), f"its clock tells {told}, which should be {ahead} s ahead"
        end = time.monotonic() + 60
        while time.monotonic() < end:
            assert [seen(n) for n in others] == before, f"{ahead} s ahead: {[seen(n) for n in others]}, not {before}"
            time.sleep(1)
    time.sleep(begin + 590 - time.monotonic())
    assert [seen(n) for n in others] == before, f"too soon: {[seen(n) for n in others]}, not {before}"
    # The number of voters is odd.
    until(lambda: all(len(v) == 1 and len(m) == 2 for _, v, m in map(seen, others)), 40, lambda: f"n3 is not forgotten: {[seen(n) for n in others]}")
    gone = time.monotonic() - begin
    home.third.launch()
    return f"failed after {failed:.1f} s, forgotten after {gone:.0f} s; all well {home.well(60):.1f} s after it came back"


def own(command, *words, on=None):
    """Runs a command of tandem on a node's machine, by default the first: its exit status and all that it said."""
    on = on or home.first
    out = subprocess.run(["ip", "netns", "exec", on.name, home.program, command, *words, "--listen", f"{on.host}:{on.port}", "--api-key", KEY],
                         capture_output=True, text=True, timeout=LIMIT)
    return out.returncode, out.stdout + out.stderr


@checks.check
def survivor():
    """Two nodes. The voter does without the other. Then it dies, comes back, dies for good, and the other goes on alone."""
    first, second, third = home.nodes
    third.stop()
    until(lambda: not own("cluster", "remove", "n3")[0], PATIENCE, lambda: f"n3 cannot be removed: {own('cluster', 'remove', 'n3')}")
    voter = [inside(first, "/admin/status")["node"]["id"]]
    pair = lambda: all(ready(n) and seen(n)[0] and seen(n)[1] == voter for n in (first, second))
    until(pair, PATIENCE, lambda: f"n3 was removed, and is seen as {seen(first)}")
    second.kill()
    status, told = own("cluster", "set", "disagg", "always")
    assert not status, f"without n2: {told}"
    second.launch()
    until(pair, 15, lambda: f"n2 is back: {seen(first)}")
    first.kill()
    until(lambda: not inside(second, "/admin/status")["cluster"]["quorum"], PATIENCE, lambda: f"n2 alone sees {seen(second)}")
    _, answered = answer(second)
    begin = time.monotonic()
    status, told = own("cluster", "set", "disagg", "never", on=second)
    assert status and "0 of 1" in told, f"after {time.monotonic() - begin:.1f} s: {status} {told}"
    first.launch()
    begin = time.monotonic()
    until(pair, 15, lambda: f"n1 is back: {seen(second)}")
    healed = time.monotonic() - begin
    first.kill()
    until(lambda: not inside(second, "/admin/status")["cluster"]["quorum"], PATIENCE, lambda: f"n2 alone sees {seen(second)}")
    status, said = own("cluster", "recover", "--yes", on=second)
    assert not status, said
    until(lambda: seen(second)[0] and seen(second)[1] != voter, 15, lambda: f"n2 leads nobody: {seen(second)}")
    first.launch()
    third.launch()
    return f"alone, answered in {answered:.1f} s and said: {told.strip()}; healed {healed:.1f} s after the start of n1; as one: {said.strip()}; all well {home.well(30):.1f} s after the others came back"


@checks.check
def other_secret():
    """The third node has another secret. Then all get a new one while they run."""
    home.third.kill()
    home.third.launch("--secret", "some other secret of this house")
    told = says(home.first, home.third.host, "secret")
    mine = says(home.third, "secret")
    until(lambda: states(home.first).get("n3") != "ready", PATIENCE, lambda: f"the one that was n3 is {states(home.first)}")
    lines = home.first.logged().count(home.third.host)
    end = time.monotonic() + 60
    while time.monotonic() < end:
        assert states(home.first).get("n3") != "ready", states(home.first)
        time.sleep(1)
    lines = home.first.logged().count(home.third.host) - lines
    assert lines <= 6, f"{lines} lines a minute name the stranger"
    home.third.kill()
    home.third.launch()
    home.well(60)
    status, said = own("cluster", "rotate-secret")
    assert not status, said
    home.well()
    home.third.kill()
    home.third.launch()  # its settings name the old one
    home.well()
    for secret in ("short", "", "a secret with\na second line"):
        start = subprocess.run([home.program, "--data-dir", home.work / "refused", "--secret", secret, "--listen", "127.0.0.1:0"], capture_output=True, text=True, timeout=LIMIT)
        assert start.returncode and "secret" in start.stderr, f"{secret!r}: {start}"
    return f"n1 says: {told}; n3 says: {mine}; {lines} lines a minute of it; changed: {said.strip()}"


@checks.check
def many_names():
    """One node has 500 models more, and computes 3,000 prompts."""
    names = [f"long-model-name-for-gossip-{i}-with-a-tail" for i in range(500)]
    known = lambda n: sum(m["id"].startswith("long-model-name") for m in inside(n, "/v1/models")["data"])
    others = home.first, home.third
    for name in names:
        home.second.call("/api/copy", {"source": "tandem-tiny", "destination": name})
    begin = time.monotonic()
    until(lambda: all(known(n) == 500 for n in others), 10, lambda: f"known: {[known(n) for n in others]}")
    came = time.monotonic() - begin
    with concurrent.futures.ThreadPoolExecutor(8) as clients:
        ask = lambda i: home.second.call("/v1/completions", {"model": "tandem-tiny", "prompt": f"prefix {i} alpha beta gamma delta", "max_tokens": 1, "temperature": 0})
        assert all("choices" in a for a in clients.map(ask, range(3000)))
    home.well(1)
    def passed():
        line = next(l for l in open("/proc/net/dev") if l.strip().startswith("to-n1:")).split()
        return int(line[1]) + int(line[9])
    at = [passed()]
    for _ in range(15):
        time.sleep(1)
        at.append(passed())
    rate = statistics.median(b - a for a, b in itertools.pairwise(at))  # now and then the ways are measured, with 8 MiB
    assert rate < 500_000, f"{rate:.0f} bytes/s while nothing is asked"
    delete = lambda name: home.second.open("/api/delete", {"model": name}, method="DELETE").close()
    delete(names[7])
    begin = time.monotonic()
    until(lambda: all(known(n) == 499 for n in others), 5, lambda: f"known: {[known(n) for n in others]}")
    gone = time.monotonic() - begin
    for name in names[:7] + names[8:]:
        delete(name)
    return f"known everywhere {came:.1f} s after the last, gone {gone:.1f} s after it was deleted; {rate / 1000:.0f} kB/s pass the first node when all is quiet"


@checks.check
def ipv6():
    """Two more nodes have only IPv6, and the second is told of the first in every spelling."""
    first, second = (LocalNode(home.program, home.work, name, *SMALL, *FLAGS, host="[::1]", key=KEY) for name in ("v1", "v2"))
    port, took, shown = first.port + 1, [], None
    with first, second:
        first.launch()
        for address in (f"[::1]:{port}", f"[0:0:0:0:0:0:0:1]:{port}", f"[::1%lo]:{port}", f"ip6-localhost:{port}", "shown"):
            begin = time.monotonic()
            second.launch("--join", shown if address == "shown" else address)
            two = first.wait(f"v2 has joined {address}", lambda s: [m["state"] for m in s["cluster"]["members"]] == ["ready"] * 2 and s["cluster"]["quorum"])
            shown = next(m["addr"] for m in two["cluster"]["members"] if m["name"] == "v1")
            took.append(f"{address} {time.monotonic() - begin:.1f} s")
            checks.target(time.monotonic() < begin + PATIENCE, f"joined {took[-1]}")
            first.call("/admin/cluster/drain", {"on": True})
            first.wait("it drains", lambda s: [m["state"] for m in s["cluster"]["members"]].count("draining") == 1)
            answer(first, address)
            first.call("/admin/cluster/drain", {"on": False})
            second.stop()
        for wrong in ("[[::1]]:7", "::1:7946:1:99999", "fe80::1%", "[::1]:port"):
            refused = subprocess.run([*second.command, "--gossip", wrong], capture_output=True, text=True, timeout=LIMIT)
            assert refused.returncode == 1 or refused.returncode == 2, f"{wrong}: {refused}"
            assert wrong in refused.stderr and "panic" not in refused.stderr, f"{wrong}: {refused.stderr}"
    return ", ".join(took)


@checks.check
def copied_folder():
    """A box is set up with a copy of another one's data folder. Last, as it is listed for a while after it left."""
    home.third.kill()
    fourth = home.fourth
    shutil.copytree(home.third.data, fourth.data)
    home.third.launch()
    home.well()
    fourth.launch()
    try:
        told = says(home.first, "n4", "node-id")
        mine = says(fourth, "node-id")
        for n in home.nodes:
            answer(n)
    finally:
        fourth.kill()
    home.well(60)
    os.remove(fourth.data / "node-id")
    fourth.launch()
    try:
        until(lambda: states(home.first).get("n4") == "ready", 2 * PATIENCE, lambda: f"n4 with an id of its own: {states(home.first)}\n{fourth.logged()[-3000:]}")
    finally:
        fourth.stop()  # it takes its vote along
    return f"n1 says: {told}; n4 says: {mine}, and is one of them after that"


def main():
    global home
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--only", help="checks to run, as a,b; or to omit, as ^a,b")
    args = parser.parse_args()
    with cluster(args.node, 4, *FLAGS, namespaces=True) as nodes:
        home = Home(args.node, nodes)
        for n in home.nodes:
            n.launch()
        home.well(60)
        return checks.run(args.only)


if __name__ == "__main__":
    sys.exit(main())
