"""The machines of one run of the day benchmark: tandem nodes or llama-server, on stand-in cards and one link."""

import json
import os
import random
import shlex
import struct
import subprocess
import time
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from day_homes import MODELS, Machine, Setup
from gpu import skip_hashing
from gpu_cards import ARRIVAL, LATEST, StandIn
from gpu_models import store
from gpu_servers import LlamaServer, Server, cpu_seconds

LINK_MBIT, DISK_GB = 1000, 2
START_SECONDS = 900
QUIET_SECONDS, RETRY_SECONDS = 4, 35
IDLE_CPU_SHARE = 0.1
CLUSTER_SECONDS = 20  # a new leader places models after 15


@dataclass(frozen=True)
class Programs:
    node: Path
    engine: Path
    stand_in: Path


def system(command: str, *paths: Path) -> None:
    subprocess.run([*command.split(), *paths], check=True)


def limit_link(mbit: int) -> None:
    system(f"tc qdisc replace dev lo root tbf rate {mbit}mbit burst 512kb limit 1500000")


def with_ram(gib: int, directory: Path) -> list[str]:
    """Goes before a command. Hollow weights take no RAM, so a machine may claim more than the host has."""
    free = (gib - 3) << 20
    (directory / "meminfo").write_text(f"MemTotal: {gib << 20} kB\nMemFree: {free} kB\nMemAvailable: {free} kB\n")
    return ["unshare", "-m", "sh", "-c", 'mount --bind "$0" /proc/meminfo && exec "$@"', str(directory / "meminfo")]


