"""The lines of `tandem invite` add empty machines; expired, used and changed invitations are refused.

Run as root under `unshare -n -m`. Each machine is a network namespace without internet, and the
inviting node has no API key and listens on loopback, as by default. If `pwsh` is on the PATH it
runs the PowerShell line, with the Linux program in place of tandem.exe.
"""

import argparse
import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from contextlib import ExitStack
from pathlib import Path
from signal import SIGTERM
from typing import Any

import netns
from engine_install import pack
from localnode import LocalNode, await_peer

NOBODY = 65534
SMALL = ["--model", "tandem-tiny", "--self-bench", "off", "--threads", "1", "--kv-ram", "64MiB", "--kv-disk", "0"]
HOSTS = {name: f"10.77.0.{i + 1}" for i, name in enumerate(("desk", "attic", "cellar", "games"))}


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
        run(args.node.resolve(), args.engine.resolve(), work, cleanup)


if __name__ == "__main__":
    main()
