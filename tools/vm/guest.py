"""Debian guests under QEMU's software emulation, and the cable between two of them.

The cable is a pair of UDP sockets on loopback. Use it in a network namespace of its own.
"""

import json
import math
import os
import secrets
import shlex
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

TIMEOUT = 1200  # seconds; a busy host starves a guest for a long time
# The guests' clocks run this much slower, so that the node's timeouts suit an emulated CPU.
SLOWDOWN = 3
FAKETIME = "/usr/$LIB/faketime/libfaketimeMT.so.1"
DISK = "system"
CABLE_PORT = 20000
CARD_PORT = 20010
IPV4 = b"\x08\x00"
ROCE_PORT = (4791).to_bytes(2)


class CommandError(Exception):
    pass


def pause(guest_seconds: float) -> None:
    time.sleep(guest_seconds * SLOWDOWN)


def until[T](what: str, condition: Callable[[], T], timeout: float = TIMEOUT) -> T:
    """Polls until a condition is true. A failed command counts as false."""
    deadline = time.monotonic() + timeout
    failure: Exception | None = None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (CommandError, OSError) as error:
            failure = error
        time.sleep(2)
    raise TimeoutError(f"waited {timeout} s until {what}; last error: {failure}")


class Guest:
    def __init__(self, images: Path, work: Path, name: str, number: int) -> None:
        self.images, self.work, self.name, self.number = images, work, name, number
        self.ip = f"10.77.0.{number}"
        self.mac = f"52:54:00:77:00:0{number}"
        self.process: subprocess.Popen[bytes] | None = None
        self.agent: socket.socket | None = None
        self.monitoring = threading.Lock()

    def file(self, suffix: str) -> Path:
        return self.work / f"{self.name}.{suffix}"

    def power_on(self) -> None:
        disk = self.file("qcow2")
        if not disk.exists():
            create = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw"]
            subprocess.run([*create, "-b", self.images / "base.img", disk], check=True, timeout=TIMEOUT)
        kernel = f"console=ttyS0 quiet systemd.hostname={self.name} systemd.setenv=ADDRESS={self.ip}"
        # On a busy host the kernel would distrust the TSC, and then spend its time in the emulated HPET.
        kernel += " tsc=reliable no_timer_check nowatchdog mitigations=off init_on_alloc=0 cryptomgr.notests"
        # QEMU would translate the same libraries again for every random address.
        kernel += " norandmaps"
        cable = f"udp=127.0.0.1:{CABLE_PORT + self.number},localaddr=127.0.0.1:{CARD_PORT + self.number}"
        options = [
            ("-accel", "tcg"),
            # Features that are slow to emulate are off; with ERMS, copies go byte by byte.
            ("-cpu", "max,-la57,-erms,-fsrm,-smap,-smep,-pku"),
            ("-m", "2G"),
            ("-display", "none"),
            ("-kernel", f"{self.images}/kernel"),
            ("-initrd", f"{self.images}/initrd"),
            ("-append", kernel),
            # A power cut kills QEMU, so the guest's page cache is lost and the host's is not.
            ("-drive", f"file={disk},id={DISK},if=virtio,cache=unsafe"),
            ("-drive", f"file={self.work}/share.img,if=virtio,format=raw,readonly=on"),
            ("-netdev", f"socket,id=cable,{cable}"),
            ("-device", f"virtio-net-pci,romfile=,netdev=cable,mac={self.mac}"),
            ("-serial", f"file:{self.file('console')}"),
            ("-serial", f"unix:{self.file('agent')},server,nowait"),
            ("-qmp", f"unix:{self.file('monitor')},server,nowait"),
        ]
        command = ["qemu-system-x86_64", "-nodefaults", *(word for option in options for word in option)]
        slow_clock = {"LD_PRELOAD": FAKETIME, "FAKETIME": f"+0 x{1 / SLOWDOWN}"}
        self.process = subprocess.Popen(command, env=os.environ | slow_clock)

    def await_boot(self) -> None:
        until(f"{self.name} has booted", lambda: self.run("echo up", timeout=3))
        self.run("systemctl is-system-running --wait || true")

    def cut_power(self) -> None:
        self.disconnect()
        if self.process:
            self.process.kill()
            self.process.wait(TIMEOUT)
            self.process = None

    def reboot(self) -> None:
        boot = "cat /proc/sys/kernel/random/boot_id"
        before = self.run(boot)
        self.run("(sleep 1; systemctl reboot) &")
        until(f"{self.name} has rebooted", lambda: self.run(boot, timeout=3) != before)
        self.await_boot()

    def run(self, command: str, timeout: float = TIMEOUT) -> str:
        """Runs a command as root, and returns its output."""
        call = secrets.token_hex(8)
        port = self.connect()
        port.settimeout(timeout)
        port.sendall(b"\n" + json.dumps({"call": call, "command": command}).encode() + b"\n")
        with port.makefile("rb") as lines:
            for line in lines:
                if line.startswith(b'{"call": "%s", "status"' % call.encode()):
                    reply = json.loads(line)
                    if reply["status"] != 0:
                        raise CommandError(f"{self.name}: {command[:300]}: status {reply['status']}: {reply['output']}")
                    return str(reply["output"]).strip()
        raise ConnectionError(f"{self.name} is off")

    def connect(self) -> socket.socket:
        if not self.agent:
            with socket.socket(socket.AF_UNIX) as port:
                port.connect(str(self.file("agent")))
                self.agent = port.dup()
        return self.agent

    def disconnect(self) -> None:
        if self.agent:
            self.agent.close()
            self.agent = None

    def run_as_user(self, command: str) -> str:
        """Runs a command as ann, in her home directory and without a login session."""
        user = "setpriv --reuid ann --regid ann --init-groups --reset-env"
        return self.run(f"cd ~ann; {user} bash -ec {shlex.quote(command)}")

    def monitor(self, command: str, **arguments: object) -> Any:
        with self.monitoring, socket.socket(socket.AF_UNIX) as port:
            port.settimeout(TIMEOUT)
            port.connect(str(self.file("monitor")))
            messages = map(json.loads, port.makefile("rb"))
            for request in ({"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments}):
                port.sendall(json.dumps(request).encode())
                reply = next(message for message in messages if "return" in message or "error" in message)
            return reply.get("return")

    def flushes(self) -> int:
        """How often the disk has completed a flush since the power came on."""
        return int(next(disk["stats"]["flush_operations"] for disk in self.monitor("query-blockstats") if disk["device"] == DISK))

    def limit_writes(self, per_second: int) -> None:
        """Slows the disk down until the power is cut."""
        unlimited = dict.fromkeys(("bps", "bps_rd", "bps_wr", "iops", "iops_rd"), 0)
        reply = self.monitor("block_set_io_throttle", device=DISK, iops_wr=per_second, **unlimited)
        assert reply is not None, "QEMU refused to limit the disk"

    def is_suspended(self) -> bool:
        return bool(self.monitor("query-status")["status"] == "suspended")


class Cable:
    """Relays frames between two guests. QEMU's card has no wake-on-LAN, so the cable wakes a guest."""

    def __init__(self, first: Guest, second: Guest) -> None:
        self.reset()
        for sender, receiver in ((first, second), (second, first)):
            end = socket.socket(type=socket.SOCK_DGRAM)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
            end.bind(("127.0.0.1", CABLE_PORT + sender.number))
            threading.Thread(target=self.relay, args=(end, receiver), daemon=True).start()

    def reset(self) -> None:
        self.wakes = 0  # magic packets that reached a suspended guest
        self.rdma_bytes = 0
        self.rdma_limit = math.inf  # RoCE frames beyond so many bytes are dropped

    def relay(self, end: socket.socket, receiver: Guest) -> None:
        magic = b"\xff" * 6 + bytes.fromhex(receiver.mac.replace(":", "")) * 16
        while True:
            frame = end.recv(1 << 16)
            if frame[12:14] == IPV4 and frame[23] == socket.IPPROTO_UDP and frame[36:38] == ROCE_PORT:
                if self.rdma_bytes >= self.rdma_limit:
                    continue
                self.rdma_bytes += len(frame)
            if magic in frame and receiver.process and receiver.is_suspended():
                self.wakes += 1
                receiver.monitor("system_wakeup")
            end.sendto(frame, ("127.0.0.1", CARD_PORT + receiver.number))
