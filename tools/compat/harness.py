"""The settings of the nodes in the compatibility checks."""

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/e2e"))
import netns
from localnode import LocalNode

__all__ = ["GUEST_KEY", "MODEL", "ROOT", "LocalNode", "expect", "netns", "new_node", "start", "stop"]

MODEL = "tandem-tiny"
KEY = "compat-test-owner-key"
GUEST_KEY = "compat-test-guest-key"
TIMEOUT = 90  # seconds, for any request


def expect(what: str, got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"{what}: got {got!r}, want {want!r}")


def new_node(work: Path, name: str, *flags: str) -> LocalNode:
    """One node's data directory and ports, which any binary can be started on."""
    env = {"PATH": os.environ["PATH"], "HOME": str(work)}  # the user's own settings and model caches stay out
    node = LocalNode("", work, name, *flags, "--model", MODEL, "--threads", "1", "--self-bench", "off", "--kv-ram", "64MiB",
                     "--kv-disk", "1GiB", "--api-key", f"guest={GUEST_KEY}", key=KEY, secret="", env=env)
    node.timeout = TIMEOUT
    return node


def start(node: LocalNode, binary: Path) -> None:
    node.command[0] = str(binary.resolve())
    node.launch()
    node.until("it is ready", lambda: node.status_of("/readyz") == 200)


def stop(node: LocalNode) -> None:
    expect(f"exit status of {node.name}", node.stop(), 0)
