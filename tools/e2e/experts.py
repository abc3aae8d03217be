"""A MoE model that overflows its GPU: large micro-batches, unmapped experts, and the trial of an expert cache.

The GPU is testdata/faulty_gpu.c without a fault. It computes on the CPU, so results are checked, but not speeds.
"""

import argparse
import json
import os
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from localnode import LocalNode, offline

HERE = Path(__file__).parent
LAYERS = 240  # the experts of half of them take more than the buffers of a large micro-batch
PROMPT = [40 + i * i % 83 for i in range(1200)]
LOGPROB_TOLERANCE = 0.01


class Household:
    def __init__(self, program: str, engine: Path, work: Path, cleanup: ExitStack) -> None:
        self.program, self.engine, self.work, self.cleanup = program, engine, work, cleanup

    def node(self, name: str, gpu_mib: int, *flags: str) -> LocalNode:
        env = offline() | {"GGML_BACKEND_PATH": str(self.work / "gpu.so"), "FAULTY_GPU_FILE": os.devnull,
                           "FAULTY_GPU_KIND": "discrete", "FAULTY_GPU_MIB": str(gpu_mib), "VK_DRIVER_FILES": "/nonexistent"}
        node = LocalNode(self.program, self.work, name, "--engine", str(self.engine), "--threads", "1", "--ctx", "2560",
                         "--parallel", "1", "--kv-ram", "0", "--speculate", "off", "--log-format", "json",
                         "--model", str(self.work / "moe.gguf"), *flags, env=env)
        node.timeout = 300
        return self.cleanup.enter_context(node)


def records(node: LocalNode, message: str) -> list[dict[str, Any]]:
    return [r for line in node.logged().splitlines() if line.endswith("}") and (r := json.loads(line))["msg"] == message]


def logprobs(node: LocalNode) -> list[float]:
    request = {"model": "moe", "prompt": PROMPT, "max_tokens": 4, "temperature": 0, "ignore_eos": True, "logprobs": 1}
    return list(node.call("/v1/completions", request)["choices"][0]["logprobs"]["token_logprobs"])


def agrees(what: str, node: LocalNode, want: list[float]) -> None:
    difference = max(abs(a - b) for a, b in zip(logprobs(node), want, strict=True))
    assert difference <= LOGPROB_TOLERANCE, f"{what}: log-probabilities differ from the CPU's by {difference}"
    print(f"ok  {what}: log-probabilities within {difference:.1g} of the CPU's", flush=True)


def alone(home: Household, want: list[float]) -> None:
    node = home.node("gpu", 680)
    node.start()
    load = records(node, "model_loading")[0]
    assert 0 < load.get("cpu_experts", 0) < LAYERS and load["micro_batch"] == 2048 and load["unmapped"], load
    agrees(f"experts of {load['cpu_experts']} layers on the CPU", node, want)

    kept = trial_keeps_cache(node)
    agrees("after the trial", node, want)
    assert ("expert cache" in node.status()["models"][0]["layout"]) == kept, node.status()
    node.until("the result for older releases", lambda: "cached_ms" in (node.data / "self-bench.json").read_text())

    for wins in True, False:
        restart_with_result(node, wins)
        load = records(node, "model_loading")[-1]
        assert bool(load.get("expert_cache_bytes")) == wins and (load["cpu_experts"] == LAYERS) == wins, node.logged()
        agrees(f"a cache of {load.get('expert_cache_bytes', 0) >> 20} MiB", node, want)

    node.stop()
    (node.data / "layouts.json").unlink()
    figures = json.loads((node.data / "self-bench.json").read_text())
    for of_model in figures.values():
        of_model["expert_cache"] = {"plain_ms": 100, "cached_ms": 0.01, "repeated": True}
    (node.data / "self-bench.json").write_text(json.dumps(figures))
    node.start()
    assert records(node, "model_loading")[-1].get("expert_cache_bytes"), node.logged()
    print("ok  the trial of an earlier release still counts", flush=True)
    node.stop()


def trial_keeps_cache(node: LocalNode) -> bool:
    """Waits for the unasked trial, which must have measured both layouts."""
    ended = node.until("the end of the trial", lambda: records(node, "a trial of layouts has ended"), 900, 1)[0]
    results = json.loads((node.data / "layouts.json").read_text())["results"]
    assert [bool(r.get("expert_cache")) for r in results if r.get("decode_rate")] == [False, True], f"{results}\n{node.logged()}"
    return "expert cache" in ended["outcome"]


def restart_with_result(node: LocalNode, cache_wins: bool) -> None:
    """The true result depends on the machine's speed."""
    node.stop()
    stored = json.loads((node.data / "layouts.json").read_text())
    for result in stored["results"]:
        result["decode_rate"] = result["prefill_rate"] = 1000 if bool(result.get("expert_cache")) == cache_wins else 10
    (node.data / "layouts.json").write_text(json.dumps(stored))
    node.start()


def split(home: Household, want: list[float]) -> None:
    stage = home.node("stage", 610, "--self-bench", "off", "--stages", "2")
    stage.launch()
    head = home.node("head", 610, "--self-bench", "off", "--stages", "2", "--join", stage.gossip)
    head.start()
    agrees("two stages", head, want)
    loads = records(head, "stage loaded") + records(stage, "stage loaded")
    # This model's tokens read too many of its experts for larger micro-batches to pay in stages.
    assert len(loads) == 2 and any(r["cpu_experts"] for r in loads), loads


def split_cache(home: Household, want: list[float]) -> None:
    """The head tries the cache on its stages."""
    stage = home.node("cached-stage", 610, "--self-bench", "off", "--stages", "2")
    stage.launch()
    head = home.node("cached-head", 610, "--stages", "2", "--join", stage.gossip)
    head.data.mkdir(exist_ok=True)
    (head.data / "node-id").write_text("0" * 31 + "1\n")  # both have the file, so the lowest id leads
    head.start()
    agrees("two stages", head, want)

    def states() -> set[str]:
        return {s.get("expert_cache", "") for p in head.status().get("pipelines", []) if p["state"] == "ready" for s in p["stages"]}

    assert "on" not in states(), head.status()["pipelines"]
    kept = trial_keeps_cache(head)
    assert ("on" in states()) == kept, head.status()["pipelines"]
    restart_with_result(head, cache_wins=True)
    agrees("two stages with a cache", head, want)
    assert "on" in states(), head.status()["pipelines"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", type=Path, default=Path("build/engine"))
    parser.add_argument("checks", nargs="*", default=["alone", "split", "split-cache"])
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, ExitStack() as cleanup:
        subprocess.run([os.environ.get("CC", "cc"), "-shared", "-fPIC", "-o", f"{work}/gpu.so", HERE / "testdata/faulty_gpu.c"], check=True)
        subprocess.run(["go", "run", "../tinymodel", "-arch", "qwen35moe", "-layers", str(LAYERS), "-o", f"{work}/moe.gguf"], cwd=HERE, check=True)
        home = Household(args.node, args.engine.resolve(), Path(work), cleanup)
        cpu = home.node("cpu", 8192, "--gpu-layers", "0", "--self-bench", "off")
        cpu.start()
        want = logprobs(cpu)
        cpu.stop()
        for name in args.checks:
            {"alone": alone, "split": split, "split-cache": split_cache}[name](home, want)


if __name__ == "__main__":
    main()
