"""Dynamo's mock engines with the speeds of home GPUs.

As a program, it serves several in one process, which `python -m dynamo.mocker` does only for equal ones:

    dynamo_workers.py MODEL_DIRECTORY SPEED NAME=DEVICE...
"""

import asyncio
import csv
import json
import sys
import tempfile
from pathlib import Path

import numpy
from dynamo.mocker.args import parse_args
from dynamo.mocker.config import load_mocker_engine_args
from dynamo.mocker.main import launch_workers

HARDWARE = Path(__file__).resolve().parents[2] / "scheduler/sim/hardware.csv"
SLOTS, CHUNK_TOKENS, BLOCK_TOKENS = 8, 512, 64
# These are as in `tandem sim`, for Llama 3.1 8B.
CACHE_TOKENS = 126976  # of an RTX 3090
KV_BYTES = 131072  # per token
DOUBLING_CONTEXT = 22974  # at which a prompt token takes twice as long
BANDWIDTH_SHARE = 0.8
MEASURED_CONTEXT = 512  # of the rates in HARDWARE
# A mocker's prefill does not slow down with the context, so it gets the rate at this one.
TYPICAL_CONTEXT = 8192


def device_rates(name: str) -> tuple[float, float, float]:
    """Prefill and decode in tokens/s, and memory bandwidth in bytes/s."""
    lines = [line for line in HARDWARE.read_text().splitlines() if not line.startswith("#")]
    table = {row["name"]: row for row in csv.DictReader(lines)}
    own = table[name]
    measured = table[own["like"] or name]
    compute = float(own["tflops"]) / float(measured["tflops"]) if own["like"] else 1
    bandwidth = float(own["bandwidth_gbs"])
    decode = float(measured["tg_q4"]) * bandwidth / float(measured["bandwidth_gbs"])
    return float(measured["pp_q4"]) * compute, decode, bandwidth * 1e9


def prefill_rate(device: str) -> float:
    return device_rates(device)[0] * (DOUBLING_CONTEXT + MEASURED_CONTEXT) / (DOUBLING_CONTEXT + TYPICAL_CONTEXT)


def decode_times(device: str) -> tuple[float, float]:
    """The milliseconds of a decode step without any context, and for each token of its contexts."""
    _, decode, bandwidth = device_rates(device)
    context_ms = 1000 * KV_BYTES / (bandwidth * BANDWIDTH_SHARE)
    return 1000 / decode - MEASURED_CONTEXT * context_ms, context_ms


def write_profile(device: str, path: Path) -> None:
    """Both times are linear, so two points define each."""
    empty_ms, context_ms = decode_times(device)
    contexts = [0.0, float(SLOTS * CACHE_TOKENS)]
    step_ms = [empty_ms + tokens * context_ms for tokens in contexts]
    chunk_ms = 1000 * CHUNK_TOKENS / prefill_rate(device)
    numpy.savez(path, prefill_isl=[0.0, CHUNK_TOKENS], prefill_ttft_ms=[0.0, chunk_ms],
                decode_active_kv_tokens=contexts, decode_context_length=contexts,
                decode_itl=[[ms, ms] for ms in step_ms])


def engine(device: str, directory: Path, block_tokens: int = BLOCK_TOKENS, speed: float = 1) -> dict[str, object]:
    """The configuration of one mocker, for the replay and for a live one."""
    profile = directory / f"{device}.npz"
    if not profile.exists():
        write_profile(device, profile)
    timing = {"type": "external", "provider": "dynamo_profile", "config": {"path": str(profile)}}
    return {"engine": {"block_size": block_tokens, "num_gpu_blocks": CACHE_TOKENS // block_tokens,
                       "max_num_seqs": SLOTS, "max_num_batched_tokens": CHUNK_TOKENS, "speedup_ratio": speed,
                       "timing_model": timing}}


async def serve(model: str, speed: float, workers: list[str]) -> None:
    directory, running = Path(tempfile.mkdtemp()), []
    for worker in workers:
        name, device = worker.split("=")
        config = directory / f"{device}.json"
        runtime = {"dynamo": {"enable_local_indexer": True}}  # as the mocker's own flags set it
        config.write_text(json.dumps(engine(device, directory, speed=speed) | runtime))
        args = parse_args(["--model-path", model, "--model-name", name, "--endpoint", f"dyn://{name}.backend.generate",
                           "--extra-engine-args", str(config)])
        running.append(launch_workers(args, load_mocker_engine_args(args)))
    await asyncio.gather(*running)


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1], float(sys.argv[2]), sys.argv[3:]))
