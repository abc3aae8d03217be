"""Codes and the lines of `tandem invite` add machines; wrong, expired, used and changed ones are refused.

Run as root under `unshare -n -m`. Each machine is a network namespace without internet, and the
inviting node has no API key and listens on loopback, as by default. If `pwsh` is on the PATH it
runs the PowerShell line, with the Linux program in place of tandem.exe.
"""

import argparse
import fcntl
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from contextlib import ExitStack
from pathlib import Path
from signal import SIGTERM
from typing import Any

import netns
from engine_install import pack
from localnode import HANG_SECONDS, LocalNode, await_peer

NOBODY = 65534
SMALL = ["--model", "tandem-tiny", "--self-bench", "off", "--threads", "1", "--kv-ram", "64MiB", "--kv-disk", "0"]
HOSTS = {name: f"10.77.0.{i + 1}" for i, name in enumerate(("desk", "attic", "cellar", "games", "first", "second", "third"))}


class Machine:
    """A user with an empty home directory."""

    def __init__(self, name: str, work: Path, cleanup: ExitStack, user: int = NOBODY) -> None:
        self.name, self.home, self.log, self.user, self.cleanup = name, work / f"home of {name}", work / f"{name}.log", user, cleanup
        self.home.mkdir()
        os.chown(self.home, user, user)
        self.env = {"HOME": str(self.home), "PATH": "/usr/bin:/bin"}
        self.shell = ["/bin/sh", "-c"]

    def start(self, line: str) -> subprocess.Popen[bytes]:
        with netns.inside(self.name), self.log.open("wb") as log:
            fcntl.flock(log, fcntl.LOCK_SH)
            process = subprocess.Popen([*self.shell, line], env=self.env, cwd=self.home, user=self.user, stdin=subprocess.DEVNULL,
                                       stdout=log, stderr=log, start_new_session=True)
        self.cleanup.callback(stop, process, self.log)
        return process

    def says(self, pattern: str) -> str:
        """Waits for a pattern in the output of the last start, and returns the text that matches."""
        end = time.monotonic() + HANG_SECONDS
        while not (found := re.search(pattern, self.log.read_text())):
            assert time.monotonic() < end, f"{self.name} does not say {pattern}\n{self.log.read_text()}"
            time.sleep(0.1)
        return found[0]

    def types(self, line: str, message: str, status: int = 0) -> str:
        """Runs a command in a second terminal."""
        with netns.inside(self.name):
            done = subprocess.run([*self.shell, line], env=self.env, cwd=self.home, user=self.user, stdin=subprocess.DEVNULL,
                                  capture_output=True, text=True, timeout=HANG_SECONDS, check=False)
        assert done.returncode == status and message in done.stdout + done.stderr, done
        return done.stdout

    def refused(self, what: str, line: str, message: str) -> None:
        status, said = self.start(line).wait(120), self.log.read_text()
        assert status != 0 and message in " ".join(said.replace("|", " ").split()), f"{what}: status {status}\n{said}"
        print(f"ok   refused: {what}", flush=True)

    def joins(self, what: str, line: str, desk: LocalNode) -> subprocess.Popen[bytes]:
        process = self.start(" ".join([line, "--name", self.name, *SMALL]))

        def ready(status: Any) -> bool:
            assert process.poll() is None, f"{what}: it ended\n{self.log.read_text()}"
            return status["cluster"]["quorum"] and any(m["name"] == self.name and m["state"] == "ready" for m in status["cluster"]["members"])

        desk.wait(f"{self.name} has joined", ready, 300)
        print(f"ok   joined: {what}", flush=True)
        return process


def stop(process: subprocess.Popen[bytes], log: Path) -> None:
    if process.poll() is None:
        os.killpg(process.pid, SIGTERM)
        process.wait(120)
        with open(log, "rb") as inherited:
            fcntl.flock(inherited, fcntl.LOCK_EX)  # a shell may end before the node that it started


