#!/usr/bin/env python3
"""`tandem upgrade` from the real release 0.5.0 and back to it, on loopback. It needs root.

    tools/e2e/upgrade_release.py --old build/upgrade/tandem-0.5.0 --node bin/node

Like the system service, both nodes run as another user than the owner of their launchers.
"""
import argparse
import filecmp
import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from localnode import LocalNode, await_peer
from versions import version_of

FLAGS = ["--model", "tandem-tiny", "--ctx", "1024", "--kv-ram", "32MiB", "--kv-disk", "64MiB", "--threads", "1", "--self-bench", "off", "--engine", "embedded"]
CHAT = {"model": "tandem-tiny", "messages": [{"role": "user", "content": "Who are you?"}], "max_tokens": 4}
NOBODY = 65534


def need(condition: object, what: str, seen: object = "") -> None:
    if not condition:
        raise SystemExit(f"FAIL {what}\n{seen}")
    print("ok  ", what, flush=True)


class Service(LocalNode):
    def __init__(self, program: Path, work: Path, name: str, *flags: str) -> None:
        self.launcher, self.config = work / f"{name}-bin/tandem", work / f"{name}.yaml"
        subprocess.run(["install", "-D", program, self.launcher], check=True)
        self.config.write_text("queue: 32\n")
        super().__init__(self.launcher, work, name, *FLAGS, "--config", str(self.config), *flags, env={**os.environ, "HOME": str(work / name)})
        self.command[:0] = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        self.data.mkdir(0o700)
        os.chown(self.data, NOBODY, NOBODY)

    def upgrade(self, program: Path, *words: str) -> str:
        command = [str(program), "upgrade", *words, "--listen", self.base, "--data-dir", str(self.data)]
        said = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600, check=False).stdout
        print(said, flush=True)
        return said

    def runs(self, program: Path) -> bool:
        status = self.wait("it is ready", lambda s: s["node"]["ready"])
        return bool(status["node"]["version"] == version_of(program) and self.call("/v1/chat/completions", CHAT)["choices"])

    def advice(self) -> list[str]:
        return re.findall(r"`sudo (install .*?)`", " ".join(self.status()["cluster"].get("problems") or []))

    def restart(self) -> None:
        self.stop()
        self.start()


def leave_stuck_order(node: Service) -> None:
    """Turns the last order into what 0.5.0 stores after a cancellation during its own turn."""
    node.stop()
    file = node.data / "upgrade/progress.json"
    record = json.loads(file.read_text())
    record["value"]["nodes"][0]["state"] = "upgrading"
    file.write_text(json.dumps(record))
    node.start()


def play(desk: Service, attic: Service, old: Path, new: Path) -> None:
    desk.start()
    key = json.loads(desk.upgrade(old, "--json"))["key"]
    leave_stuck_order(desk)
    need("restart" in desk.upgrade(new), "a stuck order is reported")
    desk.restart()

    desk.config.write_text("keepalive: 2h\n")
    need("keepalive" in desk.upgrade(new) and desk.runs(old), "the restart mends that, and a typing error in --config ends no node")
    desk.config.write_text("keep-alive: 2h\n")

    attic.start()
    await_peer(desk, attic, "ready")
    attic.upgrade(old, "allow", key)
    said = desk.upgrade(new)
    need(desk.runs(new) and attic.runs(new), "both nodes are upgraded")
    need("desk" in attic.upgrade(new, "allow"), "the allowed key has its machine's name")
    need(filecmp.cmp(new, desk.launcher, False) and not desk.advice(), "root's command replaces the local launcher")
    lines = re.findall(r"(?m)^ +sudo (install .*)$", said)
    need(len(lines) == 1 and lines == attic.advice(), "the command and the status print the line for the other one")
    home = attic.config.parent
    subprocess.run(["install", "-D", new, home / f"tandem-{version_of(new)}-linux-x86-64-v3/tandem"], check=True)
    subprocess.run(["sh", "-c", lines[0]], cwd=home, check=True)
    need(filecmp.cmp(new, attic.launcher, False) and not attic.advice(), "that line replaces it from the archive")

    desk.config.write_text("of-a-later-release: on\n")
    need("of-a-later-release" in desk.upgrade(new, "back") and desk.runs(new), "a node outlives a trial that its settings fail")
    desk.config.write_text("")
    desk.upgrade(new, "back")
    need(desk.runs(old) and attic.runs(old) and not desk.call("/admin/cluster/upgrade")["open"], "one command takes both nodes back")
    attic.restart()
    need(attic.runs(old), "also after a restart")
    desk.upgrade(new)
    need(desk.runs(new) and attic.runs(new), "and they can be upgraded again")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for flag in "--old", "--node":
        parser.add_argument(flag, required=True, type=lambda path: Path(path).resolve())
    args = parser.parse_args()
    if os.geteuid() != 0 or not shutil.which("setpriv"):
        parser.error("it needs root and setpriv")
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="tandem-upgrade-") as directory:
        work = Path(directory)
        work.chmod(0o755)
        with Service(args.old, work, "desk") as desk, Service(args.old, work, "attic", "--join", desk.gossip) as attic:
            play(desk, attic, args.old, args.node)


main()
