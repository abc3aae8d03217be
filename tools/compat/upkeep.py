"""Records and checks the formats that came with 0.5.0, in a cluster of two.

`desk` is the voter, and has an open upgrade order and an unrevoked key that `attic` has missed. While
`desk` was stopped, `attic` followed an order of its own, and revoked and deleted keys, which no Raft
state records. It also has stored settings, a trash, recent requests and a whole-sequence state.
"""

import hashlib
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import hybrid
from harness import KEY, MODEL, TIMEOUT, LocalNode, expect, own_locks, stop
from household import await_state, digests
from members import create_key

ARCHIVE = "upkeep.tar.xz"
UPGRADE = "/admin/cluster/upgrade"
FLAGS = ("--model", MODEL, "--threads", "1", "--self-bench", "off", "--parallel", "1", "--replica-disk", "0", "--kv-disk", "1GiB")
SETTINGS = {"ctx": ["768"], "kv-ram": ["64MiB"], "keep-alive": ["2h"], "allow-host": ["ai.test", "nas.test"]}
REQUEST_FIELDS = ("id", "endpoint", "model", "status", "began", "key", "node", "prompt_tokens", "completion_tokens", "seconds")
ROUNDING = 0.01  # the largest difference between the log-probabilities of two CPUs or versions
NOBODY = 65534


def new_node(binary: Path, data: Path, name: str, *flags: str) -> LocalNode:
    node = LocalNode(binary, data, name, "--engine", str(hybrid.ENGINE), *FLAGS, *flags, key=KEY, secret="compat test secret of upkeep",
                     env=os.environ | own_locks())
    node.timeout = TIMEOUT
    return node


@contextmanager
def running(binary: Path, data: Path, name: str, *flags: str) -> Iterator[LocalNode]:
    with new_node(binary, data, name, *flags) as node:
        node.start()
        yield node
        stop(node)


def version_of(binary: Path) -> str:
    return str(json.loads(subprocess.check_output([binary, "version", "--json"], timeout=TIMEOUT))["version"])


def upgrade(binary: Path, node: LocalNode, *words: str) -> Any:
    command = [str(binary), "upgrade", *words, "--json", "--data-dir", str(node.data), f"--listen={node.host}:{node.port}"]
    return json.loads(subprocess.check_output(command, env=os.environ | {"NODE_API_KEY": KEY}, timeout=TIMEOUT))


def later_release(binary: Path, work: Path) -> Path:
    """Returns a copy of the binary with the major version 9, since a node refuses an order for a lower release."""
    version, copy = version_of(binary).encode(), work / "later"
    copy.write_bytes(binary.read_bytes().replace(version, b"9" + version[1:]))
    copy.chmod(0o755)
    return copy


def service_launcher(binary: Path, work: Path) -> Path:
    """Returns a copy of the binary that a node may not replace, like that of the system service."""
    copy = work / "service/tandem"
    copy.parent.mkdir()
    shutil.copy(binary, copy)
    copy.parent.chmod(0o555)
    if os.geteuid() == 0:
        os.chown(copy, NOBODY, NOBODY)
    return copy


def generate_models(work: Path) -> dict[str, Path]:
    whole = work / "whole.gguf"
    whole.write_bytes(hybrid.go_run("./tools/compat/wholemodel"))
    return {"whole": whole, "letters": hybrid.generate_model(work, "letters")}


def engine_digest() -> str:
    """Identifies the build of llama.cpp without asking the binary under test."""
    libraries = [*hybrid.ENGINE.glob("libllama.so*"), *hybrid.ENGINE.glob("usr/lib/**/libllama.so*")]
    return hashlib.sha256(min(libraries).read_bytes()).hexdigest()


def continue_sequence(node: LocalNode) -> dict[str, Any]:
    """Returns the cached tokens of a prompt, and the highest log-probability after it."""
    body = {"model": "whole", "prompt": list(range(100, 240)), "max_tokens": 1, "temperature": 0, "logprobs": 1}
    response = node.call("/v1/completions", body)
    return {"cached": response["usage"]["prompt_tokens_details"]["cached_tokens"],
            "logprob": response["choices"][0]["logprobs"]["token_logprobs"][0]}


