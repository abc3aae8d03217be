"""Measures decoding under a grammar against an earlier release, in alternating turns. Use an idle machine.

    constrained.py --release FILE --model FILE.gguf [--rounds 5]
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from peer_servers import Mode, Server, Tandem
from peer_setup import ROOT, Setup

MAX_TOKENS = 200


def fields(count: int) -> dict[str, object]:
    """The schema of an object with required fields of mixed types."""
    kinds = ["integer", "boolean", "string", "number"]
    properties = {f"{kinds[i % len(kinds)]}_{i}": {"type": kinds[i % len(kinds)]} for i in range(count)}
    return {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}


def tool(arguments: int) -> dict[str, object]:
    function = {"name": "configure", "description": "Configure the device.", "parameters": fields(arguments)}
    return {"tools": [{"type": "function", "function": function}], "tool_choice": "required"}


CASES: dict[str, dict[str, object]] = {
    "A response schema with 8 fields": {"response_format": {"type": "json_schema", "json_schema": {"name": "settings", "schema": fields(8)}}},
    "A tool with 8 arguments": tool(8),
    "A tool with 40 arguments": tool(40),
}


def token_ms(server: Server, constraint: dict[str, object]) -> float:
    """The time of a whole request per generated token. After the first round, the prompt is cached."""
    messages = [{"role": "user", "content": "Configure the device, with example values for all of its settings."}]
    body = constraint | {"messages": messages, "temperature": 0, "max_tokens": MAX_TOKENS}
    begin = time.monotonic()
    usage = next(server.post("/v1/chat/completions", body))["usage"]
    seconds = time.monotonic() - begin
    server.settle()
    return float(1000 * seconds / usage["completion_tokens"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", type=Path, required=True)
    parser.add_argument("--model", type=Path, required=True)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    args = parser.parse_args()
    model = args.model.resolve()
    with tempfile.TemporaryDirectory(prefix="tandem-constrained-") as work:
        setup = Setup(args.node.resolve(), ROOT / "build/engine", model.parent, Path(work), args.threads, 16, None, args.release.resolve())
        with Tandem("embedded", setup, [model.stem], Mode()) as ours, Tandem("release", setup, [model.stem], Mode()) as release:
            print("| Constraint | ms per token | In the release | Ratio |\n|---|---|---|---|")
            for title, constraint in CASES.items():
                rounds = [(token_ms(ours, constraint), token_ms(release, constraint)) for _ in range(args.rounds + 1)][1:]
                now, before = (statistics.median(times) for times in zip(*rounds, strict=True))
                print(f"| {title} | {now:.2f} | {before:.2f} | {statistics.median(a / b for a, b in rounds):.2f} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
