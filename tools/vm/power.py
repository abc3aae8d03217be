"""Scenarios of suspends and power cuts."""

import random
import re

import deletions
import node
from guest import Cable, Guest, pause, until
from node import BUILTIN, MODEL, QUIET, SECRET

CYCLES = 10
KINDS = ("model", "key", "deletion", "prompt")  # of changes.py
WATCHDOG = 60  # seconds
# The prefix cache does not sync each block, and by default the kernel would write none before the
# cut. Only every second round has this, because it could hide a missing sync of other data.
EARLY_WRITEBACK = "sysctl vm.dirty_expire_centisecs=10 vm.dirty_writeback_centisecs=10"
LOG_IN = "systemd-run --unit login --uid ann -p PAMName=login -p TTYPath=/dev/tty2 -p StandardInput=tty sleep infinity"


def sleep(desk: Guest, attic: Guest, cable: Cable) -> str:
    """Only attic has the model. Its user suspends it once, then its service does; requests to desk wake it."""
    for guest in (desk, attic):
        node.install_package(guest)
    desk.run(f"tandem service install --secret {SECRET} --model {BUILTIN} {QUIET}")
    attic.run(LOG_IN)
    until("ann has logged in", lambda: "tty2" in attic.run("loginctl list-sessions"))
    flags = f"--secret {SECRET} --model /share/{MODEL}.gguf --join {desk.ip} --sleep-after 4s {QUIET}"
    attic.run(f"tandem service install {flags}")
    until("desk knows the model", lambda: MODEL in node.models(desk))
    rule = "/etc/polkit-1/rules.d/50-tandem.rules"
    attic.run(f"mv {rule} /root/rule")
    until("doctor misses the right", lambda: node.checks(attic)["suspend"]["state"] == "wrong")
    attic.run(f"mv /root/rule {rule}")
    until("doctor finds the right", lambda: node.checks(attic)["suspend"]["state"] == "ok")
    text = node.prompt("Sleep")
    expected = node.ask(desk, text)
    until("attic stays awake for ann", lambda: "ann is using the machine" in desk.run("tandem status"))
    process = node.unit_property(attic, "MainPID")

    def wake(cycle: int, seconds_asleep: int) -> None:
        until("attic is suspended", attic.is_suspended)
        pause(seconds_asleep)
        answer = node.ask(desk, text)
        assert answer.repeats_from_cache(expected), (cycle, answer, expected)
        assert cable.wakes == cycle, (cycle, cable.wakes)
        print(f"     cycle {cycle}: {answer.cached} tokens cached", flush=True)

    attic.run("(sleep 1; systemctl suspend --check-inhibitors=no) &")
    wake(1, WATCHDOG + 5)
    attic.run("loginctl kill-user ann")
    for cycle in range(2, CYCLES + 1):
        wake(cycle, 2)
    attic.run("systemd-inhibit --what idle sleep infinity &")
    assert (node.unit_property(attic, "MainPID"), node.unit_property(attic, "NRestarts")) == (process, "0")
    suspends = int(attic.run("cat /sys/power/suspend_stats/success"))
    by_node = len(node.events(attic, "woken"))
    assert (suspends, by_node) == (CYCLES, CYCLES - 1), (suspends, by_node)
    digest = desk.run(f"sha256sum /share/{MODEL}.gguf")[:64]
    assert digest not in desk.run("ls /var/lib/tandem/models/blobs")  # so attic has answered
    return f"{suspends} suspends, {by_node} of them by the node, each ended by a magic packet; no restart"


def acknowledged(guest: Guest) -> dict[str, list[str]]:
    """The names that changes.py has reported on the console during this boot, by kind."""
    console = guest.file("console").read_text(errors="replace")
    assert "Traceback" not in console, console
    return {kind: re.findall(rf"^ACK {kind} (\S+) END", console, re.MULTILINE) for kind in KINDS}


def check_kept(guest: Guest, rounds: list[dict[str, list[str]]]) -> None:
    keys = {key["name"] for key in node.call(guest, "/admin/keys")["keys"]}
    models = node.models(guest)
    for changes in rounds:
        assert models.issuperset(changes["model"]), (models, changes)
        assert changes["key"][-1] in keys and keys.isdisjoint(changes["deletion"]), (keys, changes)


def power_cuts(desk: Guest, _attic: Guest, _cable: Cable) -> str:
    """Cuts the power during deletions and restores, and then during other changes."""
    node.install_package(desk)
    desk.run(f"tandem service install --listen 0.0.0.0:9494 --model /share/{MODEL}.gguf {QUIET}")
    node.await_ready(desk)
    return f"{deletions.cut_all(desk)}; {cut_changes(desk)}"


def cut_changes(desk: Guest) -> str:
    """Cuts the power while pulls, cache writes and Raft changes run side by side."""
    text = node.prompt("Power")
    expected = node.ask(desk, text)
    identity = node.status(desk)["node"]["id"]
    desk.run("systemctl restart tandem; sync")  # a stop writes the prefix cache to disk
    node.await_ready(desk)
    rounds = []
    for cut in range(1, CYCLES + 1):
        if cut % 2 == 0:
            desk.run(EARLY_WRITEBACK)
        desk.run(f"python3 /share/changes.py {cut} >/dev/ttyS0 2>&1 &")
        until("changes of all kinds", lambda: all(acknowledged(desk).values()))
        pause(random.uniform(0, 2))
        desk.cut_power()
        rounds.append(acknowledged(desk))
        node.power_on(desk)
        assert node.status(desk)["node"]["id"] == identity
        check_kept(desk, rounds)
        answer = node.ask(desk, text)
        assert answer.repeats_from_cache(expected), (cut, answer, expected)
        print(f"     cut {cut}: kept", {kind: len(names) for kind, names in rounds[-1].items()}, flush=True)
    counts = {kind: sum(len(changes[kind]) for changes in rounds) for kind in KINDS}
    blobs = [line.split() for line in desk.run("cd /var/lib/tandem/models/blobs; sha256sum sha256-*").splitlines()]
    assert len(blobs) >= counts["model"] and all(name == f"sha256-{digest}" for digest, name in blobs), blobs
    blocks = node.call(desk, "/admin/kv/verify", {})
    assert blocks["disk_blocks"] > 1 and blocks["damaged"] == 0, blocks  # one is from before the cuts
    return f"{CYCLES} cuts lost no model, key or deletion of {counts}; cache: {blocks}"
