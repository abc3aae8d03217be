"""A model that fits on no single node, on three nodes and a spare, against one node.

    python3 tools/e2e/pipeline.py --node bin/node --model FILE.gguf [--engine DIR] [--full]

Checks equal responses, resident weights, the prefix cache after a restart of all stages,
mid-stream kills, and the error when memory runs out. --full runs 50 responses and 20 kills.
"""

import argparse
import json
import re
import tempfile
import time
import urllib.error
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from localnode import LocalNode

WAIT_SECONDS = 300
MIB = 1 << 20


@dataclass
class Response:
    text: str = ""
    error: str = ""
    stages: str = ""
    prompt_tokens: int = 0
    cached_tokens: int = 0
    longest_pause: float = 0


def complete(node: LocalNode, body: dict[str, Any], on_first_token: Callable[[str], None] | None = None) -> Response:
    body = {**body, "stream": True, "ignore_eos": True, "stream_options": {"include_usage": True}}
    try:
        stream = node.open("/v1/completions", body, timeout=WAIT_SECONDS)
    except urllib.error.HTTPError as e:
        return Response(error=e.read().decode())
    result, last = Response(stages=stream.headers.get("X-Tandem-Stages", "")), 0.0
    with stream:
        for line in stream:
            if not line.startswith(b"data: {"):
                continue
            event, now = json.loads(line[6:]), time.monotonic()
            if not last and on_first_token:
                on_first_token(result.stages)
            result.longest_pause, last = max(result.longest_pause, now - (last or now)), now
            result.error += event.get("error", {}).get("message", "")
            result.text += "".join(choice["text"] for choice in event.get("choices", []))
            if usage := event.get("usage"):
                result.prompt_tokens = usage["prompt_tokens"]
                result.cached_tokens = usage["prompt_tokens_details"]["cached_tokens"]
    return result


def mapped_weights(node: LocalNode, model: str) -> int:
    """Resident bytes of model files in the node and its engine workers."""
    tasks = Path(f"/proc/{node.pid}/task")
    pids = [str(node.pid), *(pid for f in tasks.glob("*/children") for pid in f.read_text().split())]
    maps = "".join(Path(f"/proc/{pid}/smaps").read_text() for pid in pids)
    regions = re.findall(r"(?m)^[0-9a-f]+-[0-9a-f]+ (.*)\n(?:.*\n)*?Rss: +(\d+)", maps)
    file = str(Path(model).resolve())  # the kernel names the target of a link
    return sum(int(kib) << 10 for name, kib in regions if file in name or f"/{node.name}/models/" in name)


def require(holds: object, what: str) -> None:
    if not holds:
        raise SystemExit("FAIL " + what)


def stage_nodes(header: str) -> list[str]:
    return re.findall(r"(\w+)=", header)


