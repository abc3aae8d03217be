"""Several models share a cluster whose nodes are too small for all of them.

    household.py --node bin/node --small 135M.gguf --large 360M.gguf --embedder FILE --reranker FILE [--only churn]

churn: a pipeline, two small models and an embedder compete while nodes fail, the leader included.
rag: twenty turns of retrieval, reranking, chat and a title over the manual, while another key indexes.
"""
import argparse
import http.client
import json
import math
import random
import re
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import checks
from churn import MixedClients, add_variants
from cluster import KEY, LIMIT, assemble, cluster, fault
from load import model_name, show
from localnode import LocalNode

args: argparse.Namespace
DOCS = Path(__file__).parents[2] / "docs"
INDEXER_KEY = "the-key-of-the-indexer"
DOCUMENTS = 1000
TURNS = 20


def model_flags(*files: str) -> list[str]:
    return [word for file in files for word in ("--model", str(Path(file).resolve()))]


def loads(nodes: list[LocalNode]) -> Counter[str]:
    return Counter(name for n in nodes for name in re.findall(r"msg=model_loaded model=(\S+)", n.logged()))


def await_models(nodes: list[LocalNode], names: list[str]) -> None:
    for n in nodes:
        n.wait("all list the models", lambda s: all(set(names) <= set(m["models"]) for m in s["cluster"]["members"]))


class HouseholdClients(MixedClients):
    """Its models are the split one, two small ones and the embedder, in this order."""

    def kind(self, i: int) -> str:
        return ("pipeline", "prompts", "choices", "embedding")[i % 4]


@checks.check
def churn() -> str:
    files, rng, counts = model_flags(args.small, args.embedder), random.Random(args.seed), Counter[str]()
    with cluster(args.node, 4, "--model", "tandem-tiny", *files, "--parallel", "2", "--ctx", "512") as nodes:
        first = nodes[0]
        first.start()
        names = [model_name(args.small), "tandem-tiny", *add_variants(nodes, 1), model_name(args.embedder)]
        clients = HouseholdClients(first, names, 16)  # one node without a limit gives the expected responses
        first.stop()
        for n in nodes:
            n.command += ["--memory-limit", "192MiB"]
        assemble(nodes)
        await_models(nodes, names)
        before = loads(nodes)
        clients.start([first], 6)
        first.wait("the large model is split", lambda s: s.get("pipelines"), LIMIT)
        end = time.monotonic() + 60 * args.minutes
        while time.monotonic() < end:
            time.sleep(rng.uniform(0, 6))
            fault(rng, nodes, counts)
        assert clients.finish(LIMIT), first.logged()[-3000:]
        assert len(clients.answers) == len(names), clients.answers
        return f"{args.minutes:g} min; faults: {show(counts)}; loads: {show(loads(nodes) - before)}"


def passages() -> list[str]:
    """The manual's paragraphs."""
    lines = (line for page in sorted(DOCS.glob("*.md")) for line in page.read_text().splitlines())
    return [line[:500] for line in lines if len(line) > 80 and line[0].isalpha()]


def embed(node: LocalNode, texts: list[str], key: str = KEY) -> list[list[float]]:
    with node.open("/v1/embeddings", {"model": model_name(args.embedder), "input": texts}, key=key, timeout=600) as r:
        vectors = [item["embedding"] for item in json.load(r)["data"]]
    assert len(vectors) == len(texts)
    return vectors


def embedding_steps(node: LocalNode) -> int:
    pattern = rf'(?m)^tandem_engine_steps_total\{{model="{model_name(args.embedder)}"\}} (\S+)$'
    return int(sum(map(float, re.findall(pattern, node.fetch("/metrics")))))


def query(nodes: list[LocalNode], entry: LocalNode, text: str) -> tuple[list[float], int, float]:
    """Embeds a text. Also returns the other batches that its node finished meanwhile, and the seconds."""
    connection, begin = http.client.HTTPConnection(entry.host, entry.port, timeout=LIMIT), time.monotonic()
    body = json.dumps({"model": model_name(args.embedder), "input": text})
    connection.request("POST", "/v1/embeddings", body, {"Authorization": f"Bearer {KEY}", "Content-Type": "application/json"})
    before = {n.name: embedding_steps(n) for n in nodes}
    with connection.getresponse() as response:
        seconds, name = time.monotonic() - begin, response.headers["X-Tandem-Node"]
        assert response.status == 200, response.read()
        steps = embedding_steps(next(n for n in nodes if n.name == name)) - before[name]
        return json.load(response)["data"][0]["embedding"], max(0, steps - 1), seconds


