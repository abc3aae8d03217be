"""Lists what clients depend on, one item a line: commands, flags, routes, JSON fields and metrics."""

import re
import subprocess
import urllib.error
from collections.abc import Iterable, Iterator
from pathlib import Path

from harness import MODEL, TIMEOUT, LocalNode, once

CHAT = {"model": MODEL, "messages": [{"role": "user", "content": "Hello"}], "stream": False}
SAMPLES: dict[str, object] = {
    "/v1/chat/completions": CHAT | {"max_tokens": 2, "temperature": 0},
    "/v1/completions": {"model": MODEL, "prompt": "Hello", "max_tokens": 2, "temperature": 0},
    "/v1/messages": CHAT | {"max_tokens": 2, "temperature": 0},
    "/api/chat": CHAT | {"options": {"num_predict": 2, "temperature": 0}},
    "/v1/models": None,
    "/api/tags": None,
    "/api/ps": None,
    "/props": None,
    "/admin/status": None,
    "/admin/kv": None,
    "/admin/keys": None,
    "/admin/cluster/settings": None,
    "/admin/usage": None,
    "/auth/key": None,
}
# Whether these fields are present depends on timing or on the machine.
VOLATILE = {"rates", "devices", "ram_ready_bytes", "planner", "load_duration",
            "busy", "advice", "saved", "estimated_saved_seconds", "single_slot_seconds", "queue_seconds_sum"}


def commands(binary: Path, *words: str) -> Iterator[str]:
    """Walks the help pages."""
    text = subprocess.check_output([binary.resolve(), *words, "--help"], text=True, timeout=TIMEOUT)
    name = " ".join(("tandem", *words))
    yield f"command {name}"
    for flags in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text, re.MULTILINE):
        yield from (f"flag {name} {flag}" for flag in flags if flag not in ("", "-h", "--help"))
    yield from (f"environment {variable}" for variable in re.findall(r"\((NODE_\w+)\)", text))
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for word in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        yield from commands(binary, *words, word)


@once
def command_line(binary: Path) -> frozenset[str]:
    return frozenset(commands(binary))


def route_paths(source: Path) -> list[str]:
    return re.findall(r'^\t\t"(/[^"]+)":', (source / "node/api/server.go").read_text(), re.MULTILINE)


def routes(node: LocalNode, paths: Iterable[str]) -> Iterator[str]:
    """Reads each path's methods from the 405 response to a method that no route has."""
    for path in paths:
        try:
            node.open(re.sub(r"\{.*?\}", "x", path.removesuffix("{$}")), method="PATCH").close()
        except urllib.error.HTTPError as e:
            yield from (f"route {path} {method}" for method in re.findall(r"\w+", e.headers.get("Allow", "")))


def field_paths(value: object, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for name in value.keys() - VOLATILE:
            yield f"{path}.{name}"
            yield from field_paths(value[name], f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            yield from field_paths(item, f"{path}[]")


def fields(node: LocalNode) -> Iterator[str]:
    for route, body in SAMPLES.items():
        yield from (f"field {route} {path}" for path in field_paths(node.call(route, body)))


def metrics(source: Path) -> Iterator[str]:
    """Reads the table that TestMetricsPage keeps equal to the registry: /metrics omits unused series."""
    table = (source / "docs/metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(tandem_\w+)` \| (\w+) \|([^|]*)\|", table, re.MULTILINE):
        yield f"metric {name} {kind}"
        yield from (f"label {name} {label}" for label in re.findall(r"\w+", labels))


def collect(binary: Path, node: LocalNode, source: Path, paths: Iterable[str]) -> set[str]:
    return {*command_line(binary), *routes(node, paths), *fields(node), *metrics(source)}
