"""The home network of docs/guides, on which readme.py runs those pages' commands unchanged."""

import hashlib
import http.client
import io
import json
import re
import shutil
import subprocess
import tarfile
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import netns
from versions import newer_program

PAGES = ("install", "ollama", "models", "apps", "add-a-machine", "large-model", "upgrade", "backup", "slow", "bugs")
HOSTS = {"desk": "192.168.1.10", "attic": "192.168.1.11", "laptop": "192.168.1.20"}
WEIGHTS = Path(__file__).resolve().parents[2] / "node/models/builtin/tandem-tiny.gguf"


class Hub(BaseHTTPRequestHandler):
    """Stands in for Hugging Face: every GGUF repository holds the built-in model."""

    def do_GET(self) -> None:
        if "-GGUF/" not in self.path:
            self.send_error(404)
            return
        body = WEIGHTS.read_bytes().replace(b"tandem-tiny", b"mock-weight", 1)  # another digest, so that attic must copy it
        if self.path.startswith("/api/"):
            body = json.dumps({"siblings": [{"rfilename": "model-Q4_K_M.gguf", "size": len(body)}]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with suppress(ConnectionError):  # a check of the header stops reading
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def write_archive(home: Path, version: str, program: bytes) -> None:
    name = f"tandem-{version}-linux-x86-64-v3"
    entry = tarfile.TarInfo(f"{name}/tandem")
    entry.size = len(program)
    entry.mode = 0o755
    with tarfile.open(home / f"{name}.tar.gz", "w:gz", compresslevel=0) as archive:
        archive.addfile(entry, io.BytesIO(program))


def write_ollama_store(store: Path) -> None:
    """It has the built-in model as qwen3:4b."""
    def blob(kind: str, data: bytes) -> dict[str, object]:
        digest = hashlib.sha256(data).hexdigest()
        (store / "blobs" / f"sha256-{digest}").write_bytes(data)
        return {"mediaType": f"application/vnd.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    manifest = store / "manifests/registry.ollama.ai/library/qwen3/4b"
    for directory in manifest.parent, store / "blobs":
        directory.mkdir(parents=True)
    config = blob("docker.container.image.v1+json", b'{"model_format": "gguf", "model_family": "llama"}')
    weights = blob("ollama.image.model", WEIGHTS.read_bytes().replace(b"tandem-tiny", b"from-ollama", 1))
    manifest.write_text(json.dumps({"schemaVersion": 2, "config": config, "layers": [weights]}))


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def on_machine(name: str, command: list[str]) -> list[str]:
    """Gives a command the machine's network and its own /usr/local/bin."""
    return [*netns.prefix(name), "sh", "-c", 'mount --bind "$HOME/.usr-local-bin" /usr/local/bin && exec "$@"', "sh", *command]


def create_home(work: Path, program: Path) -> dict[str, dict[str, str]]:
    """Creates a network namespace for each machine, and returns their environments. desk has two release archives, and attic the program."""
    netns.switch(HOSTS)
    subprocess.run(["mount", "-t", "tmpfs", "none", "/mnt"], check=True)
    Path("/mnt/ssd").mkdir()
    for name in HOSTS:
        programs = work / name / ".usr-local-bin"
        programs.mkdir(parents=True)
        (programs / "sudo").write_text('#!/bin/sh\nexec "$@"\n')  # the test is root already
        (programs / "sudo").chmod(0o755)
    shutil.copy(program, work / "attic/.usr-local-bin/tandem")
    write_archive(work / "desk", "VERSION", program.read_bytes())
    write_archive(work / "desk", "NEW", newer_program(program))
    with netns.inside("desk"):
        hub = ThreadingHTTPServer(("127.0.0.1", 0), Hub)
    threading.Thread(target=hub.serve_forever, daemon=True).start()
    # The settings keep the nodes light beside other tests, and routing independent of benchmarks.
    common = {"PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", "TERM": "xterm", "HF_ENDPOINT": f"http://127.0.0.1:{hub.server_port}",
              "NODE_THREADS": "1", "NODE_KV_RAM": "64MiB", "NODE_SELF_BENCH": "off", "NODE_ENGINE": "embedded"}
    return {name: {**common, "NODE_NAME": name, "HOME": str(work / name)} for name in HOSTS}


def access_faults(key: str, machines: dict[str, dict[str, str]]) -> list[str]:
    """What the printed key for clients, or no key, yields on the two nodes beyond the use of models."""
    def status(name: str, method: str, path: str, body: object, key: str) -> int:
        with netns.inside(name):
            connection = http.client.HTTPConnection("127.0.0.1", 9494, timeout=60)
            connection.request(method, path, json.dumps(body) if body else None, {"Authorization": f"Bearer {key}"} if key else {})
        with closing(connection):
            return connection.getresponse().status

    data = {name: Path(machines[name]["HOME"], ".local/share/tandem") for name in ("desk", "attic")}
    powers: list[tuple[str, str, object]] = [
        ("POST", "/admin/cluster/join", {"secret": True}), ("POST", "/admin/cluster/invite", {"seconds": 1}), ("POST", "/admin/keys/create", {"name": "mine"}),
        ("GET", "/admin/kv/export", None), *(("GET", f"/admin/nodes/{(d / 'node-id').read_text().strip()}/admin/kv/export", None) for d in data.values())]
    faults = []
    for name, directory in data.items():
        owner = (directory / "api-key").read_text()
        checks = [(*power, who, wanted) for power in powers for who, wanted in ((key, 403), ("", 401))]
        checks += [("GET", "/v1/models", None, key, 200), *((*power, owner, 200) for power in powers if "keys" not in power[1])]
        for method, path, body, who, wanted in checks:
            if (got := status(name, method, path, body, who)) != wanted:
                faults.append(f"{name}: {method} {path} with {who[:17] or 'no key'}: {got}, want {wanted}")
    return faults


def missing_line(expected: str, output: str, pasted: dict[str, str]) -> str:
    """Returns the first expected line that the output lacks, in order; "" if it has all.

    Spacing does not count, … is any text, and NNN a number from 100. <name> is text that is stored in pasted.
    """
    lines = (" ".join(line.split()) for line in output.splitlines())
    for want in filter(str.strip, expected.splitlines()):
        if want.strip() == "…":
            continue
        pattern = re.sub(r"<(\w+)>", r"(?P<\1>.+?)", re.escape(" ".join(want.split())))
        pattern = pattern.replace("…", ".*").replace("NNN", r"[\d,]{3,}")
        found = next((m for line in lines if (m := re.fullmatch(pattern, line))), None)
        if not found:
            return want
        pasted.update(found.groupdict())
    return ""
