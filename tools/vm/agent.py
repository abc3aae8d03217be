"""Runs in a guest: executes the shell commands that arrive on the second serial port, as lines of JSON."""

import json
import os
import subprocess
import tempfile
import threading
import tty
from pathlib import Path


def main() -> None:
    if "systemd.setenv=ADDRESS=10.77.0." not in Path("/proc/cmdline").read_text():
        raise SystemExit("this script runs only in a guest of `make test-vm`")
    descriptor = os.open("/dev/ttyS1", os.O_RDWR | os.O_NOCTTY)
    tty.setraw(descriptor)
    replies = os.fdopen(os.dup(descriptor), "w")
    writing = threading.Lock()

    def execute(call: str, command: str) -> None:
        # Unlike a pipe, a file does not wait for processes that the command leaves running.
        with tempfile.TemporaryFile(dir="/run") as output:
            status = subprocess.call(["bash", "-ec", command], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            output.seek(0)
            reply = {"call": call, "status": status, "output": output.read().decode(errors="replace")}
        with writing:
            print("\n" + json.dumps(reply), file=replies, flush=True)

    for line in os.fdopen(descriptor, "rb"):
        try:
            request = json.loads(line)
        except ValueError:
            continue  # its beginning was sent before the port was open
        threading.Thread(target=execute, args=(request["call"], request["command"])).start()


if __name__ == "__main__":
    main()
