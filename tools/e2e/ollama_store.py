#!/usr/bin/env python3
"""Runs every command of tandem against an Ollama store, which must stay the same: contents, names, modes and times.

    tools/e2e/ollama_store.py --node bin/node [--ollama PATH] [--only LAYOUTS]

With --ollama, the real program makes the store, and uses it afterwards. Without, this script writes the
same layout, and interrupts the benchmark. Each command runs without a node, and with one where one starts.

It needs root. It enters network and mount namespaces of its own, in which the host's files are read-only.
"""
import argparse
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.error
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import checks
import netns
from localnode import LocalNode, free_port

BUILTIN = next((Path(__file__).resolve().parents[2] / "node/models/builtin").glob("*.gguf"))
AGE_SECONDS = 40 * 86400  # older than anything that a cleaner spares
WORK = Path("/run/work")  # it ends with the mount namespace
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000

# A command that is not listed runs without arguments, and fails the test if it needs some.
ARGUMENTS = {
    "bench": ["--rounds 1 --model theirs"],
    "calc": ["", "theirs"],
    "cluster recover": ["--yes"],
    "cluster remove": ["nobody"],
    "cluster set": ["default-model theirs"],
    "config set": ["keep-alive 1h"],
    "config unset": ["keep-alive"],
    "doctor": ["", "--gpu theirs"],
    "drain": ["", "--undo"],
    "engine install": ["--backend cpu --mirror http://127.0.0.1:1"],
    "join": ["127.0.0.1:1 " + "a" * 26],
    "keys create": ["guest"],
    "keys delete": ["guest"],
    "keys revoke": ["guest"],
    "keys unrevoke": ["guest"],
    "kv evict": ["--all"],
    "kv export": ["blocks.kv"],
    "kv import": ["blocks.kv"],
    "kv pin": ["0" * 16],
    "kv unpin": ["0" * 16],
    "launch": ["claude --print"],
    "models alias": ["", "chat theirs"],
    "models pin": ["theirs"],
    "models restore": ["theirs"],
    "models template": ["theirs chat_template.jinja fixed"],
    "models unalias": ["chat"],
    "models unpin": ["theirs"],
    "pull": ["./new.gguf", "theirs", "--all ./new.gguf"],
    "rm": ["theirs", "theirs:latest", "--all theirs:latest", "mine", "tandem-tiny"],
    "run": ["theirs Hello"],
    "service install": ["--user"],
    "service status": ["--user"],
    "service uninstall": ["--user", "--user --purge"],
    "show": ["theirs"],
    "sim": ["--limit 20"],
    "stop": ["theirs"],
    "verify-kv": ["--tokens 128"],
}
ENDLESS = {"", "demo", "serve", "top"}  # they are interrupted

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--node", required=True, type=os.path.abspath)
parser.add_argument("--ollama", type=os.path.abspath)
parser.add_argument("--only", help="layouts to run, or with ^ to omit")
args = parser.parse_args()


def isolate() -> None:
    """Leaves only loopback, a writable work directory, and no way to the host's service manager."""
    if netns.LIBC.unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise SystemExit("cannot enter namespaces of its own; run it as root")
    for words in "--make-rprivate /", "-t tmpfs none /run", "-o remount,bind,ro /":
        subprocess.run(["mount", *words.split()], check=True)
    netns.create()


def commands(*words: str) -> Iterator[str]:
    """Walks the program's help pages."""
    text = subprocess.check_output([args.node, *words, "--help"], text=True, timeout=60)
    yield " ".join(words)
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for word in re.findall(r"(?m)^  (\S+)", listing):
        yield from commands(*words, word)


def weights(variant: int) -> bytes:
    """A working model with a digest of its own."""
    data = bytearray(BUILTIN.read_bytes())
    data[-4] ^= variant
    return bytes(data)


