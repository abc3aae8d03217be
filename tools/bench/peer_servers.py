"""tandem, llama-server, ik_llama.cpp and Ollama on loopback and on the CPU, behind one interface."""

import json
import os
import re
import sys
import tempfile
import time
import urllib.error
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from peer_setup import ROOT, Setup, run

sys.path.append(str(ROOT / "tools/e2e"))
from localnode import LocalServer

SLOTS = 4
CONTEXT = 4096  # of each slot
TIMEOUT_SECONDS = 600


@dataclass
class Completion:
    begin: float
    arrivals: list[float] = field(default_factory=list)  # of the events with text
    end: float = 0
    prompt_tokens: int = 0
    tokens: int = 0


@dataclass
class Mode:
    speculate: bool = False
    ram_cache: bool = True
    reuse: bool = False  # prompts share prefixes, so llama-server gains from its caches


class Server(ABC):
    health = "/health"

    def __init__(self, name: str, setup: Setup, models: list[str], mode: Mode) -> None:
        self.name, self.setup, self.mode = name, setup, mode
        owner = name if isinstance(self, Tandem) else "peers"
        self.files = {m: setup.model(m) if name == "embedded" else setup.copy(m, owner) for m in models}
        self.model = models[0]
        self.directory = Path(tempfile.mkdtemp(dir=setup.work))
        self.local = LocalServer(self.directory, name)
        self.local.cwd = self.directory
        self.local.timeout = TIMEOUT_SECONDS
        self.port = self.local.port
        self.accepted_drafts = 0  # tokens of the last response, if the server reports them

    def __enter__(self) -> Self:
        try:
            self.start()
            self.install()
            self.settle()
            self.complete("one, two, three,", self.setup.warm_up_tokens)
            self.settle()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @abstractmethod
    def command(self) -> list[str]:
        """The command line."""

    def environment(self) -> dict[str, str]:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("NODE_", "OLLAMA_", "LLAMA_"))}
        return inherited | {"HOME": str(self.directory)}

    def install(self) -> None:
        """Registers the models with a running server that needs it."""
        return

    def switch(self, model: str) -> None:
        self.model = model

    def start(self) -> None:
        self.local.command = self.command()
        self.local.env = self.environment()
        self.local.launch()
        self.local.until("it is ready", lambda: self.local.status_of(self.health) == 200, TIMEOUT_SECONDS, 0.05)

    def stop(self) -> None:
        self.local.stop()

    def settle(self) -> None:
        """Waits until background work, such as hashing a model, cannot disturb the next turn."""
        stat, last = Path(f"/proc/{self.local.pid}/stat"), None
        for _ in range(200):
            ticks = stat.read_text().rpartition(")")[2].split()[11:13]
            if ticks == last:
                return
            last = ticks
            time.sleep(0.05)

    def post(self, path: str, body: dict[str, object]) -> Iterator[Any]:
        """Yields the objects of a JSON, NDJSON or SSE response."""
        try:
            with self.local.open(path, {"model": self.model} | body) as response:
                for line in response:
                    if (text := line.removeprefix(b"data: ")).startswith(b"{"):
                        event = json.loads(text)
                        if "error" in event:
                            raise SystemExit(f"{self.name} {path}: {event['error']}")
                        yield event
        except urllib.error.HTTPError as e:
            raise SystemExit(f"{self.name} {path}: {e.code} {e.read().decode()}") from e

    def complete(self, prompt: str, tokens: int, seed: int | None = None) -> Completion:
        """Continues a raw prompt; greedily without a seed."""
        sampling: dict[str, object] = {"temperature": 0 if seed is None else 0.8, "seed": seed or 0, "top_k": 40,
                                       "top_p": 1, "min_p": 0, "repeat_penalty": 1}
        result = Completion(time.monotonic())
        for text, usage in self.generate(prompt, tokens, sampling):
            if text:
                result.arrivals.append(time.monotonic())
            if usage:
                result.prompt_tokens, result.tokens = usage
        result.end = time.monotonic()
        return result

    def generate(self, prompt: str, tokens: int,
                 sampling: dict[str, object]) -> Iterator[tuple[str, tuple[int, int] | None]]:
        body = {"prompt": prompt, "max_tokens": tokens, "stream": True, "stream_options": {"include_usage": True}}
        for event in self.post("/v1/completions", sampling | body):
            usage = event.get("usage")
            if "timings" in event:
                self.accepted_drafts = event["timings"].get("draft_n_accepted", 0)
            yield "".join(c["text"] for c in event["choices"]), usage and (usage["prompt_tokens"],
                                                                           usage["completion_tokens"])

    def rss_mib(self) -> float:
        """Of the server and its child processes."""
        total = 0
        for path in Path("/proc").glob("[0-9]*/status"):
            try:
                fields = dict(re.findall(r"(?m)^(Pid|PPid|VmRSS):\s+(\d+)", path.read_text()))
            except OSError:
                continue
            if str(self.local.pid) in (fields["Pid"], fields["PPid"]):
                total += int(fields.get("VmRSS", 0))
        return total / 1024


