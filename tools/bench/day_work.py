"""The requests of the day benchmark."""

import json
import random
import time
import urllib.error
from typing import Any

from day_machines import Machines
from day_results import Request
from gpu_cards import PAUSE_SECONDS
from gpu_servers import Messages

RESPONSE = 120
TITLE_PROMPT, TITLE_RESPONSE = 300, 10
TURNS, TURNS_BEFORE_PAUSE, TURNS_PER_TITLE = 13, 10, 4
LONG_PAUSE_SECONDS = 150  # outlasts the minute before an idle trial, and the two for which a long context is kept
RATES_PROMPT, RATES_RESPONSE = 2000, 300  # the turn for which the planner states its rates


class Agent:
    def __init__(self, machines: Machines, seed: int) -> None:
        self.machines = machines
        self.random = random.Random(seed)
        self.requests: list[Request] = []
        self.day = 1
        self.node = ""  # that answered last

    def message(self, role: str, tokens: int) -> dict[str, str]:
        return {"role": role, "content": "".join(self.random.choices("abcdefgijklmnopqrsuvwxyz    ", k=tokens))}

    def ask(self, kind: str, messages: Messages, tokens: int) -> str:
        machines = self.machines
        body = {"model": machines.model, "messages": messages, "max_tokens": tokens, "ignore_eos": True, "temperature": 0,
                "stream": True, "stream_options": {"include_usage": True}}
        machines.rest(PAUSE_SECONDS)
        began = machines.arrive()
        sent = time.time()
        text = ""
        first = end = answered = 0.0
        usage = event = None
        try:
            with machines.entry.open("/v1/chat/completions", body) as stream:
                for event in (json.loads(line[6:]) for line in stream if line.startswith(b"data: {")):
                    for choice in event.get("choices", []):
                        text += choice["delta"].get("content") or ""
                        end = machines.clock()
                    if text and not first:
                        first = end
                        answered = time.time()
                    usage = event.get("usage") or usage
        except urllib.error.HTTPError as e:
            raise SystemExit(f"status {e.code}: {e.read().decode(errors='replace')}") from e
        machines.rested = time.monotonic()
        real = time.time() - sent
        if not usage or usage["completion_tokens"] != tokens:
            raise SystemExit(f"a response of {tokens} tokens ended early, with {event}")
        if end <= began:
            raise SystemExit("a response took no modelled time, so the server does not use the stand-in")
        self.node = machines.responder(len(self.requests))
        prompt = usage["prompt_tokens"]
        request = Request(self.day, kind, prompt, prompt - usage["prompt_tokens_details"]["cached_tokens"], tokens,
                          seconds=end - began, first_token=first - began if machines.cards.paced else None, real=real,
                          loads=machines.loads(self.node, sent, answered), layout=machines.layout(self.node))
        self.requests.append(request)
        print(f"{machines.setup} | {request}", flush=True)
        return text

    def turn(self, kind: str, messages: Messages, added: int, response: int = RESPONSE) -> None:
        messages.append(self.message("user", added))
        messages.append({"role": "assistant", "content": self.ask(kind, messages, response)})

    def title(self) -> None:
        self.turn("title", [], TITLE_PROMPT, TITLE_RESPONSE)

    def growth(self, tokens: int, turns: int) -> list[int]:
        """Tool results of unequal lengths, which with the responses add so many tokens."""
        weights = self.random.choices([1, 1, 2, 3, 6], k=turns)
        return [(tokens - turns * RESPONSE) * weight // sum(weights) for weight in weights]

    def conversation(self, system: dict[str, str]) -> Messages:
        messages = [system]
        self.title()
        self.turn("new chat", messages, 1000)
        self.turn("turn", messages, 3000)
        return messages

    def two_days(self) -> None:
        work = self.machines.setup.work
        system = self.message("system", work.first * 9 // 10)
        messages = [system]
        self.title()
        self.turn("first prompt", messages, work.first // 10)
        for turn, added in enumerate(self.growth(work.longest - work.first, TURNS), 1):
            self.turn("turn", messages, added)
            if turn == TURNS_BEFORE_PAUSE:
                self.machines.rest(LONG_PAUSE_SECONDS)
            if turn == TURNS_BEFORE_PAUSE or turn < TURNS_BEFORE_PAUSE and turn % TURNS_PER_TITLE == 0:
                self.title()
        self.turn("compaction", messages, 300, 4 * RESPONSE)
        messages = [system]
        self.turn("compacted", messages, 2000)
        self.turn("turn", messages, 1500)
        self.conversation(system)

        self.machines.stop()
        self.machines.start()
        self.day = 2
        messages = self.conversation(system)
        for added in self.growth(work.longest - self.requests[-1].prompt, 4):
            self.turn("turn", messages, added)

    def rates(self) -> dict[str, float]:
        """Returns the node's prediction, from before the request that checks it and could correct it."""
        self.turn("load", [], 16, 2)
        self.machines.settle()
        prediction = predicted(*self.machines.loaded(self.node))
        self.turn("rates", [], RATES_PROMPT, RATES_RESPONSE)
        if self.requests[-1].loads:
            raise SystemExit("the model was loaded again for the request, so the prediction was for another layout")
        return prediction


def predicted(model: Any, pipeline: Any) -> dict[str, float]:
    """The planner's tokens/s by phase."""
    plan = pipeline or model
    return {phase: plan[f"{phase}_rate"] for phase in ("prefill", "decode") if plan.get(f"{phase}_rate")}
