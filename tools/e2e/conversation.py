"""A ten-turn conversation over source files on two nodes without tuning flags. The model is
unloaded once and both nodes are restarted once; no turn may prefill more than its new tokens
plus one block.

    conversation.py --node bin/node [--model REF] [--tokens 7000]

Without --model the first node gets its default model, as with `make run`.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path

from localnode import LocalNode

TURNS = 10
BLOCK = 64
UNLOAD_BEFORE = 4
RESTART_BEFORE = 8
SOURCES = Path(__file__).resolve().parents[2] / "kvstore"


def excerpt(node: LocalNode, model: str, path: Path, tokens: int) -> str:
    ids = node.call("/tokenize", {"model": model, "content": path.read_text()})["tokens"]
    return str(node.call("/detokenize", {"model": model, "tokens": ids[:tokens]})["content"])


def converse(nodes: list[LocalNode], tokens: int) -> int:
    """Returns the number of turns that computed too much."""
    model = nodes[0].call("/api/ps")["models"][0]["name"]
    files = sorted(SOURCES.glob("*.go"), key=lambda p: -p.stat().st_size)[:TURNS]
    questions = [f"{excerpt(nodes[0], model, p, tokens // TURNS)}\n\nWhat does {p.name} do?" for p in files]
    messages: list[dict[str, str]] = []
    known = failed = 0
    for turn, question in enumerate(questions, 1):
        if turn == UNLOAD_BEFORE:
            print("unloading the model")
            for node in nodes:
                node.call("/api/generate", {"model": model, "keep_alive": 0, "stream": False})
        if turn == RESTART_BEFORE:
            print("restarting both nodes")
            for node in nodes:
                node.stop()
            for node in nodes:
                node.start()
        messages.append({"role": "user", "content": question})
        before, begin = [n.computed() for n in nodes], time.monotonic()
        body = {"model": model, "messages": messages, "max_tokens": 16, "temperature": 0}
        response = nodes[(turn + 1) % 2].call("/v1/chat/completions", body)
        computed = [n.computed() - b for n, b in zip(nodes, before, strict=True)]
        usage = response["usage"]
        new = usage["prompt_tokens"] - known
        ok = 0 < sum(computed) <= new + BLOCK
        failed += not ok
        print(f"{'ok  ' if ok else 'FAIL'} turn {turn}: {usage['prompt_tokens']} tokens, {new} new, "
              f"computed {computed}, {time.monotonic() - begin:.1f} s", flush=True)
        messages.append({"role": "assistant", "content": response["choices"][0]["message"]["content"]})
        known = usage["total_tokens"]
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--model")
    parser.add_argument("--tokens", type=int, default=7000, help="of source code, over all turns")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tandem-conversation-") as work:
        first = LocalNode(args.node, work, "n1", *(["--model", args.model] if args.model else []))
        nodes = [first, LocalNode(args.node, work, "n2", "--join", first.gossip)]
        try:
            for node in nodes:
                node.start()
            failed = converse(nodes, args.tokens)
        finally:
            for node in nodes:
                node.stop()
        if failed:
            for node in nodes:
                print(node.log.read_text(), file=sys.stderr)
    print(f"{TURNS - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