class Tandem(Server):
    health = "/readyz"

    def environment(self) -> dict[str, str]:
        return super().environment() | {"TANDEM_TEST_KERNELS": self.setup.kernels}

    def command(self) -> list[str]:
        flags = {
            "data-dir": self.directory / "data", "listen": f"127.0.0.1:{self.port}",
            "gossip": f"127.0.0.1:{self.port + 1}", "peer": f"127.0.0.1:{self.port + 2}",
            "model": ",".join(map(str, self.files.values())), "max-models": 1, "threads": self.setup.threads,
            "ctx": CONTEXT, "parallel": SLOTS, "gpu-layers": 0,
            "engine": self.setup.engine if self.name.endswith("stock") else "embedded",
            "speculate": "auto" if self.mode.speculate else "off", "kv-ram": "auto" if self.mode.ram_cache else 0,
            "self-bench": "off",  # it would run during a peer's turn
        }
        program = self.setup.release if self.name.startswith("release") else self.setup.node
        return [str(program), "serve", *(f"--{k}={v}" for k, v in flags.items())]


class LlamaServer(Server):
    def command(self) -> list[str]:
        command = self.setup.llama("llama-server")
        command += ["-m", str(self.files[self.model]), "--host", "127.0.0.1", "--port", str(self.port),
                    "-t", str(self.setup.threads), "-c", str(CONTEXT * SLOTS), "-np", str(SLOTS),
                    "-fa", "off" if self.name == "llama-server-nofa" else "on",
                    "--no-kv-unified", "--device", "none", "--fit", "off"]
        if self.mode.speculate:
            command += ["--spec-type", "ngram-simple"]
        if not self.mode.reuse:
            command += ["--cache-ram", "0", "--ctx-checkpoints", "0"]
        return command

    def switch(self, model: str) -> None:
        """A process serves one model; llama-server's router also replaces the process."""
        self.stop()
        self.model = model
        self.start()


class Ik(Server):
    """One stream is measured with one slot, since the attention of its unified KV cache also reads the rows of idle ones."""

    def command(self) -> list[str]:
        slots = SLOTS if self.name == "ik-slots" else 1
        return [str(self.setup.ik), "-m", str(self.files[self.model]), "--host", "127.0.0.1", "--port", str(self.port),
                "-t", str(self.setup.threads), "-c", str(CONTEXT * slots), "-np", str(slots), "-fa", "on", "-rtr",
                "--cache-ram", "0"]


class Ollama(Server):
    health = "/api/version"

    def command(self) -> list[str]:
        return [self.setup.ollama(), "serve"]

    def environment(self) -> dict[str, str]:
        settings = {"HOST": f"127.0.0.1:{self.port}", "MODELS": self.setup.cache / "ollama-models", "NO_CLOUD": 1,
                    "NUM_PARALLEL": SLOTS, "MAX_LOADED_MODELS": 1, "KEEP_ALIVE": -1,
                    "FLASH_ATTENTION": int(self.name == "ollama-fa")}
        return super().environment() | {f"OLLAMA_{k}": str(v) for k, v in settings.items()}

    def install(self) -> None:
        for model, path in self.files.items():
            modelfile = self.directory / "Modelfile"
            modelfile.write_text(f"FROM {path}\n")
            run(self.setup.ollama(), "create", model, "-f", modelfile, env=self.environment())

    def generate(self, prompt: str, tokens: int,
                 sampling: dict[str, object]) -> Iterator[tuple[str, tuple[int, int] | None]]:
        options = sampling | {"num_predict": tokens, "num_thread": self.setup.threads, "num_ctx": CONTEXT, "num_gpu": 0}
        for event in self.post("/api/generate", {"prompt": prompt, "raw": True, "options": options}):
            usage = (event.get("prompt_eval_count", 0), event.get("eval_count", 0))
            yield event["response"], usage if event["done"] else None


SERVERS: dict[str, type[Tandem | LlamaServer | Ik | Ollama]] = {
    "embedded": Tandem, "stock": Tandem, "llama-server": LlamaServer, "llama-server-nofa": LlamaServer, "ik": Ik,
    "ik-slots": Ik, "ollama": Ollama, "ollama-fa": Ollama, "release": Tandem, "release-stock": Tandem,
}
