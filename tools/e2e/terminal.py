"""Runs a command in a terminal of 80 × 24 at which nobody types."""

import fcntl
import os
import pty
import re
import struct
import subprocess
import termios
import threading
from contextlib import suppress

CONTROL_SEQUENCE = re.compile(r"\x1b\[[?\d;]*[A-Za-z]")


class Terminal:
    """The command starts in the environment's HOME, in a session of its own."""

    def __init__(self, command: list[str], env: dict[str, str]) -> None:
        self.screen, device = pty.openpty()
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
        self.process = subprocess.Popen(command, cwd=env["HOME"], env=env, stdin=subprocess.DEVNULL, stdout=device, stderr=device, start_new_session=True)
        os.close(device)
        self.written = b""
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        with suppress(OSError):  # the last process has closed it
            while data := os.read(self.screen, 1 << 16):
                self.written += data
        os.close(self.screen)

    def text(self) -> str:
        """What remains of each line after progress bars have redrawn it."""
        lines = CONTROL_SEQUENCE.sub("", self.written.decode(errors="replace")).split("\r\n")
        return "\n".join(line.rpartition("\r")[2] for line in lines)

    def result(self, seconds: float) -> subprocess.CompletedProcess[str]:
        try:
            self.process.wait(seconds)
        finally:
            self.process.kill()
        self.reader.join(10)
        return subprocess.CompletedProcess(self.process.args, self.process.returncode, self.text(), "")
