"""tandem.exe beside a Linux node. Run it inside tools/windows/with-wine.sh.

    windows.py --node bin/node --exe tandem.exe --zip RELEASE.zip --model FILE.gguf [--only CHECK,...]

--exe must come from tools/windows/go.sh, because the release's UDP sockets fail under Wine.
"""

import argparse
import hashlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import Request

import checks
from cluster import moves
from localnode import HTTP, LocalNode, await_peer
from pipeline import Response, complete, stage_nodes

FLAGS = ["--threads=1", "--ctx=1024", "--parallel=2", "--kv-ram=128MiB", "--kv-disk=1GiB", "--self-bench=off", "--planner=off", "--engine=embedded"]
SYSTEM_DLLS = {"kernel32.dll", "msvcrt.dll", "advapi32.dll"}
# The systems' math libraries round differently, so the prompts leave no near ties.
COUNTING = ", ".join(map(str, range(1, 21))) + ","
# Long enough for fetching its KV to beat computing it.
DOCUMENT = " ".join(f"Room {i} of the house has {i * 7 % 11} windows." for i in range(50)) + " Room"

args: argparse.Namespace


def drive_z(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


class WindowsNode(LocalNode):
    def __init__(self, program: Path, work: Path, name: str, *flags: str, secret: str | None = None) -> None:
        super().__init__(program, work, name, *flags, secret=secret)
        self.command = [os.environ["WINE"], *self.command, "--data-dir", drive_z(self.data)]

    def stop(self, how: int = signal.SIGINT) -> int | None:
        """Wine delivers SIGINT as Ctrl-C."""
        return super().stop(how)


def request(prompt: str, tokens: int) -> dict[str, Any]:
    return {"model": args.model.stem, "prompt": prompt, "max_tokens": tokens, "temperature": 0}


def answer(node: LocalNode, prompt: str, tokens: int) -> Response:
    response = complete(node, request(prompt, tokens))
    assert response.text and not response.error, response
    return response


def last_request(node: LocalNode) -> Any:
    return node.call("/admin/requests?limit=1")["requests"][0]


def drain(node: LocalNode, on: bool, seen_by: LocalNode) -> None:
    node.call("/admin/cluster/drain", {"on": on})
    await_peer(seen_by, node, "draining" if on else "ready")


@contextmanager
def pair(*flags: str, on_both: bool = True) -> Iterator[tuple[LocalNode, WindowsNode]]:
    """A Linux node with the model, and a Windows node whose path has a space and an umlaut."""
    with tempfile.TemporaryDirectory(prefix="tandem Jürgen ") as work:
        linux = LocalNode(args.node, work, "linux", *FLAGS, *flags, "--model", str(args.model))
        model = drive_z(args.model) if on_both else "tandem-tiny"
        windows = WindowsNode(args.exe, Path(work), "windows", *FLAGS, *flags, "--model", model, "--join", linux.gossip)
        with linux, windows:
            try:
                linux.launch()
                windows.launch()
                await_peer(windows, linux, "ready")
                await_peer(linux, windows, "ready")
                yield linux, windows
            except BaseException:
                print(f"--- linux\n{linux.logged()[-3000:]}\n--- windows\n{windows.logged()[-5000:]}")
                raise


@checks.check
def release() -> str:
    with tempfile.TemporaryDirectory() as work, zipfile.ZipFile(args.zip) as archive:
        archive.extractall(work)
        program = Path(work, args.zip.stem, "tandem.exe")
        headers = subprocess.check_output(["x86_64-w64-mingw32-objdump", "-p", program], text=True).lower()
        imports = set(re.findall(r"dll name: (\S+)", headers))
        assert imports and imports <= SYSTEM_DLLS, imports
        version = subprocess.check_output([os.environ["WINE"], program, "version"], text=True, timeout=60)
        assert "windows/amd64" in version, version
    return f"tandem.exe starts, and imports only {', '.join(sorted(imports))}"


@checks.check
def defaults() -> str:
    with tempfile.TemporaryDirectory() as work, WindowsNode(args.exe, Path(work), "windows") as node:
        node.command, node.port = [os.environ["WINE"], str(args.exe)], 9494
        node.start()
        body = {"messages": [{"role": "user", "content": "What is tandem?"}], "temperature": 0, "max_tokens": 16}
        text = node.call("/v1/chat/completions", body)["choices"][0]["message"]["content"]
        assert "tandem" in text.lower(), text
        page = HTTP.open(Request(node.base, headers={"Accept": "text/html"}), timeout=60).read().decode()
        scripts = re.findall(r'src="\.?(/[^"]+\.js)"', page)
        assert scripts and all(node.read(script) for script in scripts), "the web UI has no script"
        assert list(Path(os.environ["WINEPREFIX"]).glob("drive_c/users/*/AppData/Local/tandem/secret")), "no data in LocalAppData"
        assert node.stop() == 0, node.logged()
    return f"it serves the web UI, answers {text!r} and ends on Ctrl-C"


@checks.check
def invitation() -> str:
    """Does what the PowerShell line does, with the release file of a Linux node."""
    with tempfile.TemporaryDirectory(prefix="tandem Jürgen ") as name, LocalNode(args.node, name, "linux", *FLAGS, key="the-key-of-the-tests") as linux:
        work = Path(name)
        linux.start()
        (linux.data / "releases").mkdir()
        with zipfile.ZipFile(linux.data / f"releases/tandem-{linux.status()['node']['version']}-windows-x86-64-v3.zip", "w") as archive:
            archive.write(args.exe, "tandem/tandem.exe")
        invited = linux.call("/admin/cluster/invite", {})
        (url,) = re.findall(r"DownloadFile\('([^']+)'", invited["powershell"])
        (work / "new.exe").write_bytes(HTTP.open(url, timeout=60).read())
        assert hashlib.sha256((work / "new.exe").read_bytes()).hexdigest() in invited["powershell"]
        with WindowsNode(work / "tandem.exe", work, "windows", *FLAGS, "--join", linux.gossip, secret="") as windows:
            join = [os.environ["WINE"], work / "new.exe", "join", invited["address"], invited["token"], "--engine", "embedded"]
            subprocess.run([*join, "--data-dir", drive_z(windows.data), "--install-to", drive_z(work / "tandem.exe")], check=True, timeout=120, stdout=subprocess.DEVNULL)
            windows.launch()
            await_peer(linux, windows, "ready")
            again = subprocess.run([*join, "--data-dir", drive_z(work / "other")], capture_output=True, text=True, timeout=120, check=False)
            assert again.returncode and "already used" in again.stderr, again
    return "the downloaded program installed itself and joined, once"


@checks.check
def copy_and_answer() -> str:
    with pair(on_both=False) as (linux, windows):
        want = answer(linux, COUNTING, 16).text
        windows.call("/api/pull", {"model": args.model.stem, "stream": False})
        linux.stop()
        got = answer(windows, COUNTING, 16).text
        assert got == want, (got, want)
        # Windows cannot delete a file that is mapped.
        windows.open("/api/delete", {"model": args.model.stem}, method="DELETE").close()
        windows.call("/admin/models/purge", {"model": args.model.stem})
        windows.until("the model's space is free", lambda: all(f.stat().st_size < 50 << 20 for f in (windows.data / "models").rglob("*")))
    return f"it copied the model from Linux and wrote the same text, {got!r}"


@checks.check
def kv_and_kill() -> str:
    with pair() as (linux, windows):
        drain(windows, True, linux)
        first = answer(linux, DOCUMENT, 8)
        want, blocks = first.text, first.prompt_tokens // 64
        windows.wait("it knows Linux's blocks", lambda s: any(m["blocks"] >= blocks for m in s["cluster"]["members"]))
        drain(windows, False, linux)
        drain(linux, True, windows)
        fetched = answer(windows, DOCUMENT, 8)
        outcomes, transports = moves([windows])
        assert outcomes["complete"] == 1 and fetched.cached_tokens > 0.9 * fetched.prompt_tokens and fetched.text == want, (outcomes, fetched, want)
        linux.stop()
        windows.wait("the blocks are on disk", lambda s: s["kv"]["disk"]["blocks"] >= blocks)
        windows.kill()
        windows.start()
        restored = answer(windows, DOCUMENT, 8)
        assert restored.cached_tokens > 0.9 * restored.prompt_tokens and restored.text == want, (restored, want)
    return (f"{fetched.cached_tokens} of {fetched.prompt_tokens} tokens came from Linux by {min(transports)}, "
            f"and {restored.cached_tokens} from disk after a kill")


@checks.check
def failover() -> str:
    with pair() as (linux, windows):
        drain(windows, True, linux)
        want = answer(windows, COUNTING, 100).text

        def kill(_: str) -> None:
            windows.call("/admin/cluster/drain", {"on": False})
            linux.kill()

        got = complete(windows, request(COUNTING, 100), kill)
        assert got.text == want and not got.error and last_request(windows).get("moves"), (got, want, last_request(windows))
    return f"the stream continued with the same text after {got.longest_pause:.1f} s"


@checks.check
def stages() -> str:
    with pair() as (linux, _):
        want = answer(linux, COUNTING, 12).text
    plans = []
    for mode in "pipeline", "tensor":
        with pair("--stages", "2", "--stage-mode", mode) as nodes:
            for entry in nodes:
                got = answer(entry, COUNTING, 12)
                assert {"linux", "windows"} <= set(stage_nodes(got.stages)) and got.text == want, (got, want)
            plans.append(got.stages)
    return f"the same text on {' and on '.join(plans)}"


def main() -> int:
    global args
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "--node", "--exe", "--zip", "--model":
        parser.add_argument(name, required=True, type=lambda path: Path(path).absolute())
    parser.add_argument("--only")
    args = parser.parse_args()
    status: int = checks.run(args.only)
    return status


if __name__ == "__main__":
    sys.exit(main())
