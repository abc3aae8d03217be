"""Another version of the program, without a second build."""

import json
import subprocess
from pathlib import Path


def version_of(program: Path) -> str:
    return str(json.loads(subprocess.check_output([program, "version", "--json"], timeout=120))["version"])


def newer_program(program: Path) -> bytes:
    """A copy whose version begins with a higher digit."""
    old = version_of(program)
    return program.read_bytes().replace(old.encode(), f"{int(old[0]) + 1}{old[1:]}".encode())
