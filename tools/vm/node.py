"""The node in a guest, as its user sees it."""

import json
import shlex
from typing import Any, NamedTuple

from guest import Guest, until

MODEL = "story"
BUILTIN = "tandem-tiny"  # as --model, it prevents the download of a default model
BLOCK_TOKENS = 64
SECRET = "the-secret-of-two-guests"
# Speed is not judged, so nothing is measured or computed ahead.
QUIET = "--self-bench off --background-prefill off --planner off --kv-ram 64MiB --kv-disk 256MiB --log-format json"
STORY = "The attic holds a loud machine with a large card. The desk holds a quiet one that never sleeps. "


class Answer(NamedTuple):
    text: str
    logprobs: list[float]  # unlike the text, they change with any fault in the KV
    cached: int  # prompt tokens

    def repeats(self, other: Answer) -> bool:
        return (self.text, self.logprobs) == (other.text, other.logprobs)

    def repeats_from_cache(self, other: Answer) -> bool:
        return self.repeats(other) and self.cached >= BLOCK_TOKENS


def prompt(title: str, repeats: int = 2) -> str:
    return f"{title}. {STORY * repeats}What is tandem?"


def install_archive(guest: Guest) -> None:
    guest.run("tar -C /tmp -xf /share/new.tar.gz; install /tmp/tandem-*/tandem /usr/local/bin")


def install_package(guest: Guest, name: str = "new") -> None:
    guest.run(f"dpkg --install /share/{name}.deb")


def curl(path: str, body: object = None, key: str = "$(cat /var/lib/tandem/api-key 2>/dev/null)") -> str:
    data = "" if body is None else f"-H 'Content-Type: application/json' -d {shlex.quote(json.dumps(body))}"
    return f'curl -sS --fail-with-body -m 380 -H "Authorization: Bearer {key}" {data} http://127.0.0.1:9494{path}'


def call(guest: Guest, path: str, body: object = None) -> Any:
    return json.loads(guest.run(curl(path, body)))


def status(guest: Guest) -> Any:
    return call(guest, "/admin/status")


def states(guest: Guest) -> dict[str, str]:
    return {member["name"]: member["state"] for member in status(guest)["cluster"]["members"]}


def await_ready(guest: Guest) -> None:
    until(f"{guest.name} is ready", lambda: status(guest)["node"]["ready"])


def power_on(guest: Guest) -> None:
    """Boots a guest whose service is enabled, and waits for its node."""
    guest.power_on()
    guest.await_boot()
    await_ready(guest)


def await_cluster(guest: Guest) -> None:
    until("both nodes are ready", lambda: list(states(guest).values()) == ["ready", "ready"])


def question(text: str, model: str = MODEL) -> dict[str, object]:
    messages = [{"role": "user", "content": text}]
    return {"model": model, "messages": messages, "temperature": 0, "max_tokens": 8, "logprobs": True}


def read_answer(response: str) -> Answer:
    answer = json.loads(response)
    choice = answer["choices"][0]
    logprobs = [token["logprob"] for token in choice["logprobs"]["content"]]
    assert choice["message"]["content"] and logprobs, answer
    return Answer(choice["message"]["content"], logprobs, answer["usage"]["prompt_tokens_details"]["cached_tokens"])


def ask(guest: Guest, text: str, model: str = MODEL) -> Answer:
    return read_answer(guest.run(curl("/v1/chat/completions", question(text, model))))


def models(guest: Guest) -> set[str]:
    return {model["id"].split("/")[-1].removesuffix(":latest") for model in call(guest, "/v1/models")["data"]}


def unit_property(guest: Guest, name: str) -> str:
    return guest.run(f"systemctl show tandem --value --property {name}")


def events(guest: Guest, name: str) -> list[Any]:
    """The service's log records with this message."""
    lines = guest.run(f"journalctl --sync; journalctl -u tandem -o cat | grep -F '\"msg\":\"{name}\"' || true")
    return [json.loads(line) for line in lines.splitlines()]


def checks(guest: Guest) -> dict[str, dict[str, str]]:
    """The report of `sudo tandem doctor`, by the name of each check."""
    return {check["name"]: check for check in json.loads(guest.run("tandem doctor --json 2>/dev/null || true"))}
