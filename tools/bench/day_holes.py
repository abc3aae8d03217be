"""Keeps the slices of hollow models hollow.

A stage copies its layers, which would cost the host up to 70 GB of zeros for each plan. Go's system calls bypass
LD_PRELOAD, so a seccomp filter hands the large ones to this process, which skips those that would only move holes.
"""

import ctypes
import errno
import fcntl
import os
import platform
import re
import struct
import threading
from contextlib import suppress

LIBC = ctypes.CDLL(None, use_errno=True)
SECCOMP, PREAD, PWRITE = {"x86_64": (317, 17, 18), "aarch64": (277, 67, 68)}[platform.machine()]
LARGE = 64 << 10
HEADER = 16 << 20  # no hollow model has a longer one
WEIGHTS = re.compile(r"/(blobs/sha256-\w+|slices/[^/]+/[^/]+\.gguf)$")

# From linux/filter.h and linux/seccomp.h.
LOAD, IF_EQUAL, IF_AT_LEAST, RETURN = 0x20, 0x15, 0x35, 0x06
NOTIFY, ALLOW = 0x7FC00000, 0x7FFF0000
SET_FILTER, NEW_LISTENER, CONTINUE = 1, 8, 1
RECEIVE, SEND = 0xC0502100, 0xC0182101
NOTIFICATION, RESPONSE = struct.Struct("QIIiIQ6Q"), struct.Struct("QqiI")
NUMBER, THIRD_ARGUMENT = 0, 32  # offsets in seccomp_data


def moves_holes(pid: int, descriptor: int, offset: int) -> bool:
    try:
        return offset >= HEADER and bool(WEIGHTS.search(os.readlink(f"/proc/{pid}/fd/{descriptor}")))
    except OSError:
        return False


def serve(listener: int) -> None:
    while True:
        notification = bytearray(NOTIFICATION.size)
        try:
            fcntl.ioctl(listener, RECEIVE, notification)
        except OSError as e:
            if e.errno in (errno.ENOENT, errno.EINTR):  # a signal has interrupted the call, which is then repeated
                continue
            raise
        call, pid, _, _, _, _, descriptor, _, size, offset, _, _ = NOTIFICATION.unpack(notification)
        skipped = moves_holes(pid, descriptor, offset)
        with suppress(FileNotFoundError):
            fcntl.ioctl(listener, SEND, RESPONSE.pack(call, size if skipped else 0, 0, 0 if skipped else CONTINUE))


def keep_holes() -> None:
    """Applies to all processes that the calling thread starts from now on."""
    steps = [(LOAD, 0, 0, NUMBER), (IF_EQUAL, 1, 0, PREAD), (IF_EQUAL, 0, 3, PWRITE), (LOAD, 0, 0, THIRD_ARGUMENT),
             (IF_AT_LEAST, 0, 1, LARGE), (RETURN, 0, 0, NOTIFY), (RETURN, 0, 0, ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    listener = LIBC.syscall(SECCOMP, SET_FILTER, NEW_LISTENER, struct.pack("HP", len(steps), ctypes.addressof(code)))
    if listener < 0:
        raise SystemExit(f"seccomp: {os.strerror(ctypes.get_errno())}; this needs root, and Linux 5.5 or later")
    threading.Thread(target=serve, args=[listener], daemon=True).start()  # it ends with the run's process
