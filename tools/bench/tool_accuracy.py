"""Scores tool calls on the Berkeley Function Calling Leaderboard: tandem, tandem without a grammar, and llama-server.

    tool_accuracy.py --bfcl DIR --model FILE.gguf [--items 300] [--responses FILE]

Each item is asked as it is, and with its schemas' properties sorted by name. It fails if the grammar turns a right call
into a wrong one, or if tandem scores lower than llama-server apart from near ties. The model must write calls as JSON.
"""

import argparse
import hashlib
import json
import math
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Lock
from typing import Any

import bfcl
from bfcl import Call, Item
from peer_servers import SLOTS, LlamaServer, Mode, Server, Tandem
from peer_setup import ROOT, Setup

MAX_TOKENS = 320
NEAR_TIE = 2  # the largest ratio of two tokens' probabilities that rounding is known to reverse
GREEDY = {"temperature": 0, "repeat_penalty": 1}
OURS, FREE, PEER = "tandem", "no grammar", "llama-server"


class Responses:
    """Sends each request once, and appends its response to a file, from which a later run resumes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.lock = Lock()
        self.known: dict[str, Any] = dict(bfcl.read_lines(path)) if path.exists() else {}

    def get(self, server: Server, route: str, body: dict[str, object]) -> Any:
        key = f"{server.name} {hashlib.sha256(json.dumps([server.model, route, body]).encode()).hexdigest()}"
        if key not in self.known:
            response = next(server.post(route, body))
            with self.lock, self.path.open("a") as out:
                self.known[key] = response
                print(json.dumps([key, response]), file=out)
        return self.known[key]

    def chat(self, server: Server, item: Item) -> list[Call]:
        body = GREEDY | {"messages": item.messages, "tools": item.tools, "max_tokens": MAX_TOKENS}
        message = self.get(server, "/v1/chat/completions", dict(body))["choices"][0]["message"]
        functions = [call["function"] for call in message.get("tool_calls") or []]
        return [Call(f["name"], parsed(f["arguments"])) for f in functions]

    def raw(self, server: Server, item: Item, probabilities: int = 0) -> Any:
        """Continues the server's own prompt without a grammar."""
        prompt = self.get(server, "/apply-template", {"messages": item.messages, "tools": item.tools})["prompt"]
        return self.get(server, "/completion", GREEDY | {"prompt": prompt, "n_predict": MAX_TOKENS, "n_probs": probabilities})


def parsed(arguments: str) -> Any:
    try:
        return json.loads(arguments)
    except ValueError:  # cut off by the token limit
        return None


def parting(responses: Responses, ours: Server, peer: Server, item: Item) -> tuple[bool, str]:
    """Where the two servers part without grammars, and whether that is a near tie for either."""
    steps = [responses.raw(server, item, 5)["completion_probabilities"] for server in (ours, peer)]
    for a, b in zip(*steps, strict=False):
        if a["id"] == b["id"]:
            continue
        pairs = [(math.exp(own["logprob"]), probability(own, other["id"])) for own, other in ((a, b), (b, a))]
        text = "; ".join(f"{name} {first:.2f} against {second:.2f}" for name, (first, second) in zip((OURS, PEER), pairs, strict=True))
        return any(first <= NEAR_TIE * second for first, second in pairs), f"{a['token']!r} or {b['token']!r}: {text}"
    return False, "the same tokens without grammars"


def probability(step: Any, token: int) -> float:
    return next((math.exp(other["logprob"]) for other in step["top_logprobs"] if other["id"] == token), 0)


def ask(responses: Responses, ours: Server, peer: Server, variants: list[list[Item]]) -> dict[str, list[list[bool]]]:
    """For each competitor, variant and item: whether it is right. An item's requests follow each other, for the cache."""
    def ask_peer(forms: tuple[Item, ...]) -> list[bool]:
        return [item.is_right(responses.chat(peer, item)) for item in forms]

    def ask_ours(forms: tuple[Item, ...]) -> list[tuple[bool, bool]]:
        return [(item.is_right(responses.chat(ours, item)), item.is_right(bfcl.calls_in(responses.raw(ours, item)["content"])))
                for item in forms]

    items = list(zip(*variants, strict=True))
    with ThreadPoolExecutor(SLOTS) as our_pool, ThreadPoolExecutor(SLOTS) as peer_pool:
        pending = peer_pool.map(ask_peer, items)
        own = list(our_pool.map(ask_ours, items))
        theirs = list(pending)
    indexes = range(len(variants))
    return {OURS: [[row[v][0] for row in own] for v in indexes], FREE: [[row[v][1] for row in own] for v in indexes],
            PEER: [[row[v] for row in theirs] for v in indexes]}


def report(responses: Responses, ours: Server, peer: Server, items: list[Item], right: dict[str, list[bool]]) -> bool:
    """Prints the scores and the differences of one variant, and returns whether it passes."""
    print(f"| Category | Items | {' | '.join(right)} |\n|---|---|---|---|---|")
    for category in [*bfcl.CATEGORIES, "all"]:
        chosen = [i for i, item in enumerate(items) if category in (item.category, "all")]
        print(f"| {category} | {len(chosen)} | {' | '.join(str(sum(r[i] for i in chosen)) for r in right.values())} |")
    spoiled = 0
    lead = 0
    for i, item in enumerate(items):
        if right[FREE][i] and not right[OURS][i]:
            spoiled += 1
            print(f"{item.id}: the grammar made it wrong: {responses.chat(ours, item)}")
        if right[OURS][i] != right[PEER][i]:
            tie, where = parting(responses, ours, peer, item)
            lead += 0 if tie else right[OURS][i] - right[PEER][i]
            print(f"{item.id}: only {OURS if right[OURS][i] else PEER} is right; {'near tie, ' if tie else ''}{where}")
    print(f"Made wrong by the grammar: {spoiled}. Lead over llama-server apart from near ties: {lead}.")
    return spoiled == 0 and lead >= 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bfcl", type=Path, required=True, help="the directory bfcl_eval/data of the leaderboard")
    parser.add_argument("--model", type=Path, required=True)
    parser.add_argument("--node", type=Path, default=ROOT / "bin/node")
    parser.add_argument("--engine", type=Path, default=ROOT / "build/engine")
    parser.add_argument("--items", type=int, default=300)
    parser.add_argument("--threads", type=int, default=1, help="of each server; the two run at once")
    parser.add_argument("--responses", type=Path, help="a file that keeps all responses, so that a run can resume")
    args = parser.parse_args()
    items = bfcl.sample(args.bfcl, args.items)
    variants = {"As published": items, "Properties sorted by name": [item.with_sorted_properties() for item in items]}
    model = args.model.resolve()
    with tempfile.TemporaryDirectory(prefix="tandem-tools-") as work:
        setup = Setup(args.node.resolve(), args.engine.resolve(), model.parent, Path(work), args.threads, 4, None)
        responses = Responses(args.responses or Path(work, "responses"))
        with (Tandem("embedded", setup, [model.stem], Mode()) as ours,
              LlamaServer(PEER, setup, [model.stem], Mode()) as peer):
            right = ask(responses, ours, peer, list(variants.values()))
            passed = []
            for v, (title, variant) in enumerate(variants.items()):
                print(f"\n{title}:\n")
                passed.append(report(responses, ours, peer, variant, {name: r[v] for name, r in right.items()}))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
