"""Runs in a guest until its power is cut: pulls models, replaces keys and fills the prefix cache.

    changes.py ROUND

It prints a line to its terminal for each change that the node has acknowledged.
"""

import hashlib
import itertools
import json
import os
import sys
import termios
import threading
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

BLOCK_TOKENS = 64


class Registry(BaseHTTPRequestHandler):
    """Serves a different model for each name, which it writes over the last weights."""

    def do_HEAD(self) -> None:
        *_, name, kind, _version = self.path.split("/")
        self.body = Path("/share/story.gguf").read_bytes()[: -len(name)] + name.encode()
        if kind == "manifests":
            digest = f"sha256:{hashlib.sha256(self.body).hexdigest()}"
            layer = {"mediaType": "application/vnd.ollama.image.model", "digest": digest, "size": len(self.body)}
            self.body = json.dumps({"schemaVersion": 2, "layers": [layer]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(self.body)))
        self.end_headers()

    def do_GET(self) -> None:
        self.do_HEAD()
        self.wfile.write(self.body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def post(path: str, **body: object) -> Any:
    key = Path("/var/lib/tandem/api-key").read_text().strip()
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://127.0.0.1:9494{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=400) as response:
        result = json.load(response)
    assert "error" not in result, result
    return result


def report(kind: str, name: str) -> None:
    os.write(1, f"\nACK {kind} {name} END\n".encode())
    termios.tcdrain(1)


def names(kind: str) -> Iterator[str]:
    return (f"{kind}-{sys.argv[1]}-{count}" for count in itertools.count())


def pull() -> None:
    for name in names("model"):
        post("/api/pull", model=f"127.0.0.1:8000/library/{name}", stream=False)
        report("model", name)


def replace_keys() -> None:
    previous = None
    for name in names("key"):
        post("/admin/keys/create", name=name)
        report("key", name)
        if previous:
            post("/admin/keys/delete", key=previous)
            report("deletion", previous)
        previous = name


def prefill() -> None:
    for name in names("prompt"):
        result = post("/v1/completions", model="story", prompt=f"{name} " + "x y " * 32, max_tokens=1)
        assert result["usage"]["prompt_tokens"] > BLOCK_TOKENS, result
        report("prompt", name)


if __name__ == "__main__":
    if "systemd.setenv=ADDRESS=10.77.0." not in Path("/proc/cmdline").read_text():
        raise SystemExit("this script runs only in a guest of `make test-vm`")
    registry = ThreadingHTTPServer(("127.0.0.1", 8000), Registry)
    for work in (pull, replace_keys, prefill):
        threading.Thread(target=work).start()
    registry.serve_forever()
