"""A node process on loopback with default settings, for scripts that restart it."""

import json
import re
import subprocess
import threading
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from churn import free_port

START_SECONDS = 600
REQUEST_SECONDS = 3600


class LocalNode:
    def __init__(self, program: str, work: str, name: str, *flags: str) -> None:
        port: int = free_port()
        self.name = name
        self.base = f"http://127.0.0.1:{port}"
        self.gossip = f"127.0.0.1:{port + 1}"
        self.command = [
            program, "serve", "--name", name, "--data-dir", f"{work}/{name}", "--secret", f"secret of {work}",
            "--listen", f"127.0.0.1:{port}", "--gossip", self.gossip, "--peer", f"127.0.0.1:{port + 2}", *flags,
        ]
        self.log = Path(work, name + ".log")
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *flags: str) -> None:
        """Returns as soon as the node prints that it is ready."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.command, *flags], stdout=subprocess.PIPE, stderr=log)
        timeout = threading.Timer(START_SECONDS, self.process.kill)
        timeout.start()
        ready = any(line.lstrip().startswith(b"ready") for line in self.process.stdout or ())
        timeout.cancel()
        if not ready:
            raise SystemExit(f"{self.name} did not start:\n{self.log.read_text()[-3000:]}")

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.communicate(timeout=120)
            self.process = None

    def call(self, path: str, body: object = None) -> Any:
        return json.loads(self.fetch(path, body))

    def fetch(self, path: str, body: object = None) -> str:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.base + path, data, {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=REQUEST_SECONDS) as response:
                return str(response.read().decode())
        except urllib.error.HTTPError as e:
            raise SystemExit(f"{self.name} {path}: {e.code} {e.read().decode()}") from e

    def computed(self) -> int:
        """Prompt tokens that this process has prefilled."""
        values = re.findall(r"(?m)^tandem_prompt_tokens_computed_total\S* (\S+)$", self.fetch("/metrics"))
        return int(sum(map(float, values)))

    def peak_rss_mib(self) -> int:
        assert self.process
        return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) // 1024