class Scenario:
    def __init__(self, args: argparse.Namespace, work: str) -> None:
        self.args, self.work = args, work
        self.nodes: dict[str, LocalNode] = {}
        self.name = Path(args.model).stem
        count, tokens = (50, 12) if args.full else (4, 6)
        self.requests = [self.request(f"{i + 2} facts about the sea:", tokens, i) for i in range(count)]
        self.interrupted = [self.request(prompt, 24, i) for i, prompt in enumerate(("Once upon a time", "My best day"))]
        self.long = self.request(list(range(10, 140)), 6, 0)
        self.expected: dict[str, str] = {}

    def request(self, prompt: object, tokens: int, seed: int) -> dict[str, Any]:
        return {"model": self.name, "prompt": prompt, "max_tokens": tokens, "seed": seed, "temperature": seed % 2 * 0.9}

    def add(self, name: str, *flags: str) -> LocalNode:
        common = "--threads 1 --ctx 256 --parallel 2 --batch 64 --kv-ram 64MiB --kv-disk 1GiB --self-bench off --planner off"
        node = LocalNode(self.args.node, self.work, name, *common.split(), "--engine", self.args.engine, *flags)
        self.nodes[name] = node
        node.launch()
        node.wait("it listens", bool)
        return node

    def check(self, request: dict[str, Any], response: Response) -> Response:
        want = self.expected[str(request)]
        require(response.text == want and not response.error, f"one node wrote {want!r}, the pipeline {response}")
        return response

    def settle(self) -> None:
        """Waits until the running nodes are ready and have each other's reports."""
        running = {name for name, node in self.nodes.items() if node.process}
        for name in running:
            self.nodes[name].wait("all are ready", lambda s: s["node"]["ready"] and running <= {
                m["name"] for m in s["cluster"]["members"] if m["state"] == "ready"}, WAIT_SECONDS)

    def start(self) -> None:
        alone = self.add("alone", "--model", self.args.model)
        status = alone.wait("it is ready", lambda s: s["node"]["ready"], WAIT_SECONDS)
        for request in [*self.requests, *self.interrupted, self.long]:
            response = complete(alone, request)
            require(response.text and not response.stages and not response.error, f"one node: {response}")
            self.expected[str(request)] = response.text
        self.nodes.pop("alone").stop()

        # Every stage needs the buffers, so half of the whole is too little for two stages.
        limit = self.args.memory_limit or str(status["models"][0]["memory_bytes"] * 52 // 100)
        first = self.add("a", "--memory-limit", limit, "--model", self.args.model)
        first.wait("it names the missing memory", lambda s: "is missing" in s["node"].get("reason", ""))
        self.add("entry", "--join", first.gossip, "--stages", "off", "--model", "tandem-tiny")
        # The spare joins a running pipeline. In a first plan, four stages can be predicted to be as fast as three.
        for joining in {"b": self.args.model, "c": "tandem-tiny"}, {"d": "tandem-tiny"}:
            for name, model in joining.items():
                self.add(name, "--join", first.gossip, "--memory-limit", limit, "--model", model)
            self.settle()

    def equality(self) -> None:
        entries = list(self.nodes.values())
        plans = {self.check(r, complete(entries[i % len(entries)], r)).stages for i, r in enumerate(self.requests)}
        require(len(plans) == 1 and len(stage_nodes(min(plans))) == 3, f"expected one pipeline of three stages: {plans}")
        print(f"ok {len(self.requests)} greedy and seeded responses equal one node's, on {min(plans)}")

    def weights(self) -> None:
        (pipeline,) = self.nodes["entry"].call("/admin/status")["pipelines"]
        total = sum(stage["weight_bytes"] for stage in pipeline["stages"])
        require(total <= Path(self.args.model).stat().st_size, f"the stages hold {total} bytes, more than the file")
        for stage in pipeline["stages"]:
            resident, share = mapped_weights(self.nodes[stage["node"]], self.args.model), stage["weight_bytes"]
            figures = f"{stage['node']} has {resident / MIB:.1f} MiB of weights resident for a share of {share / MIB:.1f} MiB"
            require(0.5 * share < resident <= 1.2 * share, figures)
            print("ok " + figures)

    def restart(self) -> None:
        before = self.check(self.long, complete(self.nodes["entry"], self.long))
        for node in self.nodes.values():
            node.stop()
        # The head plans as soon as its last stage is back, which is then still loading its own default model.
        late = next(self.nodes[name] for name in stage_nodes(before.stages) if name in ("c", "d"))
        others = [node for node in self.nodes.values() if node is not late]
        for node in others:
            node.launch()
        for node in others:
            node.wait("it listens", bool)
        late.launch()
        self.settle()
        after = self.check(self.long, complete(self.nodes["entry"], self.long))
        require(after.stages == before.stages and after.cached_tokens >= 0.95 * after.prompt_tokens, f"{before}, then {after}")
        print(f"ok {after.cached_tokens} of {after.prompt_tokens} tokens cached after a restart of all nodes")

    def kills(self) -> None:
        """Kills the head and each stage in turn. A kill that comes after the last token is repeated."""
        entry, pauses = self.nodes["entry"], list[float]()

        def kill(stages: str) -> None:
            (pipeline,) = entry.call("/admin/status")["pipelines"]
            self.nodes[[pipeline["head"], *stage_nodes(stages)][len(pauses) % 4]].kill()

        wanted = 20 if self.args.full else 2
        moved = 0
        for _ in range(3 * wanted):
            request = self.interrupted[(moved + moved // 4) % 2]
            response = self.check(request, complete(entry, request, kill))
            for node in self.nodes.values():
                if not node.process:
                    node.launch()
            self.settle()
            moved = sum(bool(r.get("moves")) for r in entry.call("/admin/requests?limit=100")["requests"])
            if moved > len(pauses):
                pauses.append(response.longest_pause)
            if moved == wanted:
                break
        require(moved == len(pauses) == wanted, f"{moved} responses were interrupted, by {len(pauses)} of {wanted} kills")
        print(f"ok {moved} mid-stream kills, same text; median pause {sorted(pauses)[moved // 2]:.1f} s, longest {max(pauses):.1f} s")

    def shortage(self) -> None:
        def kill(_: str) -> None:
            self.nodes["c"].kill()
            self.nodes["d"].kill()

        response = complete(self.nodes["entry"], self.interrupted[0] | {"max_tokens": 240}, kill)
        require("iB of memory is missing" in response.error, str(response))
        print(f"ok an error after {response.longest_pause:.1f} s without a spare: {response.error}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--model", required=True, type=lambda path: str(Path(path).absolute()))
    parser.add_argument("--engine", default="embedded")
    parser.add_argument("--memory-limit", help="of each node; by default enough for a third of the model, not for half")
    parser.add_argument("--full", action="store_true")
    with tempfile.TemporaryDirectory(prefix="tandem-pipeline-") as work:
        s = Scenario(parser.parse_args(), work)
        try:
            for step in (s.start, s.equality, s.weights, s.restart, s.kills, s.shortage):
                step()
        except BaseException:
            for node in s.nodes.values():
                print(f"--- {node.name}\n{node.log.read_text()[-2500:]}")
            raise
        finally:
            for node in s.nodes.values():
                node.kill()


if __name__ == "__main__":
    main()
