"""Pipelines on stand-in GPUs: stages that cut the graph against rewritten slices and llama.cpp's RPC, and a model of 200 GB.

    stages.py [--only dense|head|memory]

See tools/bench/README.md.
"""

import argparse
import json
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import gpu_models
from gpu import skip_hashing
from gpu_cards import StandIn
from gpu_models import Hollow, blocks, qwen35
from gpu_servers import LlamaServer, Server
from peer_setup import ROOT

sys.path.append(str(ROOT / "tools/e2e"))
from localnode import LocalNode, await_peer, free_port

# Slices must be written to disk, so the model has a 64th of a 70B's weights, and the card a 64th of an RTX 3090's rates.
# The graphs and the time of a step are those of the real pair.
SMALL_CARD, LARGE_CARD = "RTX 3090 by 64:4096:11.9:1.25:12", "80 GB:81920:2000:300:24"
UNSLICEABLE = {"unknown_layer_pattern": 3}  # rewritten slices are not proved for it, and llama.cpp ignores it
STREAMS, TOKENS, MIB = 4, 64, 1 << 20
# In the last row, the KV is as large beside the weights as 11,000 tokens of each stream in a 70B, so they take turns.
ROWS = [("one stream", 1, 4), ("four streams", STREAMS, 4), ("four streams with long contexts", STREAMS, 1400)]


def scaled(head: bool) -> Hollow:
    """A dense model of 80 layers, or a hybrid one with a prediction head."""
    if head:
        m = qwen35("qwen35", layers=81, width=1024, heads=4, kv_heads=1, value_heads=16)
        m.norms("blk.80.nextn.", "enorm", "hnorm")
        m.matrix("blk.80.nextn.eh_proj", 2 * m.width, m.width)
        m.set({"feed_forward_length": 1792, "nextn_predict_layers": 1})
        for block in blocks(81):
            m.feed_forward(block, 1792)
        m.vocabulary = 16384
        m.tensors = [(name, (m.width, m.vocabulary) if name in ("token_embd.weight", "output.weight") else shape, kind) for name, shape, kind in m.tensors]
        return m
    m = Hollow("qwen3", layers=80, width=1024, heads=8, vocabulary=16384, context=32768)
    m.set({"feed_forward_length": 3584, "attention.head_count_kv": 1, "attention.key_length": 128, "attention.value_length": 128})
    m.matrix("output", m.width, m.vocabulary)
    for block in blocks(80):
        m.norms(block, "attn_norm", "ffn_norm")
        m.attention(block, 1, 128)
        m.feed_forward(block, 3584)
    return m


def huge() -> Hollow:
    """Qwen3.5-397B-A17B."""
    m = qwen35("qwen35moe", layers=60, width=4096, heads=32, kv_heads=2, value_heads=64)
    m.set({"expert_count": 512, "expert_used_count": 10, "expert_feed_forward_length": 1024, "expert_shared_feed_forward_length": 1024})
    for block in blocks(60):
        m.floats(block + "ffn_gate_inp.weight", m.width, 512)
        m.floats(block + "ffn_gate_inp_shexp.weight", m.width)
        m.feed_forward(block, 1024, 512, suffix="_exps")
        m.feed_forward(block, 1024, suffix="_shexp")
    return m


