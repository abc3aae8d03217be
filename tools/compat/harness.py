"""The settings of the nodes in the compatibility checks."""

import os
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/e2e"))
import netns
from localnode import LocalNode

__all__ = ["GUEST_KEY", "MODEL", "ROOT", "LocalNode", "expect", "netns", "new_node", "once", "own_locks", "start", "stop"]

MODEL = "tandem-tiny"
KEY = "compat-test-owner-key"
GUEST_KEY = "compat-test-guest-key"
TIMEOUT = 600  # seconds after which a request, command or wait counts as hung
LOCKS = tempfile.TemporaryDirectory()  # removed at exit



def once[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Caches results. Unlike with functools.cache, concurrent callers wait for the first."""
    cached: Callable[..., T] = cache(function)
    lock = threading.Lock()

    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with lock:
            return cached(*args, **kwargs)

    return call


def expect(what: str, got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"{what}: got {got!r}, want {want!r}")


def own_locks() -> dict[str, str]:
    """Returns the variable that gives a node its own lock files. Nodes that share them load their models in turn."""
    return {"TMPDIR": tempfile.mkdtemp(dir=LOCKS.name)}


def new_node(work: Path, name: str, *flags: str) -> LocalNode:
    """One node's data directory and ports, which any binary can be started on."""
    env = {"PATH": os.environ["PATH"], "HOME": str(work)}  # the user's own settings and model caches stay out
    node = LocalNode("", work, name, *flags, "--model", MODEL, "--threads", "1", "--self-bench", "off", "--kv-ram", "64MiB",
                     "--kv-disk", "1GiB", "--api-key", f"guest={GUEST_KEY}", key=KEY, secret="", env=env | own_locks())
    node.timeout = TIMEOUT
    return node


def start(node: LocalNode, binary: Path) -> None:
    node.command[0] = str(binary.resolve())
    node.launch()
    node.until("it is ready", lambda: node.status_of("/readyz") == 200)


def stop(node: LocalNode) -> None:
    expect(f"exit status of {node.name}", node.stop(), 0)
