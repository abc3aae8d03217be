"""Runs `tandem bench --layouts` on a node, and reads its report."""

import json
import subprocess
from typing import Any

from localnode import HANG_SECONDS, LocalNode


def start_trial(node: LocalNode) -> subprocess.Popen[str]:
    command = [node.command[0], "bench", "--layouts", "--json", "--listen", f"{node.host}:{node.port}"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def finish_trial(process: subprocess.Popen[str]) -> Any:
    """Its report, if it printed one."""
    out, err = process.communicate(timeout=600 + HANG_SECONDS)
    return json.loads(out) if out else {"interrupted": True, "outcome": err}


def trial(node: LocalNode) -> Any:
    report = finish_trial(start_trial(node))
    assert not report.get("interrupted"), f"{report}\n{node.logged()[-3000:]}"
    return report


def row(report: Any, layout: str) -> Any:
    rows = [r for r in report["layouts"] if layout in r["layout"]]
    assert rows, report
    return rows[0]