def join_by_code(program: Path, work: Path, cleanup: ExitStack) -> None:
    """No node has a flag but --join. A code expires after 15 minutes, so TestJoinByCodeOnAnyMember covers that."""
    (work / "hosts").write_text(f"127.0.0.1 localhost\n{HOSTS['first']} first\n")
    subprocess.run(["mount", "--bind", work / "hosts", "/etc/hosts"], check=True)
    cleanup.callback(subprocess.run, ["umount", "/etc/hosts"], check=True)
    shutil.copy(program, work / "node")
    first, second, third = machines = [Machine(name, work, cleanup) for name in ("first", "second", "third")]
    for machine in machines:
        (machine.home / "node").symlink_to(work / "node")
        machine.env |= {"NODE_NAME": machine.name, "NODE_MODEL": "tandem-tiny", "NODE_THREADS": "1", "NODE_KV_RAM": "64MiB", "NODE_SELF_BENCH": "off"}
    join, shown = "exec ./node --join first", r"(?<= invite )(\w{5}-){4}\w{6}"
    first.start("exec ./node")
    first.says(" answers\n")
    process = second.start(join)
    code = second.says(shown)
    first.types(f"./node invite {code[:-1]}", "25 letters and digits", 1)
    first.types(f"./node invite {code[::-1]}", "no machine is waiting with this code", 1)
    second.types(f"./node invite {code}", "enter it on first", 1)
    assert " answers\n" not in second.log.read_text() and HOSTS["second"] not in first.log.read_text()
    print("ok   refused: a short code, a wrong one, and one on the waiting machine", flush=True)
    first.types(f"./node invite {code.lower().replace('-', ' ')}", f"second ({HOSTS['second']}) has joined")
    second.says(" answers\n")
    print("ok   joined: --join and the code alone", flush=True)
    stop(process, second.log)
    second.start(join)
    second.says("quorum=true")
    assert not re.search(shown, second.log.read_text())
    print("ok   joined: a restart with the same command line", flush=True)

    third.start(join)
    other = third.says(shown)
    second.types(f"./node invite {code}", "already used, by second", 1)
    key = json.loads(second.types("./node keys create laptop --json", "laptop"))["key"]
    first.types(f"./node invite {other} --data-dir elsewhere", "needs the cluster secret", 1)
    second.types("./node keys lock", "")
    second.types(f"./node invite {other} --api-key {key}", "admin", 1)
    print("ok   refused: a used code, a user without the secret, and a key that may not invite", flush=True)
    second.types(f"echo {other} | ./node invite -", "has joined")
    print("ok   joined: a code on another member", flush=True)


