"""The harness of all Python tests and benchmarks: a node process on loopback or in a network namespace."""

import json
import os
import random
import re
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPResponse
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM
from typing import Any, Self

import netns

HANG_SECONDS = 180  # for a wait that takes seconds, so that an overloaded machine does not reach it
START_SECONDS = 600
REQUEST_SECONDS = 3600
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
reserved: list[socket.socket] = []


def free_port() -> int:
    """The first of three free ports, which other scripts do not take while this one runs."""
    for first in random.sample(range(10000, 20000, 4), 200):  # below the web UI's tests and outgoing connections
        with suppress(OSError):
            reserved.append(socket.socket(socket.AF_UNIX))
            reserved[-1].bind(f"\0tandem-test-port-{first}")
            for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                for port in range(first, first + 3):
                    with socket.socket(type=kind) as s:
                        s.bind(("127.0.0.1", port))
            return first
    raise SystemExit("no free ports between 10000 and 20000")


def offline() -> dict[str, str]:
    """An environment in which a download from a real registry meets a closed port."""
    return {**os.environ, "HTTPS_PROXY": f"http://127.0.0.1:{free_port()}", "NO_PROXY": "", "no_proxy": ""}


class LocalServer:
    """A process that serves HTTP. As a context manager it is killed at the end."""

    def __init__(self, work: str | Path, name: str, host: str = "127.0.0.1", namespace: str = "", key: str = "",
                 env: dict[str, str] | None = None) -> None:
        self.name, self.host, self.port = name, host, free_port()
        self.namespace, self.key, self.env = namespace, key, env
        self.log, self.banner = Path(work, name + ".log"), Path(work, name + ".out")
        self.timeout: float = REQUEST_SECONDS
        self.command: list[str] = []
        self.cwd: Path | None = None
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def base(self) -> str:
        return f"http://{self.host}:{self.port}"

    @property
    def pid(self) -> int:
        assert self.process, f"{self.name} is not running"
        return self.process.pid

    def launch(self, *flags: str) -> None:
        """Starts the process without waiting for it."""
        with self.log.open("ab") as log, self.banner.open("wb") as banner:
            self.process = subprocess.Popen([*netns.prefix(self.namespace), *self.command, *flags],
                                            stdin=subprocess.DEVNULL, stdout=banner, stderr=log, env=self.env, cwd=self.cwd)

    def signal(self, number: int) -> None:
        os.kill(self.pid, number)

    def stop(self, how: int = SIGTERM) -> int | None:
        """Ends the process, even a frozen one, and returns its exit status."""
        if not self.process:
            return None
        self.process.send_signal(how)
        self.process.send_signal(SIGCONT)
        try:
            return self.process.wait(HANG_SECONDS)
        finally:
            self.process.kill()
            self.process = None

    def kill(self) -> None:
        self.stop(SIGKILL)

    def open(self, path: str, body: object = None, *, method: str | None = None, key: str | None = None,
             timeout: float | None = None) -> HTTPResponse:
        """Sends bytes or JSON from the server's own namespace. An error status raises HTTPError."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        request = urllib.request.Request(self.base + path, data, {"Content-Type": "application/json"}, method=method)
        if key := self.key if key is None else key:
            request.add_header("Authorization", f"Bearer {key}")
        with netns.inside(self.namespace):
            response: HTTPResponse = HTTP.open(request, timeout=timeout or self.timeout)
        return response

    def read(self, path: str, body: object = None) -> bytes:
        """An error status raises SystemExit with the response's text."""
        try:
            with self.open(path, body) as response:
                return response.read()
        except urllib.error.HTTPError as e:
            raise SystemExit(f"{self.name} {path}: {e.code} {e.read().decode(errors='replace')}") from e

    def fetch(self, path: str, body: object = None) -> str:
        return self.read(path, body).decode()

    def call(self, path: str, body: object = None) -> Any:
        return json.loads(self.read(path, body) or "null")

    def status_of(self, path: str, key: str | None = None) -> int:
        try:
            with self.open(path, key=key, timeout=HANG_SECONDS) as response:
                return response.status
        except urllib.error.HTTPError as e:
            return e.code

    def until(self, what: str, condition: Callable[[], Any], seconds: float = HANG_SECONDS, interval: float = 0.1) -> Any:
        """Returns the condition's first true value. A connection error counts as false."""
        deadline = time.monotonic() + seconds
        while (running := self.process and self.process.poll() is None) and time.monotonic() < deadline:
            with suppress(OSError):
                if value := condition():
                    return value
            time.sleep(interval)
        why = f"waited {seconds} s" if running else "ended while waiting"
        raise SystemExit(f"{self.name} {why} until {what}\n{self.logged()[-3000:]}\n{self.state()}")

    def state(self) -> str:
        """What the server says of itself, for an error message."""
        return ""

    def logged(self) -> str:
        return self.log.read_text(errors="replace")

    def rss_mib(self, field: str = "VmRSS") -> int:
        return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())[0]) // 1024

    def peak_rss_mib(self) -> int:
        return self.rss_mib("VmHWM")