def populate(launcher: Path, later: Path, data: Path, models: dict[str, Path]) -> dict[str, str]:
    """Returns the keys by what became of them."""
    for name in ("desk", "attic"):
        for setting, values in SETTINGS.items():
            hybrid.command(launcher, data / name, "config", "set", setting, *values)
    for model in models.values():
        hybrid.command(launcher, data / "attic", "pull", model)

    with running(launcher, data, "desk") as desk:
        keys = {name: create_key(desk, name) for name in ("kept", "revoked", "deleted", "unrevoked")}
        desk.call("/admin/keys/revoke", {"key": "unrevoked"})
        with running(launcher, data, "attic", "--join", desk.gossip) as attic:
            await_state(desk, "attic", "ready")
            attic.until("it has the keys", lambda: accepted(attic, keys) == ["kept", "revoked", "deleted"])
        await_state(desk, "attic", "left")
        desk.call("/admin/keys/unrevoke", {"key": "unrevoked"})
        order = upgrade(later, desk)
        expect("states in the order of desk", [node["state"] for node in order["nodes"]], ["done", "away"])

    with running(launcher, data, "attic") as attic:
        upgrade(launcher, attic, "allow", order["key"])
        upgrade(later, attic)
        upgrade(later, attic, "cancel")
    for program in [*data.glob("*/upgrade/tandem-*"), *data.glob("*/upgrade/previous")]:
        program.unlink()

    with running(launcher, data, "attic") as attic:
        expect("version of attic", attic.call("/admin/status")["node"]["version"], version_of(launcher))
        for action in ("revoke", "delete"):
            attic.call(f"/admin/keys/{action}", {"key": f"{action}d"})
        for system in ("Be brief.", "Be thorough."):
            attic.fetch("/api/create", {"model": "persona", "from": MODEL, "system": system})
        attic.open("/api/delete?local", {"model": "letters"}, method="DELETE").close()
        continue_sequence(attic)
        attic.until("the state is on disk", lambda: attic.call("/admin/kv")["disk"]["blocks"])
    return keys


def accepted(node: LocalNode, keys: dict[str, str]) -> list[str]:
    return [name for name, key in keys.items() if node.status_of("/v1/models", key) == 200]


def observe_attic(attic: LocalNode, keys: dict[str, str]) -> dict[str, Any]:
    return {
        "stored settings": {s["Name"]: s["Value"] for s in attic.call("/admin/config") if s["Name"] in SETTINGS},
        "context of the loaded model": attic.call("/admin/status")["models"][0]["context"],
        "oldest recent request": [[r.get(field) for field in REQUEST_FIELDS] for r in attic.call("/admin/requests")["requests"][:1]],
        "accepted keys": accepted(attic, keys),
        "trash": sorted([m["name"], m["id"], m["size"], m.get("replaced", False)] for m in attic.call("/admin/models/trash")["models"]),
    }


def restore_trash(attic: LocalNode) -> dict[str, Any]:
    for model in ("letters", "persona"):
        attic.call("/admin/models/restore", {"model": model})
    response = attic.call("/v1/completions", {"model": "letters", "prompt": "Hello", "max_tokens": 1, "ignore_eos": True})
    return {"tokens from the deleted model": response["usage"]["completion_tokens"],
            "system prompt of the replaced model": attic.call("/api/show", {"model": "persona"})["system"]}


def observe_order(desk: LocalNode, attic: LocalNode) -> dict[str, Any]:
    """Waits until desk has offered its order. If attic allows the key, it skips the order and names its own later one."""
    desk.until("attic has answered", lambda: all(n["state"] not in ("away", "waiting") for n in desk.call(UPGRADE)["nodes"]), TIMEOUT)
    order, later = desk.call(UPGRADE), attic.call(UPGRADE).get("issued", "never")[:len("YYYY-MM-DDThh:mm:ss")]
    return {"order": [order["version"], order["key"], [[n["name"], n["state"]] for n in order["nodes"]]],
            "attic names its last attempt": any(later in n.get("detail", "") for n in order["nodes"])}


def observe(binary: Path, data: Path, keys: dict[str, str], last: bool) -> dict[str, Any]:
    """Starts attic and then desk, and returns what they make of their stored data. The last start uses it up."""
    with running(binary, data, "attic") as attic:
        seen = observe_attic(attic, keys)
        seen["sequence"] = continue_sequence(attic)
        if last:
            seen |= restore_trash(attic)
        with running(binary, data, "desk", "--join", attic.gossip) as desk:
            seen |= observe_order(desk, attic)
            desk.until("the revocations have merged", lambda: all(accepted(n, keys) == ["kept", "unrevoked"] for n in (desk, attic)), TIMEOUT)
            if last:  # an order for the running version restarts no node
                seen["key of a new order"] = upgrade(binary, desk)["key"]
    return seen


@contextmanager
def editing(file: Path) -> Iterator[Any]:
    """Yields the value of an upgrade record."""
    envelope = json.loads(file.read_text())
    yield envelope["value"]
    file.write_text(json.dumps(envelope))


