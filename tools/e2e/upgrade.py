#!/usr/bin/env python3
"""`tandem upgrade` on machines in network namespaces, while clients of each keep sending requests.

    unshare -n -m tools/e2e/upgrade.py --node bin/node

The newer program is a copy with another version. attic may not write to its program, like the system
service. laptop is off during the upgrade, and nas has not allowed it.
"""
import argparse
import filecmp
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
import threading
import urllib.error
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Self

import netns
from cluster import KEY, LIMIT, assemble
from localnode import LocalNode, await_peer
from versions import newer_program, version_of

HOSTS = {"desk": "10.77.0.1", "attic": "10.77.0.2", "mini": "10.77.0.3", "laptop": "10.77.0.4", "nas": "10.77.0.5"}
FLAGS = ["--model", "tandem-tiny", "--ctx", "1024", "--kv-ram", "32MiB", "--kv-disk", "64MiB", "--threads", "1", "--self-bench", "off", "--engine", "embedded"]
CHAT = {"model": "tandem-tiny", "messages": [{"role": "user", "content": "Who are you?"}], "max_tokens": 40, "ignore_eos": True, "stream": True}
NOBODY = 65534


def need(condition: object, what: str, seen: object = "") -> None:
    if not condition:
        raise SystemExit(f"FAIL {what}\n{seen}")
    print("ok  ", what, flush=True)


def offer_broken_build(node: LocalNode, version: str) -> Path:
    """A release file, which nodes prefer to the program itself. It passes the first check, and fails as a node."""
    script = f'#!/bin/sh\n[ "$1" != upgrade ] || exec echo "prepared {version}"\necho "panic: broken on purpose" >&2\nexit 2\n'.encode()
    build = {"x86_64": "x86-64-v3", "aarch64": "arm64"}[os.uname().machine]
    file = node.data / "releases" / f"tandem-{version}-linux-{build}.tar.gz"
    file.parent.mkdir()
    entry = tarfile.TarInfo("tandem-release/tandem")
    entry.size = len(script)
    with tarfile.open(file, "w:gz") as archive:
        archive.addfile(entry, io.BytesIO(script))
    return file


def tandem(program: Path | str, node: LocalNode, *words: str, data: Path | None = None) -> subprocess.CompletedProcess[str]:
    command = [*netns.prefix(node.namespace), str(program), *words, "--listen", node.base, "--api-key", KEY, "--data-dir", str(data or node.data)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600, check=False)


def runs(node: LocalNode) -> str:
    return str(node.until("it responds", node.status)["node"]["version"])


class Load:
    """One client for each node. It never retries, and never moves to another node."""

    def __init__(self, nodes: list[LocalNode]) -> None:
        self.answered = Counter[str]()
        self.lost: list[str] = []
        self.done = threading.Event()
        self.threads = [threading.Thread(target=self.ask, args=(node,)) for node in nodes]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join()

    def ask(self, node: LocalNode) -> None:
        while not self.done.wait(0.15):
            try:
                text = node.fetch("/v1/chat/completions", CHAT)
            except (Exception, SystemExit) as e:  # noqa: BLE001 - any failure is a lost request
                text = repr(e)
            if '"finish_reason":"length"' in text and text.endswith("[DONE]\n\n"):
                self.answered[node.name] += 1
            else:
                self.lost.append(f"{node.name}: {text[-300:]}")


def refuse_api_key(new: Path, desk: LocalNode, work: Path) -> None:
    try:
        status = desk.open("/admin/cluster/upgrade", {}).status
    except urllib.error.HTTPError as e:
        status = e.code
    result = tandem(new, desk, "upgrade", data=work / "elsewhere")
    need(status == 403 and result.returncode == 1 and "API key is not enough" in result.stdout, "an admin key alone starts no upgrade", result.stdout)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", required=True, type=lambda path: Path(path).resolve())
    old = parser.parse_args().node
    netns.switch(HOSTS)
    with tempfile.TemporaryDirectory(prefix="tandem-upgrade-") as directory, ExitStack() as stack:
        work = Path(directory)
        new = work / "new"
        new.write_bytes(newer_program(old))
        new.chmod(0o755)
        before, after = version_of(old), version_of(new)
        nodes: list[LocalNode] = []
        for name, host in HOSTS.items():
            program = shutil.copy(old, work / f"{name}.program")
            join = ["--join", nodes[0].gossip] if nodes else []
            nodes.append(stack.enter_context(LocalNode(program, work, name, *FLAGS, *join, host=host, namespace=name, key=KEY)))
            nodes[-1].timeout = LIMIT
        desk, attic, mini, laptop, nas = nodes
        os.chown(attic.command[0], NOBODY, NOBODY)
        assemble(nodes)
        pids = [node.pid for node in nodes[:3]]
        refuse_api_key(new, desk, work)

        broken = offer_broken_build(desk, after)
        with Load([desk, attic, mini]) as load:
            result = tandem(new, desk, "upgrade")
            print(result.stdout)
            need(result.returncode == 1 and "broken on purpose" in " ".join(result.stdout.split()), "a broken program ends the upgrade")
            need([runs(node) for node in nodes] == [before] * 5 and filecmp.cmp(old, desk.command[0], False), "all nodes run the old program")
            broken.unlink()

            key = json.loads(tandem(new, desk, "upgrade", "status", "--json").stdout)["key"]
            for node in attic, mini, laptop:
                tandem(old, node, "upgrade", "allow", key).check_returncode()
            laptop.stop()
            await_peer(desk, laptop, "left")
            result = tandem(new, desk, "upgrade")
            print(result.stdout)
        need(result.returncode == 0 and [runs(node) for node in (desk, attic, mini, nas)] == [after] * 3 + [before], "one command upgrades three nodes")
        need(len(re.findall(r"(?m)^\w+ +upgraded from", result.stdout)) == 3, "and says so")
        need(not load.lost and len(load.answered) == 3, f"no request is lost: {dict(load.answered)}", "\n".join(load.lost))
        need([node.process and node.process.poll() is None and node.pid for node in nodes[:3]] == pids, "each keeps its process id")
        need(filecmp.cmp(new, mini.command[0], False) and filecmp.cmp(old, attic.command[0], False), "a program is replaced only by its owner")

        laptop.launch()
        laptop.wait("it has followed", lambda s: s["node"]["version"] == after, LIMIT)
        need(runs(nas) == before, "a node that was away follows, and one that has not allowed it does not")
        line = re.findall(r"(?m)^\s+tandem (upgrade allow \w+)$", result.stdout)[0]
        tandem(old, nas, *line.split()).check_returncode()
        nas.wait("it has followed", lambda s: s["node"]["version"] == after, LIMIT)
        desk.until("the upgrade has ended", lambda: not desk.call("/admin/cluster/upgrade")["open"])
        copies = [file.parent.parent.name for file in work.glob("*/upgrade/tandem-*")]
        need(copies == ["attic"], "the printed line upgrades the last node, and only the program in use remains", copies)

        attic.stop()
        os.utime(attic.command[0], (0, 0))
        attic.start()
        need(runs(attic) == after, "a restart runs the program in the data directory, whatever the launcher's timestamp")
        attic.stop()
        with Path(attic.command[0]).open("ab") as launcher:
            launcher.write(b"another build")
        attic.start()
        warned = any(after in problem and "installed.json" in problem for problem in attic.status()["cluster"]["problems"])
        need(runs(attic) == before and warned, "an older program that the owner installs runs with a warning")


main()