class LocalNode(LocalServer):
    """Nodes in one work directory share a secret.

    A later flag overrides an earlier one, so `command` may be extended between starts.
    """

    def __init__(self, program: str | Path, work: str | Path, name: str, *flags: str, host: str = "127.0.0.1",
                 namespace: str = "", key: str = "", secret: str | None = None,
                 env: dict[str, str] | None = None) -> None:
        super().__init__(work, name, host, namespace, key, env)
        self.secret = f"secret of {work}" if secret is None else secret
        self.data = Path(work, name)
        self.start_timeout: float = START_SECONDS
        self.command = [str(program), "serve", "--name", name, "--data-dir", str(self.data), *self.addresses(host)]
        self.command += ["--secret", self.secret] if self.secret else []
        self.command += ["--api-key", f"owner={key}"] if key else []
        self.command += flags

    def state(self) -> str:
        with suppress(OSError):
            return json.dumps({k: v for k, v in self.status().items() if k in ("node", "cluster")})
        return ""

    def addresses(self, host: str) -> list[str]:
        return [f"--{flag}={host}:{self.port + i}" for i, flag in enumerate(("listen", "gossip", "peer"))]

    @property
    def gossip(self) -> str:
        return f"{self.host}:{self.port + 1}"

    def start(self, *flags: str) -> None:
        """Returns as soon as the node prints that it is ready."""
        self.launch(*flags)
        self.until("it is ready", lambda: re.search(rb"(?m)^\s*ready", self.banner.read_bytes()), self.start_timeout, 0.01)

    def throttle(self, seconds: float) -> None:
        """Leaves the node 5% of its CPU time, in pauses too short to miss a ping."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.signal(SIGSTOP)
            time.sleep(0.095)
            self.signal(SIGCONT)
            time.sleep(0.005)

    def status(self) -> Any:
        with self.open("/admin/status", timeout=HANG_SECONDS) as response:
            return json.load(response)

    def wait(self, what: str, holds: Callable[[Any], object], seconds: float = HANG_SECONDS) -> Any:
        """Returns the first status for which a condition holds."""
        return self.until(what, lambda: holds(status := self.status()) and status, seconds)

    def metric(self, name: str) -> int:
        """The sum over all labels."""
        return int(sum(map(float, re.findall(rf"(?m)^{name}(?:\{{.*\}})? (\S+)$", self.fetch("/metrics")))))

    def computed(self) -> int:
        """Prompt tokens that this process has prefilled."""
        return self.metric("tandem_prompt_tokens_computed_total")


def await_peer(node: LocalNode, peer: LocalNode, state: str) -> None:
    node.wait(f"{peer.name} is {state}",
              lambda s: any(m["name"] == peer.name and m["state"] == state for m in s["cluster"]["members"]))