def make_recent(data: Path) -> None:
    """The trash expires after a week, and an order after 30 days. The signed part of the order stays as it is."""
    for file in list(data.glob("*/models/trash/*.json")):
        file.rename(file.with_name(f"{int(time.time() * 1000)}-{file.name.partition('-')[2]}"))
    with editing(data / "desk/upgrade/progress.json") as progress:
        progress["issued"] = datetime.now(UTC).isoformat()


def check_trial(binary: Path, data: Path) -> None:
    """The release reads trial.json from the program that it tries, so that must write the same record."""
    file = data / "attic/upgrade/trial.json"
    recorded = json.loads(file.read_text())
    file.unlink()
    environment = os.environ | own_locks() | {"TANDEM_UPGRADE_TRIAL": "1"}
    trial = subprocess.run(new_node(binary, data, "attic").command, env=environment, capture_output=True, text=True, check=False, timeout=TIMEOUT)
    expect(f"{trial.stderr}exit status of the trial", trial.returncode, 0)
    written = json.loads(file.read_text())
    expect("format of trial.json", written["v"], recorded["v"])
    outcome = {field: written["value"].get(field) for field in (*recorded["value"], "error")}
    expect("trial.json", outcome, {"version": version_of(binary), "error": None})


def check_delegation(binary: Path, data: Path) -> None:
    """Points installed.json at the binary as the launcher, and at a script as the upgraded program."""
    script = b"#!/bin/sh\necho delegated\n"
    digest, launcher = hashlib.sha256(script).hexdigest(), binary.stat()
    # A child of another thread could inherit a descriptor that is open for writing, and exec would fail.
    subprocess.run(["install", "/dev/stdin", data / f"attic/upgrade/tandem-{digest}"], input=script, check=True, timeout=TIMEOUT)
    with editing(data / "attic/upgrade/installed.json") as installed:
        stamp = {"path": str(binary.resolve()), "size": launcher.st_size, "modified": int(launcher.st_mtime)}
        installed["launcher"] = {field: stamp[field] for field in installed["launcher"]}
        installed["sha256"] = digest
    for flags in ["--ctx", "a-later-value"], ["--a-later-flag", "on"]:  # only the upgraded program can judge these
        start = subprocess.run([*new_node(binary, data, "attic").command, *flags], capture_output=True, check=False, timeout=TIMEOUT)
        expect(f"output of a start with installed.json and {flags}", start.stdout + start.stderr, b"delegated\n")


def check_sequence(name: str, seen: dict[str, Any], want: dict[str, Any], same_engine: bool) -> None:
    if same_engine or seen["cached"]:
        expect(f"{name}: tokens restored from the whole-sequence state", seen["cached"], want["cached"])
    else:
        print(f"SKIP whole-sequence state of {name}: it is valid only for the build of llama.cpp that recorded it")
    if abs(seen["logprob"] - want["logprob"]) > ROUNDING:
        expect(f"{name}: log-probability after the whole-sequence state", seen["logprob"], want["logprob"])


def record(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        models = generate_models(work)
        keys = populate(service_launcher(binary, work), later_release(binary, work), data, models)
        copy = shutil.copytree(data, work / "copy")
        first = observe(binary, copy, keys, last=False)
        second = observe(binary, copy, keys, last=True)
        expect("observations without content", [what for seen in (first, second) for what, value in seen.items() if not value], [])
        expect("accepted keys", first["accepted keys"], ["kept"])
        expect("tokens restored from the whole-sequence state", first["sequence"]["cached"], 64)
        expected = {"models": digests(models), "engine": engine_digest(), "keys": keys, "first": first, "second": second}
        (data / "expected.json").write_text(json.dumps(expected))
        hybrid.write_archive(release / ARCHIVE, data, list(models.values()))


def check(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        shutil.unpack_archive(release / ARCHIVE, work)
        models, expected = generate_models(work), json.loads((data / "expected.json").read_text())
        expect("digests of the generated models, which must not change", digests(models), expected["models"])
        hybrid.restore_models(data, list(models.values()))
        make_recent(data)
        same_engine = engine_digest() == expected["engine"]

        # The second start reads whatever the first one migrated.
        for start in ("first", "second"):
            seen = observe(binary, data, expected["keys"], last=start == "second")
            for what, want in expected[start].items():
                if what == "sequence":
                    check_sequence(release.name, seen[what], want, same_engine)
                else:
                    expect(f"{release.name}, {start} start: {what}", seen[what], want)
            print(f"ok   {release.name}: stored settings, trash, revocations, upgrade order, recent requests and sequence, {start} start")
        check_trial(binary, data)
        check_delegation(binary, data)
        print(f"ok   {release.name}: trial and installed program of an upgrade")
