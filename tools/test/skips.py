"""Lists what a test run skipped and why: skips.py LOG_DIRECTORY...

A test that one stage skips and another runs is not listed. A script reports a skipped check
by printing "SKIP name: reason".
"""

import json
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

# A test's name and its reason for skipping; None if it ran.
Outcome = tuple[str, "str | None"]  # quoted for macOS's Python 3.9

GO_MESSAGE = re.compile(r"\s+\w+\.go:\d+: (.*)")
NO_REASON = "no reason given"
SKIP_LINES = [
    re.compile(r"\s*\ufe63 (.*?)(?: \([\d.]+ms\))? # (.*)"),  # node --test
    re.compile(r"skip (\S+\.md: .*?) \((.*)\)$"),  # readme.py
    re.compile(r"SKIP (\w+-\d+) +(.*)"),  # case files
    re.compile(r"(?:SKIP|skip) (.*?)(?:: (.*))?$"),
    re.compile(r"(.*?): (?:NOT RUN:|skipped,) (.*)"),  # vuln.sh, kvcrash.py
]
NODE_RAN = re.compile(r"\s*[✔✖] (.*) \([\d.]+ms\)$")


def go_json(lines: Iterable[str]) -> Iterator[Outcome]:
    """Reads the output of `go test -json`. A skip's reason is the test's last message."""
    messages: dict[str, str] = {}
    for event in map(json.loads, lines):
        if "Test" not in event:
            continue
        name = f"{event['Package']} {event['Test']}"
        if m := GO_MESSAGE.match(event.get("Output", "")):
            messages[name] = m[1]
        elif event["Action"] == "skip":
            yield name, messages.get(name, NO_REASON)
        elif event["Action"] in ("pass", "fail"):
            yield name, None


def go_verbose(lines: Iterable[str]) -> Iterator[Outcome]:
    """Reads the output of `go test -v`, which names the package after its tests."""
    messages: dict[str, str] = {}
    pending: list[Outcome] = []
    running = ""
    for line in lines:
        if m := re.match(r"=== (?:RUN|CONT|NAME) +(\S+)", line):
            running = m[1]
        elif m := GO_MESSAGE.match(line):
            messages[running] = m[1]
        elif m := re.match(r"\s*--- (PASS|FAIL|SKIP): (\S+)", line):
            pending.append((m[2], messages.get(m[2], NO_REASON) if m[1] == "SKIP" else None))
        elif m := re.match(r"(?:ok  |FAIL)\t(\S+)", line):
            yield from ((f"{m[1]} {name}", reason) for name, reason in pending)
            pending = []


def scripts(lines: Iterable[str]) -> Iterator[Outcome]:
    for line in lines:
        if m := NODE_RAN.match(line):
            yield m[1], None
        elif m := next(filter(None, (pattern.match(line) for pattern in SKIP_LINES)), None):
            yield m[1], m[2] or NO_REASON


def skipped(*directories: Path) -> dict[str, str]:
    outcomes: list[Outcome] = []
    for path in sorted(path for logs in directories for path in logs.iterdir() if path.is_file()):
        lines = [line for line in path.read_text("utf-8", "replace").split("\n") if line]
        outcomes += go_json(lines) if path.suffix == ".json" else [*go_verbose(lines), *scripts(lines)]
    ran = {name for name, reason in outcomes if reason is None}
    return {name: reason for name, reason in outcomes if reason and name not in ran}


def main() -> None:
    found = skipped(*map(Path, sys.argv[1:]))
    print(f"Skipped ({len(found)}):" if found else "Nothing was skipped.")
    for name, reason in found.items():
        print(f"  {name}: {reason}")


if __name__ == "__main__":
    main()