def chat(node: LocalNode, file: str, text: str, tokens: int) -> tuple[str, str]:
    """The response, and the stages that computed it."""
    body = {"model": model_name(file), "messages": [{"role": "user", "content": text}], "max_tokens": tokens, "temperature": 0}
    with node.open("/v1/chat/completions", body) as r:
        return json.load(r)["choices"][0]["message"]["content"], r.headers.get("X-Tandem-Stages", "")


def index_until(over: threading.Event, node: LocalNode, documents: list[str]) -> int:
    """Indexes the documents again and again, so that every turn meets the job."""
    rounds = 0
    while not over.is_set():
        embed(node, documents, INDEXER_KEY)
        rounds += 1
    return rounds


@checks.check
def rag() -> str:
    rng, texts, over = random.Random(args.seed), passages(), threading.Event()
    corpus, documents = rng.sample(texts, 100), [text[:200] for text in rng.choices(texts, k=DOCUMENTS)]
    files = args.small, args.large, args.embedder, args.reranker
    flags = "--ctx", "auto", "--parallel", "auto", "--memory-limit", args.memory_limit, "--api-key", f"indexer={INDEXER_KEY}"
    with cluster(args.node, 3, *model_flags(*files), *flags) as nodes, ThreadPoolExecutor(1) as background:
        assemble(nodes)
        await_models(nodes, [model_name(file) for file in files])
        vectors = embed(nodes[0], corpus)
        for n in nodes:  # a node hashes its file on first use, which would count as waiting for batches
            embed(n, corpus[:1])
        indexer = background.submit(index_until, over, nodes[-1], documents)
        waits, seconds, found, settled = list[int](), list[float](), 0, Counter[str]()
        try:
            for turn, wanted in enumerate(corpus[:TURNS]):
                entry, question = rng.choice(nodes), " ".join(wanted.split()[:12]) + "?"
                vector, waited, took = query(nodes, entry, question)
                nearest = sorted(zip(corpus, vectors, strict=True), key=lambda pair: math.dist(pair[1], vector))[:5]
                ranked: Any = entry.call("/v1/rerank", {"model": model_name(args.reranker), "query": question,
                                                        "documents": [text for text, _ in nearest]})
                passage = nearest[ranked["results"][0]["index"]][0]
                answer, stages = chat(entry, args.large, f"{passage}\n\nExplain: {question}", 16)
                title, _ = chat(entry, args.small, f"Give this a title: {question}", 6)
                assert answer and title and stages.count("=") > 1, (answer, title, stages)
                waits, seconds, found = [*waits, waited], [*seconds, took], found + (passage == wanted)
                if turn == 1:
                    settled = loads(nodes)
        finally:
            over.set()
        rounds, late = indexer.result(), loads(nodes) - settled
        changes = {m["name"]: m.get("memory_changes") for m in nodes[0].status()["cluster"]["members"]}
        assert not late, f"loads after the second turn: {show(late)}\n{json.dumps(changes)}"
        assert max(waits) <= 1, f"batches that each query waited for: {waits}"
        assert found >= 0.9 * TURNS, f"{found} of {TURNS} questions found the passage that they quote"
        return (f"loads until the second turn: {show(settled)}; none later. Queries waited for {sum(waits)} batches, "
                f"at most {max(waits)} and {max(seconds):.2f} s each, beside {rounds} x {DOCUMENTS} documents; "
                f"{found} of {TURNS} found their passage")


def main() -> int:
    global args
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for flag in "node", "small", "large", "embedder", "reranker":
        parser.add_argument(f"--{flag}", required=True)
    parser.add_argument("--minutes", type=float, default=10, help="of churn")
    parser.add_argument("--memory-limit", default="640MiB", help="of each node in rag")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", help="checks to run, as a,b; or to omit, as ^a,b")
    args = parser.parse_args()
    return int(checks.run(args.only))


if __name__ == "__main__":
    sys.exit(main())
