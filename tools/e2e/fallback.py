"""NVIDIA's aiperf replays a Mooncake trace against an alias, while the node of its first model is paused and resumed.

Three nodes: `pc` has the large model, `hub` and `laptop` have the small one and take the requests.
No request may be lost, the small model must answer during the pause, and the large one before and after it.

The trace is FAST25-release/traces/conversation_trace.jsonl of github.com/kvcache-ai/Mooncake (Apache-2.0).
Its first --requests requests are scaled for two cores: blocks of 512 prompt tokens become blocks of 4, which
keeps the shared prefixes, responses are 32 times shorter, and the arrivals are stretched to --seconds.

Run it as root under `unshare -n -m`, after install-aiperf.sh.
"""

import argparse
import json
import math
import os
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import netns
from cluster import KEY, assemble, cluster, rest
from localnode import LocalNode, await_peer

ALIAS = "coder"
TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
TRACE_BLOCK, BLOCK, OUTPUT_DIVISOR = 512, 4, 32
SLACK_SECONDS = 240  # for aiperf to start, and for the last responses


@dataclass
class Response:
    sent: float  # seconds since 1970
    ttft: float
    model: str
    reason: str
    usage: dict[str, Any]


def scale(source: Path, target: Path, requests: int, seconds: float) -> None:
    with source.open() as lines:
        rows = [json.loads(line) for line in islice(lines, requests)]
    first, span = rows[0]["timestamp"], rows[-1]["timestamp"] - rows[0]["timestamp"]
    if len(rows) < requests or span <= 0:
        raise SystemExit(f"--trace: {source} needs {requests} requests that do not all arrive at once")
    for row in rows:
        row["timestamp"] = round((row["timestamp"] - first) / span * seconds * 1000)
        row["input_length"] = math.ceil(row["input_length"] * BLOCK / TRACE_BLOCK)
        row["output_length"] = math.ceil(row["output_length"] / OUTPUT_DIVISOR)
    target.write_text("".join(json.dumps(row) + "\n" for row in rows))