def describe(root: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    for path in [root, *root.rglob("*")] if root.exists() else []:
        s = path.lstat()
        content = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        found[str(path.relative_to(root))] = (s.st_mode, s.st_uid, s.st_gid, s.st_mtime_ns, s.st_ctime_ns, content)
    return found


class Machine:
    """A home directory, in which tandem's default data directory is `data`."""

    def __init__(self, name: str) -> None:
        self.home = WORK / name
        self.data = self.home / "tandem"
        self.flags: list[str] = []
        for directory in "tmp", "bin":
            (self.home / directory).mkdir(parents=True)
        (self.home / "bin/systemctl").write_text("#!/bin/sh\n")
        (self.home / "bin/systemctl").chmod(0o755)
        (self.home / "new.gguf").write_bytes(weights(2))
        self.env = {"HOME": str(self.home), "XDG_DATA_HOME": str(self.home), "TMPDIR": str(self.home / "tmp"),
                    "PATH": f"{self.home}/bin:{os.environ['PATH']}", "NODE_THREADS": "1", "NODE_SELF_BENCH": "off",
                    "NODE_KV_RAM": "32MiB", "NODE_KV_DISK": "64MiB"}
        self.node = LocalNode(args.node, self.home, "tandem", secret="", env=self.env)

    @contextmanager
    def ollama(self, store: Path) -> Iterator[Callable[[str], str]]:
        env = self.env | {"OLLAMA_MODELS": str(store), "OLLAMA_HOST": f"127.0.0.1:{free_port()}",
                          "OLLAMA_NO_CLOUD": "1", "OLLAMA_NOPRUNE": "1"}

        def client(words: str) -> str:
            return subprocess.run([args.ollama, *words.split()], cwd=self.home, env=env, check=True, text=True,
                                  capture_output=True, stdin=subprocess.DEVNULL, timeout=180).stdout

        with (self.home / "ollama.log").open("ab") as log:
            server = subprocess.Popen([args.ollama, "serve"], env=env, stdout=log, stderr=log)
        try:
            for _ in range(600):
                with suppress(subprocess.CalledProcessError):
                    client("list")
                    break
                time.sleep(0.2)
            yield client
        finally:
            server.terminate()
            server.wait(60)

    def make_store(self, store: Path) -> Path:
        """Adds Ollama's model `theirs` to a directory, and ages all files."""
        if args.ollama:
            (self.home / "theirs.gguf").write_bytes(weights(1))
            (self.home / "Modelfile").write_text("FROM ./theirs.gguf\nSYSTEM Be brief.\nPARAMETER num_predict 4\n")
            with self.ollama(store) as client:
                client("create theirs")
        else:
            write_store(store)
        for path in [*store.rglob("*"), store]:
            os.utime(path, (time.time() - AGE_SECONDS,) * 2)
        return store

    def run(self, command: str, arguments: str, interrupt_after: float = 3) -> tuple[int, str]:
        # Without --data-dir, --purge acts on the default directory. With it, root's engines stay off the system.
        own = [] if command.startswith("service") else ["--data-dir", str(self.data)]
        line = [args.node, *command.split(), *arguments.split(), *own, *self.flags]
        if command != "demo":  # it chooses its own addresses
            line += self.node.addresses("127.0.0.1")
        interrupted = command in ENDLESS or command == "bench" and not args.ollama
        with subprocess.Popen(line, cwd=self.home, env=self.env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, errors="replace") as process:
            try:
                output = process.communicate(timeout=interrupt_after if interrupted else 600)[0]
            except subprocess.TimeoutExpired:
                process.send_signal(signal.SIGINT if interrupted else signal.SIGKILL)
                output = process.communicate(timeout=120)[0]
                assert interrupted, f"tandem {command} {arguments} did not end:\n{output}"
        if process.returncode == -signal.SIGINT and interrupt_after < 60:  # it had no signal handler yet
            return self.run(command, arguments, 3 * interrupt_after)
        return process.returncode, output


def write_store(store: Path) -> None:
    def layer(media: str, content: bytes) -> dict[str, object]:
        digest = hashlib.sha256(content).hexdigest()
        (store / f"blobs/sha256-{digest}").write_bytes(content)
        return {"mediaType": "application/vnd." + media, "digest": "sha256:" + digest, "size": len(content)}

    manifest = store / "manifests/registry.ollama.ai/library/theirs/latest"
    manifest.parent.mkdir(parents=True)
    (store / "blobs").mkdir(exist_ok=True)
    manifest.write_text(json.dumps({
        "schemaVersion": 2, "config": layer("docker.container.image.v1+json", b'{"model_format":"gguf"}'),
        "layers": [layer("ollama.image.model", weights(1)), layer("ollama.image.params", b'{"num_predict":4}')]}))


def change_through_api(node: LocalNode) -> None:
    key = node.data / "api-key"
    node.key = key.read_text().strip() if key.exists() else ""
    blob = b"small enough to be sent before it is refused"
    for method, path, body in [("POST", "/api/copy", {"source": "theirs", "destination": "copy"}),
                               ("POST", "/api/create", {"model": "made", "from": "theirs", "stream": False}),
                               ("POST", "/api/blobs/sha256:" + hashlib.sha256(blob).hexdigest(), blob),
                               ("DELETE", "/api/delete", {"model": "theirs"})]:
        try:
            node.open(path, body, method=method).close()
        except urllib.error.HTTPError as e:
            text = e.read().decode()
            assert "Ollama" in text, f"{path}: {e.code} {text}"
        else:
            raise AssertionError(f"{method} {path} succeeded")


def examine(m: Machine, store: Path, *, starts: bool) -> str:
    """starts says whether a node reads the store in place; otherwise it must refuse the directory."""
    before = describe(store)
    count = 0

    def unchanged(after: str) -> None:
        now = describe(store)
        changed = sorted(name for name in before | now if before.get(name) != now.get(name))
        assert not changed, f"{after} changed {changed}"

    def run_all() -> None:
        nonlocal count
        for command in COMMANDS:
            for arguments in ARGUMENTS.get(command, [""]):
                if "--purge" in arguments:
                    m.run("service install", "--user")  # it purges only a service that has settings
                status, output = m.run(command, arguments)
                what = f"tandem {command} {arguments}"
                count += 1
                unchanged(what)
                assert status in (0, 1), f"{what}: status {status}; does it need ARGUMENTS?\n{output}"
                if command == "run" and starts:
                    assert status == 0, f"{what} does not read the store in place:\n{output}"
                if command == "run" and not starts or arguments == "./new.gguf":
                    assert status == 1 and "Ollama" in output, f"{what} is not refused by name:\n{output}"

    run_all()
    if starts:
        with m.node:
            m.node.start(*m.flags)
            assert any("Ollama" in p for p in m.node.status()["cluster"]["problems"]), "the status names no problem"
            change_through_api(m.node)
            run_all()
            assert m.node.stop() == 0
        unchanged("the node")
    if args.ollama:
        with m.ollama(store) as client:
            client("run theirs Hello")
    return f"{len(before)} entries are the same after {count} runs of {len(COMMANDS)} commands"


def as_data_dir() -> str:
    m = Machine("as_data_dir")
    return examine(m, m.make_store(m.data), starts=False)


def as_models() -> str:
    m = Machine("as_models")
    m.data.mkdir()
    m.data.chmod(0o755)
    note = examine(m, m.make_store(m.data / "models"), starts=True)
    assert m.data.stat().st_mode & 0o777 == 0o755, "Ollama's user lost access to the directory above its store"
    return note


def linked_models() -> str:
    m = Machine("linked_models")
    store = m.make_store(m.home / "store")
    m.data.mkdir()
    (m.data / "models").symlink_to(store)
    return examine(m, store, starts=True)


def linked_data_dir() -> str:
    m = Machine("linked_data_dir")
    store = m.make_store(m.home / "store")
    m.data.symlink_to(store)
    return examine(m, store, starts=False)


def linked_blobs() -> str:
    m = Machine("linked_blobs")
    store = m.make_store(m.home / "store")
    (m.data / "models").mkdir(parents=True)
    (m.data / "models/blobs").symlink_to(store / "blobs")
    return examine(m, store, starts=True)


def as_models_dir() -> str:
    m = Machine("as_models_dir")
    store = m.make_store(m.home / "store")
    m.flags = ["--models-dir", str(store)]
    return examine(m, store, starts=True)


def ollama_moves_in() -> str:
    """tandem's model has the same weights as Ollama's, so deleting it would take them from both."""
    m = Machine("ollama_moves_in")
    (m.home / "mine.gguf").write_bytes(weights(1))
    assert m.run("pull", "./mine.gguf")[0] == 0
    note = examine(m, m.make_store(m.data / "models"), starts=True)
    status, output = m.run("calc", "mine")
    assert status == 0, f"tandem's own model no longer opens:\n{output}"
    return note


isolate()
COMMANDS = list(commands())
assert set(ARGUMENTS) <= set(COMMANDS), f"no such commands: {set(ARGUMENTS) - set(COMMANDS)}"
checks.checks += [as_data_dir, as_models, linked_models, linked_data_dir, linked_blobs, as_models_dir, ollama_moves_in]
sys.exit(checks.run(args.only))
