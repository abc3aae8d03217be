"""`tandem bench --layouts` on two stand-in cards that compute for real, with faults in the tensor split and kills."""

import argparse
import json
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from checks import check, run
from localnode import LocalNode, offline
from trials import finish_trial, row, start_trial, trial

sys.path.append(str(Path(__file__).parents[1] / "bench"))
from gpu_cards import StandIn

CARDS = "first:4096:760:80:12,second:4096:760:80:12"
QUESTION = {"messages": [{"role": "user", "content": "Who are you?"}], "max_tokens": 24, "temperature": 0}
args: argparse.Namespace


def answer(node: LocalNode) -> str:
    return str(node.call("/v1/chat/completions", QUESTION)["choices"][0]["message"]["content"])


@contextmanager
def machine(fault: str) -> Iterator[LocalNode]:
    with tempfile.TemporaryDirectory() as work:
        StandIn.build(Path(work, "gpu.so"))
        Path(work, "fault").write_text(fault)
        env = offline() | StandIn(Path(work, "gpu.so"), CARDS, Path(work, "cards")).environment()
        env |= {"TIMED_GPU_LATE": "0", "FAULTY_GPU_FILE": f"{work}/fault", "LD_PRELOAD": ""}
        with LocalNode(args.node, work, "node", "--engine", args.engine, "--model", args.model, "--ctx", "1024", "--threads", "1", env=env) as node:
            node.start()
            yield node


def survives(fault: str, problem: str) -> str:
    with machine(fault) as node:
        want = answer(node)
        tensor = row(trial(node), "tensor split")
        assert problem in tensor.get("problem", "") and not tensor.get("kept"), tensor
        assert answer(node) == want
        node.stop()
        node.start()
        assert answer(node) == want and "tensor" not in node.status()["models"][0]["layout"], node.status()
        stored = json.loads((node.data / "layouts.json").read_text())["results"]
        assert any(r.get("tensor") and problem in r["problem"] for r in stored), stored
        assert not node.status()["engine"]["crashes"], node.status()["engine"]
        return str(tensor["problem"])


@check
def a_right_tensor_split_passes() -> None:
    with machine("") as node:
        report = trial(node)
        assert row(report, "tensor split")["measured"]["decode_rate"] > 0, report
        assert not any(r.get("problem") for r in report["layouts"]), report


@check
def crash() -> str:
    return survives("sum-abort", "illegal memory access")


@check
def hang() -> str:
    return survives("sum-hang", "hung")


@check
def wrong_results() -> str:
    return survives("sum-wrong", "differ")


@check
def requests_and_kills() -> str:
    """The tensor split computes wrongly, so an answer that came from it would show."""
    choose = random.Random(args.seed)
    with machine("sum-wrong") as node:
        want = answer(node)
        began = time.monotonic()
        trial(node)
        seconds = time.monotonic() - began
        ended = 0
        for _ in range(args.kills):
            process = start_trial(node)
            time.sleep(choose.uniform(0, seconds))
            assert answer(node) == want
            ended += bool(finish_trial(process).get("interrupted"))

            process = start_trial(node)
            time.sleep(choose.uniform(0, seconds))
            node.kill()
            ended += bool(finish_trial(process).get("interrupted"))
            node.start()
            assert answer(node) == want and "tensor" not in node.status()["models"][0]["layout"], node.status()
        assert ended, "no request and no kill has met a trial"
        return f"{args.kills} requests and {args.kills} kills, of which {ended} ended a trial"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", required=True)
    parser.add_argument("--model", default="tandem-tiny")
    parser.add_argument("--only", help='checks: "a,b", or "^a,b" for all others')
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    sys.exit(run(args.only))
