"""Records and checks the formats that need the stock engine, with a generated hybrid model.

The data directory `whole` has checkpoints, a manifest with settings and an automatic disk budget.
`head` and `stage` have a pipeline's slices, plan and prefix caches. `installed` has an engine.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness import ROOT, TIMEOUT, expect, once, own_locks

sys.path.append(str(ROOT / "tools/e2e"))
from engine_install import pack
from localnode import LocalNode

ARCHIVE = "hybrid.tar.xz"
ENGINE = Path(os.environ.get("TANDEM_TEST_ENGINE", ROOT / "build/engine")).resolve()
ALIGNMENT = 32  # of tensors in a GGUF file
MESSAGES = [{"role": "user", "content": " ".join(f"word{i}" for i in range(60))}]


@once
def go_run(*arguments: str) -> bytes:
    return subprocess.check_output(["go", "run", *arguments], cwd=ROOT, timeout=TIMEOUT)


def generate_model(work: Path, name: str = "hybrid", architecture: str = "qwen35") -> Path:
    path = work / f"{name}.gguf"
    path.write_bytes(go_run("./tools/tinymodel", "-arch", architecture, "-o", "/dev/stdout"))
    return path


def pieces(data: bytes) -> list[bytes]:
    return [data[i : i + ALIGNMENT] for i in range(0, len(data), ALIGNMENT)]


def model_files(data: Path) -> list[Path]:
    return sorted([*data.glob("*/models/blobs/*"), *data.glob("*/models/**/*.gguf")])


def strip_weights(file: Path, index: dict[bytes, int]) -> None:
    """Replaces each piece that a known model has by its distance from there, which compresses well."""
    items = [index[p] - i if p in index else p.hex() for i, p in enumerate(pieces(file.read_bytes()))]
    file.unlink()  # blobs may be hard links
    file.write_text(json.dumps(items))


@once
def restore_weights(stripped: bytes, models: tuple[bytes, ...]) -> bytes:
    """Most files are equal in several nodes and releases."""
    known = known_pieces(models)
    return b"".join(bytes.fromhex(p) if isinstance(p, str) else known[i + p] for i, p in enumerate(json.loads(stripped)))


def known_models(generated: list[Path]) -> tuple[bytes, ...]:
    return tuple(model.read_bytes() for model in (*generated, ROOT / "node/models/builtin/tandem-tiny.gguf"))


@once
def known_pieces(models: tuple[bytes, ...]) -> list[bytes]:
    return [piece for model in models for piece in pieces(model)]


def write_archive(path: Path, data: Path, models: list[Path]) -> None:
    """Archives the data directories without weights and logs."""
    index = {piece: i for i, piece in enumerate(known_pieces(known_models(models)))}
    for file in model_files(data):
        strip_weights(file, index)
    with tarfile.open(path, "w:xz") as archive:
        archive.add(data, "data", filter=lambda member: None if member.name.endswith((".log", ".out")) else member)


def restore_models(data: Path, models: list[Path]) -> None:
    """Restores the weights of an unpacked archive. A modification time of 0 reveals later writes."""
    known = known_models(models)
    for file in model_files(data):
        file.write_bytes(restore_weights(file.read_bytes(), known))
        os.utime(file, (0, 0))


def command(binary: Path, data: Path, *words: str | Path) -> str:
    """No node listens on port 0, so the program works on the data directory itself."""
    return subprocess.check_output([binary, *words, "--data-dir", data], text=True, timeout=TIMEOUT, env=os.environ | {"NODE_LISTEN": "127.0.0.1:0"})


@contextmanager
def cluster(binary: Path, data: Path) -> Iterator[tuple[LocalNode, LocalNode]]:
    """Yields the node with the whole model and the pipeline's head, which are separate clusters."""
    with ExitStack() as stack:

        def start(name: str, secret: str, *flags: str) -> LocalNode:
            node = LocalNode(str(binary), str(data), name, "--secret", f"compat test secret {secret}", "--engine", str(ENGINE), *flags,
                             env=os.environ | own_locks())
            stack.callback(node.stop)
            node.start("--threads", "1", "--self-bench", "off", "--ctx", "1024", "--parallel", "1", "--kv-ram", "64MiB")
            return node

        stage = start("stage", "of the pipeline", "--model", "tandem-tiny")
        head = start("head", "of the pipeline", "--model", "hybrid", "--stages", "2", "--join", stage.gossip)
        yield start("whole", "of one node", "--model", "hybrid"), head


def chat(node: LocalNode, model: str) -> dict[str, Any]:
    usage = node.call("/v1/chat/completions", {"model": model, "messages": MESSAGES, "max_tokens": 2, "temperature": 0})["usage"]
    return {"prompt": usage["prompt_tokens"], "cached": usage["prompt_tokens_details"]["cached_tokens"]}


def observe(binary: Path, data: Path) -> dict[str, Any]:
    """Starts the nodes and returns what they make of their stored data."""
    with cluster(binary, data) as (whole, head):
        shown = whole.call("/api/show", {"model": "persona"})
        seen = {"settings": [shown["system"], shown["parameters"]], "checkpoint": chat(whole, "persona"), "pipeline": chat(head, "hybrid")}
    engines = json.loads(command(binary, data / "installed", "engine", "list", "--json"))
    return seen | {
        "engines": [[e["name"], e["version"], e["backend"]] for e in engines if e["dir"].startswith(str(data))],
        "disk budget": int((data / "whole/kv-disk-budget").read_text()),
        "unreadable files": [line for log in data.glob("*.log") for line in log.read_text().splitlines() if "unreadable" in line],
    }


def record(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        model = generate_model(work)
        for node in ("whole", "head"):
            command(binary, data / node, "pull", model)
        (work / "engine.tar.gz").write_bytes(pack(ENGINE))
        command(binary, data / "installed", "engine", "install", work / "engine.tar.gz")
        with cluster(binary, data) as (whole, head):
            whole.fetch("/api/create", {"model": "persona", "from": "hybrid", "system": "Be brief.", "parameters": {"top_k": 7}})
            chat(whole, "persona")
            chat(head, "hybrid")
        seen = observe(binary, data)
        expect("prefixes were cached", [seen[kind]["cached"] > 0 for kind in ("checkpoint", "pipeline")], [True, True])
        expect("the stage has a sparse slice", any(data.glob("stage/models/slices/*sparse*")), True)
        (data / "expected.json").write_text(json.dumps({"model": hashlib.sha256(model.read_bytes()).hexdigest(), "seen": seen}))

        # The archive holds no weights and no third-party library.
        for file in data.glob("installed/engines/*/**/*.so*"):
            file.write_bytes(b"")
        write_archive(release / ARCHIVE, data, [model])


def check(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        shutil.unpack_archive(release / ARCHIVE, work)
        model, expected = generate_model(work), json.loads((data / "expected.json").read_text())
        expect("digest of tinymodel's qwen35, which must not change", hashlib.sha256(model.read_bytes()).hexdigest(), expected["model"])
        restore_models(data, [model])
        files, budget = model_files(data), expected["seen"].pop("disk budget")

        for start in ("first", "second"):
            seen = observe(binary, data)
            expect("the disk budget did not shrink", seen.pop("disk budget") >= budget, True)
            expect("stored data", seen, expected["seen"])
            expect("slices that were written again", [f for f in files if "slices" in f.parts and f.stat().st_mtime], [])
            print(f"ok   {release.name}: checkpoints, manifest settings, slices, pipeline plan and installed engine, {start} start")
