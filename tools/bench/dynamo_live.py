"""Runs real routers at once, each before its own four mockers."""

import asyncio
import itertools
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import dynamo_workers
from dynamo_client import MODEL, Client, write_model
from dynamo_results import FLEETS, Case, Run, quantile, stats_of
from dynamo_settings import expected_log, frontend_flags, settings_of
from dynamo_workload import Request

START_SECONDS = 180
LOG_LEVELS = "warn,request_span=warn,dynamo_kv_router::scheduling=info,dynamo_llm::kv_router::indexer=info"
# These are not counted. They initialize every server, and tandem measures its workers on them.
WARM_UP = [Request(at=0.25 * i, prompt_tokens=2048, output_tokens=16, blocks=()) for i in range(16)]


@dataclass
class Deployment:
    """One router and its workers, which know of no others."""
    directory: Path
    cleanup: ExitStack
    ports: Iterator[int]
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def start(self, name: str, *command: object) -> None:
        settings = {"DYN_DISCOVERY_BACKEND": "file", "DYN_FILE_KV": str(self.directory / "discovery"),
                    "DYN_LOG": LOG_LEVELS, "DYN_SDK_DISABLE_ANSI_LOGGING": "1"}
        with (self.directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([str(part) for part in command], env=os.environ | settings,
                                       stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        self.processes.append(process)

    def start_dynamo(self, flags: list[str], workers: list[str], speed: float) -> int:
        port, model = next(self.ports), self.directory / "model"
        write_model(model)
        self.start("workers", sys.executable, dynamo_workers.__file__, model, speed, *workers)
        self.start("frontend", sys.executable, "-m", "dynamo.frontend", "--http-host", "127.0.0.1",
                   "--http-port", port, *flags)
        return port

    def start_tandem(self, program: Path, frontend: int, models: list[str]) -> int:
        port = next(self.ports)
        upstreams = [flag for name in models for flag in ("--upstream", f"{name}=http://127.0.0.1:{frontend}",
                                                          "--upstream-replica", f"{name}/{name}={MODEL}")]
        self.start("tandem", program, "--data-dir", self.directory / "data", "--listen", f"127.0.0.1:{port}",
                   "--gossip", f"127.0.0.1:{next(self.ports)}", "--peer", f"127.0.0.1:{next(self.ports)}",
                   "--parallel", dynamo_workers.SLOTS, "--queue", 1000, *upstreams)
        return port

    def wait_for(self, port: int, path: str, text: str, times: int = 1) -> None:
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline and all(p.poll() is None for p in self.processes):
            try:
                if get(port, path).count(text) >= times:
                    return
            except OSError:
                pass  # it does not listen yet
            time.sleep(0.2)
        raise SystemExit(f"{path} on port {port} does not show {text}; see the logs in {self.directory}")


def get(port: int, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=10) as response:
        return str(response.read().decode())


def cpu_ticks() -> tuple[int, int]:
    """Idle and total, of the whole machine."""
    ticks = [int(value) for value in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


@dataclass(frozen=True)
class Live:
    programs: dict[str, Path]  # the routers that are tandem
    speed: float
    directory: Path  # keeps the logs of the last run
    method: str

    def deploy(self, routers: list[str], devices: list[str], cleanup: ExitStack) -> dict[str, int]:
        """Returns the port of each router. tandem reaches each of its workers as a model of one plain frontend."""
        shutil.rmtree(self.directory, ignore_errors=True)
        free_ports, deployments, ports = itertools.count(20000), {}, {}
        models = {name: [f"w{i}" if name in self.programs else MODEL for i in range(len(devices))] for name in routers}
        for name in routers:
            deployments[name] = deployment = Deployment(self.directory / name, cleanup, free_ports)
            deployment.directory.mkdir(parents=True)
            flags = ["--router-mode", "round-robin"]
            if name.startswith("dynamo"):
                flags = frontend_flags(settings_of(name), deployment.directory, self.speed)
            workers = [f"{model}={device}" for model, device in zip(models[name], devices)]
            ports[name] = deployment.start_dynamo(flags, workers, self.speed)
        for name, deployment in deployments.items():
            deployment.wait_for(ports[name], "/health", '"generate"', len(devices))
            for model in models[name]:
                deployment.wait_for(ports[name], "/v1/models", f'"{model}"')
            if name in self.programs:
                ports[name] = deployment.start_tandem(self.programs[name], ports[name], models[name])
                for model in models[name]:
                    deployment.wait_for(ports[name], "/v1/models", f'"{model}/{model}"')
        return ports

    def check_settings(self, router: str) -> None:
        """After the warm-up, whose first request met idle workers."""
        log = self.directory / router / "frontend.log"
        blocks = WARM_UP[0].prompt_tokens // dynamo_workers.BLOCK_TOKENS
        for pattern in expected_log(settings_of(router), blocks, self.speed):
            if not re.search(pattern, log.read_text()):
                raise SystemExit(f"a setting of {router} has no effect: {log} has no match for {pattern}")

    def run(self, case: Case, seed: int, requests: list[Request], routers: list[str]) -> Run:
        with ExitStack() as cleanup:
            ports = self.deploy(routers, FLEETS[case.fleet], cleanup)
            asyncio.run(Client(ports, self.speed).send(WARM_UP))
            for name in routers:
                if name.startswith("dynamo"):
                    self.check_settings(name)
            client = Client(ports, self.speed)
            idle_before, total_before = cpu_ticks()
            asyncio.run(client.send(requests))
            idle, total = cpu_ticks()
            for name in self.programs.keys() & ports:
                (self.directory / name / "requests.json").write_text(get(ports[name], "/admin/requests"))
        stats = {name: stats_of(answers, len(requests)) for name, answers in client.answers.items()}
        return Run(case, seed, self.method, len(requests) / requests[-1].at, self.speed,
                   quantile(client.lateness_ms, 0.99), max(client.lateness_ms),
                   1 - (idle - idle_before) / (total - total_before), stats)