def run(program: Path, engine: Path, work: Path, cleanup: ExitStack) -> None:
    desk = cleanup.enter_context(LocalNode(program, work, "desk", *SMALL, "--log-level", "debug", host=HOSTS["desk"], namespace="desk", secret=""))
    desk.command.append(f"--listen=127.0.0.1:{desk.port}")
    desk.host, address = "127.0.0.1", desk.gossip
    tokens: list[str] = []

    def tandem(*args: str) -> str:
        command = [*netns.prefix("desk"), str(program), *args, "--data-dir", str(desk.data), "--listen", f"127.0.0.1:{desk.port}"]
        return subprocess.check_output(command, text=True, timeout=300)

    def invite(*flags: str) -> Any:
        invitation = json.loads(tandem("invite", "--json", *flags))
        tokens.append(invitation["token"])
        return invitation

    archive = work / "engine.tar.gz"
    archive.write_bytes(pack(engine))
    tandem("engine", "install", str(archive), "--sha256", hashlib.sha256(archive.read_bytes()).hexdigest())
    desk.start()
    secret = (desk.data / "secret").read_text().strip()
    attic, cellar = Machine("attic", work, cleanup), Machine("cellar", work, cleanup, user=0)
    installed, data = attic.home / ".local/bin/tandem", attic.home / ".local/share/tandem"

    expired = invite("--valid", "1s")
    url = expired["shell"].split('"')[1]
    desk.until("the invitation expires", lambda: subprocess.run([*netns.prefix("attic"), "curl", "-fs", "--noproxy", "*", url], capture_output=True, check=False).returncode)
    attic.refused("an expired line", expired["shell"], "has expired or was used")
    assert not any(attic.home.iterdir())

    line = next(text for text in tandem("invite").splitlines() if " sh -c " in text)
    token = line.split()[0].partition("=")[2]
    process = attic.joins("the printed line, on an empty machine", line, desk)
    assert installed.read_bytes() == program.read_bytes() and [*installed.parent.iterdir()] == [installed]
    assert "installed the custom engine from the inviting node" in attic.log.read_text(), attic.log.read_text()
    assert f"'{installed}' service install\n" in attic.log.read_text(), attic.log.read_text()
    assert (data / "secret").read_text().strip() == secret and (data / "secret").stat().st_mode & 0o077 == 0
    stop(process, attic.log)
    await_peer(desk, LocalNode(program, work, "attic"), "left")
    attic.refused("a used line", line, "has expired or was used")
    join = f"'{installed}' join {address}"
    attic.refused("a used token", f"{join} {token}", "already used")
    attic.refused("an expired token", f"{join} {expired['token']}", "has expired")
    attic.joins("a restart without token or address", f"exec '{installed}'", desk)

    fresh = invite()
    attic.refused("a data directory that is in use", fresh["shell"], "in use by another tandem")
    other = cellar.home / "other"
    other.mkdir()
    (other / "secret").write_text("the secret of another cluster")
    (other / "peers").touch()
    cellar.refused("a node of another cluster", f"{join} {fresh['token']} --data-dir other", "belongs to another cluster")
    assert (other / "secret").read_text() == "the secret of another cluster"
    (other / "peers").unlink()
    assert cellar.start(f"{join} {fresh['token']} --data-dir other --engine embedded").wait(120) == 0, cellar.log.read_text()
    assert (other / "secret").read_text().strip() == secret
    rotated = invite()
    tandem("cluster", "rotate-secret")
    cellar.refused("an invitation from before a rotation", f"{join} {rotated['token']} --data-dir other", "was rotated")

    # Root, with only wget and shasum, gets a release file.
    releases, version = desk.data / "releases", desk.status()["node"]["version"]
    releases.mkdir()

    def release(extra: bytes) -> None:
        (work / "release").write_bytes(program.read_bytes() + extra)
        (work / "release").chmod(0o755)
        build = "arm64" if os.uname().machine == "aarch64" else "x86-64-v3"
        with tarfile.open(releases / f"tandem-{version}-linux-{build}.tar.gz", "w:gz", compresslevel=0) as tar:
            tar.add(work / "release", "tandem-release/tandem")
        with zipfile.ZipFile(releases / f"tandem-{version}-windows-x86-64-v3.zip", "w") as windows:
            windows.write(work / "release", "tandem-release/tandem.exe")

    tools = work / "tools"
    tools.mkdir()
    for tool in "sh", "wget", "shasum", "head", "uname", "id", "mkdir", "mktemp", "chmod", "rm", "mount":
        (tools / tool).symlink_to(shutil.which(tool) or sys.exit(f"{tool} is not installed"))
    cellar.env["PATH"] = str(tools)
    cellar.shell = [shutil.which("unshare") or "unshare", "-m", "sh", "-c", 'mount -t tmpfs none /usr/local/bin && eval "$0"']
    release(b"release")
    for_root, for_windows = invite(), invite()
    release(b"changed")
    cellar.refused("a changed binary", for_root["shell"], "does not match its digest, and was not run")
    games = Machine("games", work, cleanup, user=0)
    if pwsh := shutil.which("pwsh"):
        games.shell = [pwsh, "-NoProfile", "-NonInteractive", "-Command"]
        games.env |= {"LOCALAPPDATA": str(games.home), "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1", "NO_COLOR": "1", "POWERSHELL_TELEMETRY_OPTOUT": "1", "POWERSHELL_UPDATECHECK": "Off"}
        games.refused("a changed binary, in PowerShell", for_windows["powershell"], "tandem: the download does not match its digest, and was not run.")
        assert not any((games.home / "Programs/tandem").iterdir())
    (tools / "shasum").rename(work / "shasum")
    cellar.refused("a machine that cannot verify", for_root["shell"], "needs sha256sum or shasum")
    (work / "shasum").rename(tools / "shasum")
    release(b"release")
    cellar.env["SUDO_USER"] = "owner"
    process = cellar.joins("root, with wget, shasum and a release file", for_root["shell"] + " --engine embedded", desk)
    assert f"sudo /usr/local/bin/tandem service install --join {address} --secret-file" in cellar.log.read_text(), cellar.log.read_text()
    assert "that the other machine runs" not in cellar.log.read_text()
    stop(process, cellar.log)
    if pwsh:
        (games.home / "Programs/tandem/tandem-new.exe").touch(0o755)  # the download keeps the mode, which Linux needs
        stop(games.joins("the PowerShell line", for_windows["powershell"] + " --engine embedded", desk), games.log)
        games.refused("a used PowerShell line", for_windows["powershell"], "(410) Gone")
    else:
        print("SKIP the PowerShell line: pwsh is not installed")
    assert not any(private in desk.logged() for private in [*tokens, token, secret]), "the log holds a token or the secret"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=Path, required=True)
    parser.add_argument("--engine", type=Path, required=True)
    args = parser.parse_args()
    netns.switch(HOSTS)
    with ExitStack() as cleanup:
        work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="tandem-invite-")))
        work.chmod(0o755)
        with ExitStack() as nodes:
            join_by_code(args.node.resolve(), work, nodes)
        run(args.node.resolve(), args.engine.resolve(), work, cleanup)


if __name__ == "__main__":
    main()
