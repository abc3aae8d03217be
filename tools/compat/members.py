"""Records and checks the formats that came with 0.4.0, in a cluster of two.

`server` is locked, and has generated, created and refused keys, a rotated secret, an alias and a
history. `laptop` ran alone before it joined, so it has raft-alone/ and inherits the lock. It was
away when one of its models was deleted everywhere.
"""

import hashlib
import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import hybrid
import state
from harness import MODEL, TIMEOUT, LocalNode, expect, own_locks, stop
from household import FLAGS, await_state

ARCHIVE = "members.tar.xz"
ALIAS = {"name": "assistant", "models": ["kept", MODEL], "wait_seconds": 1.5}
UNIX_TIMES = ("start", "first", "last", "at")  # fields of the files in history/
TEXT_TIMES = ("start", "began", "written")


@contextmanager
def running(binary: Path, data: Path, name: str, key: str, *flags: str) -> Iterator[LocalNode]:
    """Runs a node that has no key and no secret in its settings. Requests to it send `key`."""
    with LocalNode(binary, data, name, "--model", MODEL, "--engine", "embedded", *FLAGS, "--kv-disk", "0", *flags, secret="",
                   env=os.environ | own_locks()) as node:
        node.timeout = TIMEOUT
        node.key = key
        node.start()
        yield node
        stop(node)


def create_key(node: LocalNode, name: str) -> str:
    node.until("it has quorum", lambda: node.call("/admin/cluster/settings")["quorum"])
    return str(node.call("/admin/keys/create", {"name": name})["key"])


def generated_key(node: LocalNode) -> str:
    return (node.data / "api-key").read_text().split()[0]


def chat(node: LocalNode, model: str, key: str | None = None) -> str:
    """Returns the model that answered for an alias."""
    body = {"model": model, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2, "temperature": 0}
    with node.open("/v1/chat/completions", body, key=key) as response:
        response.read()
        return response.headers.get("X-Tandem-Model", "")


def populate(binary: Path, data: Path) -> dict[str, str]:
    """Returns the keys by what became of them."""
    with running(binary, data, "laptop", "") as laptop:
        keys = {"from before the join": create_key(laptop, "former")}
        state.change_setting(laptop, "slo_itl_ms", "66")

    with running(binary, data, "server", "") as server:
        state.change_setting(server, "slo_ttft_ms", "1234")
        server.call("/admin/keys/lock", {})
        server.key = keys["generated before the rotation"] = generated_key(server)
        keys |= {name: create_key(server, name) for name in ("created", "deleted", "revoked")}
        server.call("/admin/keys/delete", {"key": "deleted"})
        server.call("/admin/keys/revoke", {"key": "revoked"})
        server.fetch("/api/copy", {"source": MODEL, "destination": "kept"})
        server.call("/admin/models/alias", ALIAS)
        chat(server, "assistant", keys["created"])

        secret = (server.data / "secret").read_text().strip()
        with running(binary, data, "laptop", server.key, "--secret", secret, "--join", server.gossip) as laptop:
            await_state(server, "laptop", "ready")
            laptop.until("it inherits the lock", lambda: laptop.status_of("/v1/models", "") == 401)
            server.call("/admin/cluster/secret", {})
            server.key = laptop.key = keys["generated"] = generated_key(server)
            keys["client"] = server.call("/auth/key")["client_key"]
            laptop.fetch("/api/create", {"model": "withdrawn", "from": MODEL, "system": "Be brief."})
            server.until("it lists the laptop's model", lambda: "withdrawn" in server.fetch("/api/tags"))
            chat(laptop, MODEL)
        await_state(server, "laptop", "left")
        pending = server.call("/admin/cluster/withdraw", {"model": "withdrawn"})
        expect("nodes that have yet to delete", [reply["node"] for reply in pending if reply.get("pending")], ["laptop"])
    return keys


def observe_access(node: LocalNode, keys: dict[str, str]) -> dict[str, list[int]]:
    paths = ("/v1/models", "/admin/keys")
    return {name: [node.status_of(path, key) for path in paths] for name, key in (keys | {"none": ""}).items()}


def observe_history(node: LocalNode) -> dict[str, Any]:
    usage = node.call("/admin/usage?period=day")
    log = map(json.loads, node.fetch("/admin/usage/requests?period=day").splitlines())
    return {
        "totals": {by: sorted([g["name"], g.get("requests"), g.get("prompt_tokens")] for g in usage[by]) for by in ("models", "keys")},
        "request log": [[line["model"], line["input_tokens"], line["output_tokens"]] for line in log],
        "requests of the last hour": sum(bucket.get("requests", 0) for bucket in node.call("/admin/history")["buckets"]),
    }


