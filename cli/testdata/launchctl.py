"""A stand-in for launchctl(1) that really runs the job. Its state is in $LAUNCHCTL_STATE.

As on macOS, bootout returns before the job is gone, and bootstrap fails until then.
"""

import json
import os
import plistlib
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

STATE = Path(os.environ["LAUNCHCTL_STATE"])


def fail(status: int, message: str) -> NoReturn:
    print(message, file=sys.stderr)
    sys.exit(status)


def running(pid: int) -> bool:
    with suppress(OSError):
        threads = list(Path(f"/proc/{pid}/task").iterdir())
        return len(threads) > 1 or Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


def bootstrap(domain: str, file: Path) -> None:
    if STATE.exists() or file.stat().st_mode & 0o022:
        fail(5, "Bootstrap failed: 5: Input/output error")
    job = plistlib.loads(file.read_bytes())
    assert job["Label"] == file.stem and job["RunAtLoad"] and job["KeepAlive"] == {"SuccessfulExit": False}, job
    assert job["ExitTimeOut"] > 50 and "UserName" not in job, job
    env = {**job["EnvironmentVariables"], "TANDEM_TEST_PROGRAM": "1"}
    null = subprocess.DEVNULL
    process = subprocess.Popen(job["ProgramArguments"], env=env, cwd="/", umask=job["Umask"], stdin=null, stdout=null, stderr=null)
    STATE.write_text(json.dumps({"target": f"{domain}/{job['Label']}", "pid": process.pid, "lingers": None}))


def main(verb: str, target: str, *rest: str) -> None:
    if verb == "bootstrap":
        return bootstrap(target, Path(rest[0]))
    if verb == "enable":
        return
    job = json.loads(STATE.read_text()) if STATE.exists() else {}
    if job.get("lingers") == 0 and not running(job["pid"]):
        STATE.unlink()
        job = {}
    if job.get("target") != target:
        fail(113 if verb == "print" else 3, f"Could not find service {target}")
    if verb == "bootout":
        with suppress(ProcessLookupError):
            os.kill(job["pid"], signal.SIGTERM)
        job["lingers"] = 1
    elif verb == "print":
        state = f"state = running\n\tpid = {job['pid']}" if running(job["pid"]) else "state = not running\n\tlast exit code = 0"
        print(f"{target} = {{\n\t{state}\n\truns = 1\n\tresource coalition = {{\n\t\tstate = active\n\t}}\n}}")
        job["lingers"] = job["lingers"] and job["lingers"] - 1
    else:
        fail(1, f"Unrecognized subcommand: {verb}")
    STATE.write_text(json.dumps(job))


main(*sys.argv[1:])