class Bench:
    def __init__(self, args: argparse.Namespace, work: Path, stack: ExitStack) -> None:
        self.args, self.work, self.stack = args, work, stack
        StandIn.build(work / "gpu.so")

    def machine(self, name: str, card: str) -> tuple[Path, StandIn]:
        (directory := self.work / name).mkdir()
        return directory, StandIn(self.work / "gpu.so", card, directory / "cards")

    def store(self, name: str, model: Hollow, graph: bool) -> Path:
        model.set(dict(UNSLICEABLE) if graph else {})
        return gpu_models.store(name, self.work / "ollama", small_vocabulary=False, model=model)

    def pipeline(self, name: str, file: Path, count: int, card: str, *flags: str) -> list[Server]:
        """Every node has the file."""
        nodes: list[Server] = []
        for i in range(count):
            directory, cards = self.machine(f"{name}-{i}", card)
            skip_hashing(directory, [file])
            # A model keeps the kind of its last plan, and one that does not fit is planned anew.
            plan = {"digest": file.name.removeprefix("sha256-"), "generation": 1, "stages": [{"node": "gone", "to": 1}]}
            (directory / "server/pipelines.json").write_text(json.dumps({"version": 1, "plans": [plan]}))
            own = ["--engine", str(self.args.engine), "--model", "tandem-tiny", "--name", f"n{i}", "--secret", f"the secret of {name}",
                   "--threads", "1", "--self-bench", "off", "--planner", "off", "--kv-ram", "256MiB", "--kv-disk", "0", *flags]
            node = Server(self.args.node, directory, cards, [*own, "--join", nodes[0].gossip] if nodes else own, {"OLLAMA_MODELS": str(self.work / "ollama")})
            nodes.append(self.stack.enter_context(node))
            node.start()
        for i, node in enumerate(nodes):
            node.name = f"n{i}"
            await_peer(nodes[0], node, "ready")
        return nodes

    def rpc(self, name: str, file: Path, *flags: str) -> LlamaServer:
        directory, cards = self.machine(name + "-remote", SMALL_CARD)
        port, remote = free_port(), LlamaServer(self.args.engine, directory, cards, [])
        remote.command = [*remote.command[:1], "ggml-rpc-server", "-p", str(port), "-t", "1", "-d", "CUDA0"]
        self.stack.enter_context(remote).launch()
        remote.until("it listens", lambda: f":{port} " in subprocess.check_output(["ss", "-ltn"], text=True))
        directory, cards = self.machine(name, SMALL_CARD)
        common = f"-m {file} --rpc 127.0.0.1:{port} -ngl 999 -t 1 -np {STREAMS} -c {STREAMS * 2048} --cache-ram 0 --fit off"
        server = self.stack.enter_context(LlamaServer(self.args.engine, directory, cards, [*common.split(), *flags]))
        server.start()
        return server

    def speed(self, head: bool) -> None:
        prefix, servers = "head" if head else "dense", dict[str, LocalNode]()
        for form in "slices", "graph":
            file = self.store(name := f"{prefix}-{form}", scaled(head), form == "graph")
            flags = ["--stages", "2", "--stage-mode", "pipeline", "--ctx", "2048", *([] if head else ["--speculate", "off"])]
            servers[name] = self.pipeline(name, file, 2, SMALL_CARD, *flags)[0]
        servers["rpc"] = self.rpc(prefix + "-rpc", file, *(["--spec-type", "draft-mtp", "--no-spec-draft-backend-sampling"] if head else []))
        for title, streams, prompt in [("one stream, with a prediction head", 1, 4)] if head else ROWS:
            for name, server in servers.items():  # so that the prompts are cached
                rate(server, name, streams, prompt, tokens=2)
            rounds = [[rate(server, name, streams, prompt) for name, server in servers.items()] for _ in range(self.args.rounds)]
            rates = " | ".join(f"{statistics.median(column):.1f}" for column in zip(*rounds, strict=True))
            ratios = " | ".join(f"{statistics.median(r[a] / r[b] for r in rounds):.2f}" for a, b in ((1, 0), (1, 2), (0, 2)))
            print(f"| {title} | {rates} | {ratios} |", flush=True)

    def memory(self) -> None:
        file = self.store("huge", huge(), graph=True)
        nodes = self.pipeline("huge", file, 3, LARGE_CARD, "--ctx", "32768")
        rate(nodes[0], "huge", 1, 4)
        (pipeline,) = nodes[0].status()["pipelines"]
        print(f"| Of {file.stat().st_size / 1e9:.0f} GB | Layers | Weights, MiB | Planned | On the card | In RAM | Ratio |\n" + "|---" * 7 + "|")
        for stage in pipeline["stages"]:
            node = nodes[int(stage["node"][1:])]
            used, resident = card_mib(node), resident_mib(node)
            print(f"| {stage['node']} | {stage['first_layer']}-{stage['last_layer']} | {stage['weight_bytes'] // MIB} | {stage['memory_bytes'] // MIB} | "
                  f"{used} | {resident} | {(used + resident) * MIB / stage['memory_bytes']:.3f} |", flush=True)


def card_mib(node: Server) -> int:
    """What another process finds in use."""
    command = [str(ROOT / "tools/engine/run.sh"), "llama-server", "--list-devices"]
    listing = subprocess.check_output(command, text=True, env={**(node.env or {}), "TANDEM_TEST_ENGINE": node.command[node.command.index("--engine") + 1]})
    total, free = map(int, re.findall(r"\((\d+) MiB, (\d+) MiB free\)", listing)[0])
    return total - free


def resident_mib(node: Server) -> int:
    pids = [str(node.pid), *(pid for f in Path(f"/proc/{node.pid}/task").glob("*/children") for pid in f.read_text().split())]
    return sum(int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) for pid in pids) // 1024


def rate(server: LocalNode, model: str, streams: int, prompt: int, tokens: int = TOKENS) -> float:
    """Tokens per second on the wall clock, so with the host's time."""

    def generate(stream: int) -> None:
        body = {"model": model, "prompt": random.Random(stream + prompt).choices(range(97, 116), k=prompt), "n_predict": tokens, "temperature": 0, "ignore_eos": True}
        if (result := server.call("/completion", body))["tokens_predicted"] != tokens:
            raise SystemExit(f"{model}: {json.dumps(result)}")

    began = time.perf_counter()
    with ThreadPoolExecutor(streams) as pool:
        list(pool.map(generate, range(streams)))
    return streams * tokens / (time.perf_counter() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine")
    parser.add_argument("--only", choices=["dense", "head", "memory"])
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if args.only != "memory":
        print("| tokens/s | Slices | Graph | RPC | Graph / slices | Graph / RPC | Slices / RPC |\n" + "|---" * 7 + "|")
    for part in [args.only] if args.only else ["dense", "head", "memory"]:
        with tempfile.TemporaryDirectory(prefix="_stages-", dir=ROOT / "build") as work, ExitStack() as stack:
            bench = Bench(args, Path(work), stack)
            if part == "memory":
                bench.memory()
            else:
                bench.speed(head=part == "head")


if __name__ == "__main__":
    main()