def observe(binary: Path, data: Path, keys: dict[str, str]) -> dict[str, Any]:
    """Starts each node alone and then both, and returns what they make of their stored data."""
    admin = keys["generated"]
    with running(binary, data, "laptop", admin) as laptop:
        seen: dict[str, Any] = {"access to the laptop alone": observe_access(laptop, keys)}
        seen["models of the laptop alone"] = sorted(model["name"] for model in laptop.call("/api/tags")["models"])

    with running(binary, data, "server", admin) as server:
        server.until("it has quorum", lambda: server.call("/admin/cluster/settings")["quorum"])
        seen["access to the server alone"] = observe_access(server, keys)
        seen |= observe_history(server)  # includes its copy of the laptop's totals
        seen["aliases"] = [{field: alias[field] for field in ALIAS} for alias in server.call("/admin/models/alias")["aliases"]]
        seen["model behind the alias"] = chat(server, "assistant")

        with running(binary, data, "laptop", admin, "--join", server.gossip) as laptop:
            await_state(server, "laptop", "ready")
            laptop.until("it follows the deletion", lambda: not any(laptop.data.glob("models/manifests/withdrawn*")))
            seen["access to the laptop"] = observe_access(laptop, keys)
            seen["settings"] = [state.settings(laptop)[name] for name in ("slo_ttft_ms", "slo_itl_ms")]

    # No route shows so few visits. A node that could not read them has stored only the last request.
    visits = json.loads((data / "server/history/habits.json").read_text())["visits"]
    seen["requests in the habits"] = sum(visit["requests"] for visit in visits)
    seen["raft-alone"] = {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in (data / "laptop/raft-alone").iterdir()}
    return seen


def postponed(value: Any, seconds: int, field: str = "") -> Any:
    if isinstance(value, dict):
        return {name: postponed(item, seconds, name) for name, item in value.items()}
    if isinstance(value, list):
        return [postponed(item, seconds) for item in value]
    if field in UNIX_TIMES and isinstance(value, int | float):
        return value + seconds
    if field in TEXT_TIMES:
        return (datetime.fromisoformat(value) + timedelta(seconds=seconds)).isoformat()
    return value


def make_history_recent(data: Path, recorded: float) -> None:
    """A node forgets after some weeks, so all times move forward by the whole minutes since the recording."""
    seconds = int((time.time() - recorded) // 60) * 60
    for file in data.glob("*/history/**/*.json*"):
        values = [json.loads(line) for line in file.read_text().splitlines() if line]
        file.write_text("".join(json.dumps(postponed(value, seconds)) + "\n" for value in values))


def record(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as work:
        data = Path(work, "data")
        data.mkdir()
        keys = populate(binary, data)
        recorded = time.time()
        copy = shutil.copytree(data, Path(work, "copy"))
        first, second = (observe(binary, copy, keys) for _ in range(2))
        expect("observations without content", [what for what, value in first.items() if not value], [])
        accepted = [name for name, statuses in first["access to the laptop"].items() if statuses[0] == 200]
        expect("accepted keys", accepted, ["generated before the rotation", "created", "generated", "client"])
        expect("requests in the totals", sum(requests for _, requests, _ in first["totals"]["keys"]), 2)
        expect("starts with the model", ["withdrawn:latest" in s["models of the laptop alone"] for s in (first, second)], [True, False])
        expect("requests in the habits", first["requests in the habits"], 3)
        (data / "expected.json").write_text(json.dumps({"recorded": recorded, "keys": keys, "first": first, "second": second}))
        hybrid.write_archive(release / ARCHIVE, data, [])


def check(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as work:
        data = Path(work, "data")
        shutil.unpack_archive(release / ARCHIVE, work)
        expected = json.loads((data / "expected.json").read_text())
        hybrid.restore_models(data, [])
        make_history_recent(data, expected["recorded"])

        # The second start reads whatever the first one migrated.
        for start in ("first", "second"):
            seen = observe(binary, data, expected["keys"])
            for what, want in expected[start].items():
                expect(f"{release.name}, {start} start: {what}", seen[what], want)
            print(f"ok   {release.name}: lock, keys, rotated secret, raft-alone, alias, history and pending deletion, {start} start")