@contextmanager
def aiperf(prefix: Path, work: Path, entries: list[LocalNode]) -> Iterator[subprocess.Popen[bytes]]:
    """Replays work/trace.jsonl, with work as its home."""
    env = {"PATH": os.defpath, "HOME": str(work), "HF_HOME": str(prefix / "huggingface"), "HF_HUB_OFFLINE": "1"}
    command = [str(prefix / "bin/aiperf"), "profile", "--model", ALIAS, "--tokenizer", TOKENIZER, "--api-key", KEY,
               *(word for node in entries for word in ("--url", node.base)), "--endpoint-type", "chat", "--streaming",
               "--input-file", "trace.jsonl", "--custom-dataset-type", "mooncake_trace", "--fixed-schedule",
               "--isl-block-size", str(BLOCK), "--extra-inputs", "ignore_eos:true", "--use-server-token-count",
               "--export-level", "raw", "--export-http-trace", "--artifact-dir", "results", "--ui", "none",
               "--workers-max", "1", "--record-processors", "1", "--no-gpu-telemetry", "--no-server-metrics"]
    with (work / "aiperf.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=work, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
    try:
        yield process
    except BaseException:
        print((work / "aiperf.log").read_text(errors="replace")[-4000:])
        raise
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def records(path: Path) -> dict[str, Any]:
    return {record["metadata"]["x_request_id"]: record for record in map(json.loads, path.read_text().splitlines())}


def response(record: dict[str, Any], traced: dict[str, Any]) -> Response:
    """Checks that one of aiperf's raw records is a whole response from one model."""
    assert record.get("status") == 200 and not record.get("error"), f"a request failed: {record.get('error')}"
    events = [(message["perf_ns"], packet["value"]) for message in record["responses"]
              for packet in message["packets"] if packet["name"] == "data"]
    chunks = [(at, json.loads(data)) for at, data in events if data != "[DONE]"]
    errors = [chunk["error"] for _, chunk in chunks if "error" in chunk]
    assert not errors, f"a stream failed: {errors}"
    usage = chunks[-1][1]["usage"]
    tokens, wanted = usage["completion_tokens"], record["payload"]["max_completion_tokens"]
    assert tokens == wanted, f"a response has {tokens} of {wanted} tokens"
    headers = traced["trace_data"]["response_headers"]
    models = {chunk["model"] for _, chunk in chunks} | {headers["X-Tandem-Model"]}
    assert len(models) == 1, f"a response names {models}"
    return Response(record["metadata"]["request_start_ns"] / 1e9, (chunks[0][0] - record["start_perf_ns"]) / 1e9,
                    models.pop(), headers.get("X-Tandem-Fallback", ""), usage)


def command(node: LocalNode, *words: str) -> None:
    subprocess.run([node.command[0], *words, "--listen", f"{node.host}:{node.port}", "--data-dir", str(node.data),
                    "--api-key", KEY], check=True)


def pause_and_resume(pc: LocalNode, replay: subprocess.Popen[bytes], seconds: float) -> tuple[float, float]:
    """Pauses the node just as requests arrive, and resumes it after two thirds of the trace. Returns both times."""
    def await_arrival(limit: float) -> Any:
        least = math.inf

        def arrived(status: Any) -> bool:
            nonlocal least
            assert replay.poll() is None, "aiperf ended early"
            held = status["requests"]["running"] + status["requests"]["queued"]
            least = min(least, held)
            return bool(held > least)

        return pc.wait("a request arrives", arrived, limit)["requests"]

    await_arrival(SLACK_SECONDS)
    began = time.time()
    time.sleep(seconds * 0.15)
    running = await_arrival(seconds / 2)
    command(pc, "pause")
    paused = time.time()
    time.sleep(max(began + seconds * 2 / 3 - paused, 0))
    resumed = time.time()
    command(pc, "resume")
    print(f"pc was paused from {paused - began:.0f} s to {resumed - began:.0f} s, "
          f"with {running['running']} requests running and {running['queued']} queued")
    return paused, resumed


def judge(responses: list[Response], large: str, small: str, paused: float, resumed: float) -> None:
    before = [r for r in responses if r.sent < paused]
    during = [r for r in responses if paused <= r.sent < resumed]
    after = [r for r in responses if resumed <= r.sent]
    for title, part in ("before", before), ("during", during), ("after", after):
        assert part, f"no request was sent {title} the pause"
        print(f"sent {title} the pause: {dict(Counter(r.model for r in part))}, "
              f"median TTFT {statistics.median(r.ttft for r in part):.1f} s")
    print(f"{sum('paused' in r.reason for r in before)} requests that were waiting for pc went on to {small}")
    assert all(r.model == (small if r.reason else large) for r in responses), "a model does not match its reason"
    assert any(r.model == large for r in before), f"{large} did not answer before the pause"
    assert all(r.model == small for r in during), f"{large} answered during the pause"
    assert any("paused" in r.reason for r in during), f"no reason names the pause: {[r.reason for r in during]}"
    assert any(r.model == large for r in after), f"{large} did not answer after the pause"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", required=True)
    for flag in "--large", "--small", "--trace", "--aiperf":
        parser.add_argument(flag, required=True, type=lambda path: Path(path).absolute())
    parser.add_argument("--requests", type=int, default=60)
    parser.add_argument("--seconds", type=float, default=150)
    parser.add_argument("--results", help="a directory that gets aiperf's records and summary")
    args = parser.parse_args()
    netns.create()
    # Without --replica-disk 0, the planner might copy the large model, and the pause would need no fallback.
    with (tempfile.TemporaryDirectory(prefix="tandem-aiperf-") as directory,
          cluster(args.node, 3, "--ctx", "4096", "--parallel", "4", "--replica-disk", "0") as nodes):
        work = Path(directory)
        scale(args.trace, work / "trace.jsonl", args.requests, args.seconds)
        hub, pc, laptop = nodes
        for node, name, model in (hub, "hub", args.small), (pc, "pc", args.large), (laptop, "laptop", args.small):
            node.name = name
            node.command += ["--name", name, "--model", str(model)]
        assemble(nodes)
        for node in nodes:
            node.wait("its model is measured", lambda s: all(m["rates"].get("measured") for m in s["models"]), SLACK_SECONDS)
        command(hub, "models", "alias", ALIAS, args.large.stem, args.small.stem, "--wait", "60s")
        laptop.until("it knows the alias", lambda: laptop.call("/admin/models/alias")["aliases"])

        with aiperf(args.aiperf, work, [hub, laptop]) as replay:
            paused, resumed = pause_and_resume(pc, replay, args.seconds)
            assert replay.wait(args.seconds + SLACK_SECONDS) == 0, "aiperf failed"
        if args.results:
            shutil.copytree(work / "results", args.results, dirs_exist_ok=True)
        raw, traced = records(work / "results/profile_export_raw.jsonl"), records(work / "results/profile_export.jsonl")
        responses = [response(record, traced[request]) for request, record in raw.items()]
        print(f"{len(responses)} of {args.requests} requests were answered, with {sum(r.usage['prompt_tokens'] for r in responses)} "
              f"prompt tokens and {sum(r.usage['completion_tokens'] for r in responses)} generated")
        assert len(responses) == args.requests, "requests were lost"
        judge(responses, args.large.stem, args.small.stem, paused, resumed)
        await_peer(hub, pc, "ready")
        rest(nodes)


if __name__ == "__main__":
    main()
