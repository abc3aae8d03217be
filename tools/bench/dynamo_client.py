"""Sends the same requests to several routers at once, with little work per token."""

import asyncio
import itertools
import json
import random
import re
import string
import time
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from dynamo_results import Answer
from dynamo_workload import BLOCK_TOKENS, Request

MODEL = "m"
# With its space, a word is one token for Dynamo, and the four bytes that tandem takes for one.
WORDS = ["".join(letters) for letters in itertools.product(string.ascii_lowercase, repeat=3)]
FIRST_TEXT = re.compile(rb'"text":\s*"[^"]')
TIMEOUT_SECONDS = 900  # at speed 1
TICK_SECONDS = 0.02


def write_model(directory: Path) -> None:
    """A tokenizer and a configuration, which is all that Dynamo needs of a model."""
    vocabulary = {token: i for i, token in enumerate(["<unk>", "<eos>", *WORDS])}
    directory.mkdir()
    (directory / "tokenizer.json").write_text(json.dumps({
        "model": {"type": "WordLevel", "unk_token": "<unk>", "vocab": vocabulary},
        "pre_tokenizer": {"type": "WhitespaceSplit"}, "added_tokens": [], "version": "1.0"}))
    (directory / "tokenizer_config.json").write_text(json.dumps({
        "chat_template": "{{ messages | map(attribute='content') | join(' ') }}", "eos_token": "<eos>"}))
    (directory / "config.json").write_text(json.dumps({
        "model_type": "llama", "architectures": ["LlamaForCausalLM"], "vocab_size": len(vocabulary), "eos_token_id": 1,
        "max_position_embeddings": 65536}))


@cache
def words(name: str, count: int) -> str:
    return " ".join(random.Random(name).choices(WORDS, k=count))


def encode(request: Request) -> bytes:
    """HTTP/1.0 has no chunked encoding, so the response needs no parser."""
    parts = [words(f"block {name}", BLOCK_TOKENS) for name in request.blocks]
    parts.append(words(f"rest {request}", request.prompt_tokens - BLOCK_TOKENS * len(request.blocks)))
    body = json.dumps({"model": MODEL, "prompt": " ".join(parts).strip(), "max_tokens": request.output_tokens,
                       "stream": True, "stream_options": {"include_usage": True}})
    return (f"POST /v1/completions HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}").encode()


class Response(asyncio.Protocol):
    def __init__(self) -> None:
        self.data = bytearray()
        self.first_token_at: float | None = None
        self.closed: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self.data += data
        if self.first_token_at is None and FIRST_TEXT.search(self.data):
            self.first_token_at = time.monotonic()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.closed.done():
            self.closed.set_result(time.monotonic())


@dataclass
class Client:
    ports: dict[str, int]  # by router
    speed: float  # of the workers; times are scaled back to speed 1
    answers: dict[str, list[Answer]] = field(default_factory=dict)
    lateness_ms: list[float] = field(default_factory=list)

    async def ask(self, router: str, request: Request, message: bytes) -> Answer:
        sent = time.monotonic()
        loop = asyncio.get_running_loop()
        transport, response = await loop.create_connection(Response, "127.0.0.1", self.ports[router])
        try:
            transport.write(message)
            ended = await asyncio.wait_for(response.closed, TIMEOUT_SECONDS / self.speed)
        finally:
            transport.close()
        last = next((line for line in reversed(response.data.splitlines()) if b'"prompt_tokens"' in line), None)
        if last is None or response.first_token_at is None:
            raise ValueError(f"an incomplete response ends with {bytes(response.data[-300:])!r}")
        usage = json.loads(last.removeprefix(b"data:"))["usage"]
        if (usage["prompt_tokens"], usage["completion_tokens"]) != (request.prompt_tokens, request.output_tokens):
            raise ValueError(f"usage {usage}; expected {request.prompt_tokens} and {request.output_tokens} tokens")
        itl_ms = 1000 * self.speed * (ended - response.first_token_at) / (request.output_tokens - 1)
        cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens") or 0
        return Answer(self.speed * (response.first_token_at - sent), itl_ms, request.prompt_tokens, cached)

    async def record(self, router: str, request: Request, message: bytes) -> None:
        try:
            self.answers[router].append(await self.ask(router, request, message))
        except (OSError, ValueError) as error:
            print(f"  {router} failed a request: {error!r}")

    async def watch_lateness(self) -> None:
        """A late event loop delays both the requests and the timestamps of their tokens."""
        while True:
            due = time.monotonic() + TICK_SECONDS
            await asyncio.sleep(TICK_SECONDS)
            self.lateness_ms.append(1000 * (time.monotonic() - due))

    async def send(self, requests: list[Request]) -> None:
        messages, routers = [encode(request) for request in requests], list(self.ports)
        self.answers = {router: [] for router in routers}
        start = time.monotonic()
        watcher = asyncio.create_task(self.watch_lateness())
        async with asyncio.TaskGroup() as tasks:
            for request, message in zip(requests, messages):
                await asyncio.sleep(start + request.at / self.speed - time.monotonic())
                for router in random.sample(routers, len(routers)):  # none is always first
                    tasks.create_task(self.record(router, request, message))
        watcher.cancel()