class Machines:
    """tandem on each of them."""

    def __init__(self, setup: Setup, programs: Programs, seed: int, work: Path, stack: ExitStack) -> None:
        self.setup = setup
        self.programs = programs
        self.seed = seed
        self.model = setup.work.model
        self.work = work
        self.file = store(self.model, work / "ollama", True, MODELS[self.model]())
        self.cards = StandIn(programs.stand_in, ",".join(m.card for m in setup.machines if m.card), work / "cards")
        self.rested = time.monotonic()
        self.servers: list[Server] = []
        for number, machine in enumerate(setup.machines):
            name = machine.name + (f"-{number}" if setup.machines.count(machine) > 1 else "")
            (work / name).mkdir()
            server = self.server(machine, name)
            server.env = (server.env or {}) | self.environment(machine, number) | {"TMPDIR": str(work / name)}
            server.command[:0] = with_ram(machine.ram, work / name)
            self.servers.append(stack.enter_context(server))
        self.entry = self.servers[0]

    def environment(self, machine: Machine, number: int) -> dict[str, str]:
        if not machine.card:  # it would compute for real, so it gets no model either
            return {"GGML_BACKEND_PATH": "", "LD_PRELOAD": ""}
        return {"CUDA_VISIBLE_DEVICES": f"{number},{self.cards.file}", "OLLAMA_MODELS": str(self.work / "ollama"),
                "FAULTY_GPU_KIND": "igpu" if machine.integrated else "", "TIMED_GPU_DISK": str(DISK_GB),
                "TIMED_GPU_NETWORK": str(LINK_MBIT / 8000)}

    def server(self, machine: Machine, name: str) -> Server:
        flags = ["--engine", str(self.programs.engine), "--model", self.model if machine.card else "tandem-tiny",
                 "--secret", "the secret of this home", "--log-format", "json", "--kv-shared", "off", "--threads", "1",
                 "--kv-ram", "2GiB", *(f"--join={s.gossip}" for s in self.servers), *shlex.split(self.setup.flags)]
        server = Server(self.programs.node, self.work / name, self.cards, flags, {}, name)
        (server.data / "models").mkdir(parents=True)
        # The ids decide which node leads a pipeline, and that must be the same on all sides.
        (server.data / "node-id").write_text(random.Random(f"{self.seed} {name}").randbytes(16).hex() + "\n")
        system("mount -t tmpfs -o size=1T none", server.data / "models")  # plans must not depend on the host's disk
        skip_hashing(self.work / name, [self.file] if machine.card else [], name)
        return server

    def start(self) -> None:
        limit_link(LINK_MBIT)
        for server in self.servers:
            server.launch()
        for server in self.servers:
            server.wait("all have joined", lambda s: sum(m["state"] in ("alive", "ready") for m in s["cluster"]["members"]) == len(self.servers))
        joined = time.monotonic()
        self.entry.until("it is ready", lambda: self.entry.status_of("/readyz") == 200, START_SECONDS, 0.5)
        if len(self.servers) > 1:
            time.sleep(max(0, joined + CLUSTER_SECONDS - QUIET_SECONDS - time.monotonic()))
        self.settle()

    def settle(self) -> None:
        """Waits for loads and self-benchmarks. If no node has the model, one may be about to try again."""
        active = time.monotonic()

        def is_quiet() -> bool:
            nonlocal active
            before = self.activity()
            cpu = cpu_seconds(os.getpid())
            time.sleep(1)
            if self.activity() != before or cpu_seconds(os.getpid()) - cpu > IDLE_CPU_SHARE * len(self.servers):
                active = time.monotonic()
            quiet = time.monotonic() - active
            return quiet > RETRY_SECONDS or quiet > QUIET_SECONDS and self.is_loaded()

        self.entry.until("all are idle", is_quiet, START_SECONDS, interval=0)

    def activity(self) -> list[float]:
        return [self.clock(), *(server.log.stat().st_size for server in self.servers)]

    def is_loaded(self) -> bool:
        """A node has the model, and none is loading it."""
        latest = [e["msg"] for server in self.servers
                  for e in self.events(server, "model_loading", "model_loaded", "model_failed", "model_unloaded")[-1:]]
        return "model_loaded" in latest and "model_loading" not in latest

    def stop(self) -> None:
        for server in self.servers:
            server.stop()

    def rest(self, seconds: float) -> None:
        time.sleep(seconds)

    def clock(self) -> float:
        return self.cards.read(LATEST, ["assumed"])["assumed"]

    def arrive(self) -> float:
        """The modelled moment of a request. The clock skips the pause, so that the link has delivered its traffic."""
        moment = self.clock() + time.monotonic() - self.rested
        struct.pack_into("4d", self.cards.shared, ARRIVAL, *[moment] * 4)
        return moment

    def named(self, name: str) -> Server:
        return next((server for server in self.servers if server.name == name), self.entry)

    def events(self, server: Server, *kinds: str) -> list[Any]:
        """Those of the model."""
        logged = [json.loads(line) for line in server.logged().split("\n")[:-1] if line.startswith('{"')]
        return [e for e in logged if e["msg"].replace(" ", "_") in kinds and e["model"].startswith(self.model)]

    def responder(self, request: int) -> str:
        """The node that answered a request, counted from 0. The headers lack it if they were sent during a load."""
        finished = self.entry.until("it has logged the request", lambda: self.events(self.entry, "request_finished")[request:])
        return str(finished[0].get("decode", self.entry.name))

    def loads(self, node: str, since: float, until: float) -> int:
        """Of the model or its pipeline that ended on a node between two Unix times."""
        ends = [datetime.fromisoformat(e["time"]).timestamp() for e in self.events(self.named(node), "model_loaded")]
        return sum(since <= end <= until for end in ends)

    def loaded(self, node: str) -> tuple[Any, Any]:
        """The model and its pipeline, as the status of a node has them; {} if it has none."""
        status = self.named(node).status()
        model: Any = next((m for m in status["models"] if m["name"] == f"{self.model}:latest"), {})
        pipeline: Any = next((p for p in status.get("pipelines", []) if p["model"] == model.get("name")), {})
        return model, pipeline

    def layout(self, node: str) -> str:
        model, pipeline = self.loaded(node)
        if not pipeline:
            return f"{node}: {model.get('layout', 'unloaded right after the response')}"
        stages = []
        for stage in pipeline["stages"]:
            last = (self.events(self.named(stage["node"]), "stage_loaded") or [{}])[-1]
            experts = f" (experts of {last['cpu_experts']} layers on the CPU)" if last.get("cpu_experts") else ""
            stages.append(f"{stage['node']} {stage['first_layer']}-{stage['last_layer']}{experts}")
        return f"{', '.join(stages)}: {pipeline['slots']} × {pipeline['context']} tokens; {pipeline['reason']}"


class LlamaMachines(Machines):
    """llama-server on the first, and its RPC server on the others."""

    def server(self, machine: Machine, name: str) -> Server:
        flags = ["-m", str(self.file), "-t", "1", *shlex.split(self.setup.flags)]
        server = LlamaServer(self.programs.engine, self.work / name, self.cards, flags)
        if self.servers:
            server.command[1:] = ["ggml-rpc-server", "-H", server.host, "-p", str(server.port), "-t", "1", "-d", "CUDA0"]
            self.servers[0].command += ["--rpc", f"{server.host}:{server.port}"]
        return server

    def start(self) -> None:
        """No request waits for the start, so it runs at the host's speed. So does all else on one machine."""
        limit_link(100 * LINK_MBIT)
        self.cards.set_paced(False)
        for remote in self.servers[1:]:
            remote.launch()
        for remote in self.servers[1:]:
            remote.until("it listens", partial(listens, remote.port))
        self.entry.start()
        if len(self.servers) > 1:  # the real clock decides which of their steps overlap
            limit_link(LINK_MBIT)
            self.cards.set_paced(True)

    def rest(self, seconds: float) -> None:
        """It does nothing in the background."""

    def responder(self, request: int) -> str:
        return self.entry.name

    def loads(self, node: str, since: float, until: float) -> int:
        return 0

    def layout(self, node: str) -> str:
        return self.entry.layout()


def listens(port: int) -> bool:
    return bool(subprocess.check_output(["ss", "-Hltn", f"sport = :{port}"]))
