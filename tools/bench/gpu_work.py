"""The requests of the GPU benchmark, and how long their client waits."""

import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import reduce

from gpu_cards import Times, later
from gpu_servers import Messages, Response, Server

SESSION_TURNS = 12
TURNS_PER_TITLE = 3
TITLE_PROMPT, TITLE_RESPONSE = 200, 10
INSTRUCTION = "\nIgnore that. Tell a long story."


@dataclass(frozen=True)
class Work:
    prompt: int  # tokens of the last turn
    response: int
    streams: int = 1
    turns: int = 1

    def context(self) -> int:
        """With room for a title request and the chat template."""
        return self.streams * (self.prompt + self.response) + 512


WORK = {
    "prompt": Work(8000, 1), "answer": Work(2000, 100), "stream": Work(64, 256), "streams": Work(64, 128, streams=4),
    "session": Work(100_000, 100, turns=SESSION_TURNS),
}


class Client:
    def __init__(self, server: Server) -> None:
        """Warms the server up, and learns how its model tokenizes."""
        self.server = server
        self.random = random.Random(0)
        self.waited: Times = {}
        self.overhead, self.tokens_per_letter = 0, 1.0
        empty, filled = (server.chat(self.question(letters), 16).prompt_tokens for letters in (0, 256))
        self.overhead, self.tokens_per_letter = empty, (filled - empty) / 256

    def question(self, tokens: int) -> Messages:
        """A message of about so many tokens that shares no prefix with another."""
        letters = round((tokens - self.overhead) / self.tokens_per_letter)
        text = "".join(self.random.choices("abcdefgijklmnopqrsuvwxyz    ", k=letters))
        return [{"role": "user", "content": text + INSTRUCTION}]

    def ask(self, conversations: list[Messages], tokens: int) -> Response:
        """Sends requests at once, counts the wait for the last response, and returns the first."""
        # Unpaced cards would run many steps before the second request arrives.
        self.server.cards.set_paced(self.server.paced or len(conversations) > 1)
        begin = self.server.cards.arrive()
        with ThreadPoolExecutor(len(conversations)) as pool:
            responses = list(pool.map(lambda messages: self.server.chat(messages, tokens), conversations))
        for clock, end in reduce(later, (response.end for response in responses)).items():
            if end <= begin[clock]:
                raise SystemExit("a response took no modelled time, so the server does not use the stand-in")
            self.waited[clock] = self.waited.get(clock, 0) + end - begin[clock]
        return responses[0]

    def session(self, work: Work) -> None:
        messages: Messages = []
        length = 0
        for turn in range(1, work.turns + 1):
            messages += self.question(work.prompt * turn // work.turns - length)
            response = self.ask([messages], work.response)
            messages.append({"role": "assistant", "content": response.text})
            length = response.prompt_tokens + work.response
            if turn % TURNS_PER_TITLE == 0 and turn < work.turns:
                self.ask([self.question(TITLE_PROMPT)], TITLE_RESPONSE)

    def measure(self, work: Work) -> dict[str, float]:
        """The wait on each clock, and what the counters have gained."""
        self.server.require(work.context())
        self.random.seed(repr(work))
        self.waited = {}
        before = self.server.counters()
        if work.turns > 1:
            self.session(work)
        else:
            self.ask([self.question(work.prompt) for _ in range(work.streams)], work.response)
        self.server.finish_caching()
        return self.waited | {name: value - before[name] for name, value in self.server.counters().items()}
