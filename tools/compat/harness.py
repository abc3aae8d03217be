"""Starts nodes on loopback for the compatibility checks, and calls them."""

import contextlib
import json
import os
import random
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
MODEL = "tandem-tiny"
KEY = "compat-test-owner-key"
GUEST_KEY = "compat-test-guest-key"
TIMEOUT = 90  # seconds, for any request or wait


def expect(what: str, got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"{what}: got {got!r}, want {want!r}")


def free_ports() -> int:
    """Returns the first of three free ports, below the range of outgoing connections."""
    for first in random.sample(range(20000, 32000), 100):
        with contextlib.suppress(OSError):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                for port in range(first, first + 3):
                    with socket.socket(type=kind) as s:
                        s.bind(("127.0.0.1", port))
            return first
    raise OSError("no free ports between 20000 and 32000")


class Node:
    """One node's data directory and ports, which any binary can be started on."""

    def __init__(self, work: Path, name: str, *flags: str) -> None:
        self.name, self.flags, self.port = name, flags, free_ports()
        self.data, self.log = work / name, work / f"{name}.log"
        self.gossip = f"127.0.0.1:{self.port + 1}"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, binary: Path) -> None:
        command = [str(binary.resolve()), "serve", "--name", self.name, "--data-dir", str(self.data), *self.flags]
        command += ["--listen", f"127.0.0.1:{self.port}", "--gossip", self.gossip]
        command += ["--peer", f"127.0.0.1:{self.port + 2}", "--model", MODEL, "--threads", "1", "--self-bench", "off"]
        command += ["--kv-ram", "64MiB", "--kv-disk", "1GiB"]
        command += ["--api-key", f"owner={KEY}", "--api-key", f"guest={GUEST_KEY}"]
        # The user's own settings and model caches stay out.
        env = {"PATH": os.environ["PATH"], "HOME": str(self.data.parent)}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=env)
        self.wait("readiness", lambda: self.status_of("/readyz") == 200)

    def stop(self) -> None:
        """Shuts the node down as a service manager does."""
        assert self.process
        self.process.terminate()
        expect(f"exit status of {self.name}", self.process.wait(TIMEOUT), 0)

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def open(self, path: str, body: object = None, *, key: str = KEY, method: str | None = None) -> HTTPResponse:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {key}"}
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", data, headers, method=method)
        try:
            response: HTTPResponse = urllib.request.urlopen(request, timeout=TIMEOUT)
        except urllib.error.HTTPError as e:
            e.msg += f": {self.name} {path}: {e.read().decode(errors='replace')}"
            raise
        return response

    def read(self, path: str, body: object = None) -> bytes:
        with self.open(path, body) as response:
            return response.read()

    def call(self, path: str, body: object = None) -> Any:
        return json.loads(self.read(path, body) or "null")

    def status_of(self, path: str, key: str = KEY) -> int:
        try:
            with self.open(path, key=key) as response:
                return response.status
        except urllib.error.HTTPError as e:
            return e.code

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline and self.process and self.process.poll() is None:
            with contextlib.suppress(OSError):
                if condition():
                    return
            time.sleep(0.1)
        raise AssertionError(f"{self.name}: gave up waiting for {what}; its log ends:\n{self.log.read_text()[-3000:]}")
