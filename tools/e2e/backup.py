#!/usr/bin/env python3
"""Runs the commands of docs/backup.md and its guide on real nodes: back up, restore, move, clone, and another disk.

    tools/e2e/backup.py --node bin/node
"""
import argparse
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from localnode import LocalNode, await_peer, offline

ROOT = Path(__file__).resolve().parents[2]
CHAT = {"model": "chat", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--node", required=True, type=os.path.abspath)
args = parser.parse_args()

SECTIONS = [section for page in ("docs/guides/backup.md", "docs/backup.md") for section in re.findall(r"(?ms)^## (.+?)\n(.*?)(?=^## |\Z)", (ROOT / page).read_text())]
# This script starts and asks its nodes by itself.
BLOCKS = {title: code for title, text in SECTIONS if (code := re.findall(r"(?s)```sh\n(?!tandem)(.*?)```", text))}
not_run = set(BLOCKS)


class Machine:
    """A home directory with a node in the default place."""

    def __init__(self, stack: ExitStack, work: Path, name: str) -> None:
        self.home = work / name
        self.disk = self.home / "ssd"
        share = self.home / ".local/share"
        share.mkdir(parents=True)
        self.disk.mkdir()
        self.env = offline() | {"HOME": str(self.home), "XDG_DATA_HOME": str(share)}
        flags = f"--name {name} --model tandem-tiny --self-bench off --threads 1 --kv-ram 32MiB --planner off"
        self.node = stack.enter_context(LocalNode(args.node, share, "tandem", *flags.split(), secret="", env=self.env))
        self.node.name = name

    def follow(self, section: str) -> None:
        not_run.discard(section)
        for code in BLOCKS[section]:
            subprocess.run(["bash", "-euc", code.replace("/mnt/ssd", str(self.disk))], env=self.env, check=True, timeout=120)

    def tandem(self, *words: str) -> str:
        command = [args.node, *words, "--listen", self.node.base]
        return subprocess.check_output(command, env=self.env, cwd=self.home, text=True, timeout=120)

    def receive_backup(self, source: Machine) -> None:
        shutil.copy(source.home / "tandem-backup.tar", self.home)

    def start(self, *flags: str) -> str:
        """Returns the node's id."""
        self.node.start(*flags)
        key = self.node.data / "api-key"
        self.node.key = key.read_text().strip() if key.exists() else ""
        return str(self.node.wait("it has quorum", lambda s: s["cluster"]["quorum"])["node"]["id"])

    def check_serves(self, key: str) -> None:
        """The imported model answers under its alias, to the key that was created."""
        self.node.until("the model answers", lambda: self.node.open("/v1/chat/completions", CHAT, key=key).read())


def need(condition: object, what: str) -> None:
    if not condition:
        raise SystemExit(f"FAIL {what}")
    print("ok  ", what, flush=True)


def set_up(desk: Machine) -> str:
    """Gives a node a model that exists nowhere else, an alias and a key, which it returns."""
    weights = bytearray((ROOT / "node/models/builtin/tandem-tiny.gguf").read_bytes())
    weights[-4] ^= 1
    (desk.home / "notes.gguf").write_bytes(weights)
    desk.tandem("pull", "./notes.gguf")
    (desk.home / "notes.gguf").unlink()
    desk.start()
    desk.tandem("models", "alias", "chat", "notes")
    key = str(desk.node.call("/admin/keys/create", {"name": "tablet"})["key"])
    desk.check_serves(key)
    desk.node.stop()
    return key


def another_disk(m: Machine, key: str) -> None:
    m.follow("Put the models on another disk")
    store = m.disk / "tandem-models"
    m.start("--models-dir", str(store))
    m.check_serves(key)
    m.node.stop()
    need("notes" in m.tandem("models"), "another disk: a command finds the node's --models-dir")
    unmounted = m.disk.rename(m.home / "unmounted")
    m.disk.mkdir()
    m.start("--models-dir", str(store))
    need(str(store) in m.tandem("status") and str(store) in m.node.logged(), "status and log name the missing directory")
    need(not list(m.disk.iterdir()), "nothing is written to the mount point")
    m.disk.rmdir()
    unmounted.rename(m.disk)
    m.check_serves(key)
    need(str(store) not in m.tandem("status"), "the model is served once the disk is mounted")


def main() -> None:
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        desk, attic, mini = (Machine(stack, Path(work), name) for name in ("desk", "attic", "mini"))
        key = set_up(desk)
        original = (desk.node.data / "node-id").read_text().strip()
        desk.follow("Back up")
        need((desk.home / "tandem-backup.tar").stat().st_mode & 0o077 == 0, "the backup is private")

        desk.start()
        desk.tandem("models", "unalias", "chat")
        desk.tandem("rm", "notes")
        desk.node.stop()
        desk.follow("Restore")
        need(desk.start() == original, "restore: the node keeps its id")
        desk.check_serves(key)
        desk.node.stop()

        attic.receive_backup(desk)
        attic.follow("Restore")
        need(attic.start() == original, "move: the node keeps its id at another address")
        attic.check_serves(key)

        mini.receive_backup(desk)
        mini.follow("Restore")
        mini.follow("Clone")
        need(mini.start("--join", attic.node.gossip) != original, "clone: it gets an id of its own")
        await_peer(attic.node, mini.node, "ready")
        mini.check_serves(key)
        # One request before the backup, one after the move, and one to the clone.
        attic.node.until("each request counts once", lambda: attic.node.call("/admin/usage")["total"]["requests"] == 3)
        mini.node.stop()
        attic.node.stop()

        another_disk(attic, key)
    need(not not_run, f"every command of the page was run {sorted(not_run) or ''}")


main()
