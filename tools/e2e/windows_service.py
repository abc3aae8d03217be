"""The Windows service and doctor's firewall check. Run it inside tools/windows/with-wine.sh.

    windows_service.py --exe tandem.exe

--exe must come from tools/windows/go.sh.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from localnode import HTTP, free_port

DRIVE_C = Path(os.environ["WINEPREFIX"], "drive_c")
FILES = DRIVE_C / "ProgramData/tandem"
CONFIG = r"C:\ProgramData\tandem\config.yaml"
PROGRAM = r"C:\Program Files\tandem\tandem.exe"
FIREWALL = r"HKLM\SYSTEM\CurrentControlSet\Services\SharedAccess\Parameters\FirewallPolicy\FirewallRules"
KEY, SECRET = "key-of-the-service", "secret of the service"


def wine(*command: str, status: int = 0) -> str:
    with tempfile.TemporaryFile() as out:  # a pipe would stay open in processes that Wine starts
        done = subprocess.run([os.environ["WINE"], *command], stdin=subprocess.DEVNULL, stdout=out, stderr=out, timeout=400, check=False)
        out.seek(0)
        text = out.read().decode(errors="replace")
    assert done.returncode == status, f"{command}: status {done.returncode}\n{text}\n{logged()}"
    return text


def logged() -> str:
    log = FILES / "log/tandem.log"
    return log.read_text(errors="replace") if log.exists() else ""


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain until {what}\n{logged()}"
        time.sleep(0.2)


def check_firewall(exe: str) -> None:
    """The namespace has only loopback, so the ports that are named here reach no network."""
    def findings() -> str:
        flags = "--gossip=0.0.0.0:9495", "--peer=0.0.0.0:9496", "--advertise=127.0.0.1"
        return "\n".join(line for line in wine(exe, "doctor", "--config", CONFIG, *flags).splitlines() if " firewall: " in line)

    def rule(name: str, text: str) -> None:
        wine("reg", "add", FIREWALL, "/v", name, "/d", f"v2.30|Active=TRUE|Dir=In|{text}|", "/f")

    rule("dismissed", rf"Action=Block|Profile=Public|App={PROGRAM.lower()}")
    found = findings()
    assert "-Protocol UDP -LocalPort 9495,9496,5353 -Profile Private" in found and "Remove-NetFirewallRule -Name 'dismissed'" in found, found
    rule("dismissed", r"Action=Allow|App=%ProgramFiles%\tandem\tandem.exe")
    found = findings()
    assert "are open" in found and "warning" not in found, found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--exe", required=True)
    exe, port = parser.parse_args().exe, free_port()

    def state() -> Any:
        return json.loads(wine(exe, "service", "status", "--json"))

    assert not state()["installed"]
    assert "own account" in wine(exe, "service", "install", "--model", r"C:\Users\me\m.gguf", status=2)
    assert "not empty" in wine(exe, "service", "install", "--data-dir", r"C:\windows", status=2)
    addresses = [f"--{flag}=127.0.0.1:{port + i}" for i, flag in enumerate(("listen", "gossip", "peer"))]
    told = wine(exe, "service", "install", *addresses, "--api-key", KEY, "--secret", SECRET,
                "--model=tandem-tiny", "--ctx=2048", "--threads=1", "--self-bench=off", "--engine=embedded")
    first = state()
    assert first["active"] == "active" and first["enabled"] == "enabled" and first["log"] in told, (first, told)
    definition = wine("reg", "query", r"HKLM\SYSTEM\CurrentControlSet\Services\tandem")
    assert f'"{PROGRAM}"' in definition and r"NT SERVICE\tandem" in definition and KEY not in definition and SECRET not in definition, definition
    until("it is ready", lambda: "tandem-tiny answers" in logged())
    identity = (FILES / "data/node-id").read_text()
    assert "tandem-tiny" in wine(exe, "status", "--config", CONFIG)
    check_firewall(exe)

    # Installing again restarts it, and a response that has begun ends whole.
    body = {"model": "tandem-tiny", "prompt": "Once", "max_tokens": 1500, "ignore_eos": True, "stream": True}
    headers = {"Authorization": f"Bearer {KEY}", "Content-Type": "application/json"}
    with HTTP.open(urllib.request.Request(f"http://127.0.0.1:{port}/v1/completions", json.dumps(body).encode(), headers), timeout=180) as stream:
        stream.readline()
        with ThreadPoolExecutor() as pool:  # the unread response keeps the node from ending
            restart = pool.submit(wine, exe, "service", "install")
            until("it stops", lambda: (now := state())["active"] != "active" or now["pid"] != first["pid"])
            rest = stream.read()
            restart.result()
    assert b'"finish_reason":"length"' in rest and rest.rstrip().endswith(b"[DONE]"), rest[-500:]
    assert state()["pid"] != first["pid"] and (FILES / "data/node-id").read_text() == identity

    # Windows PowerShell writes UTF-16.
    settings = (FILES / "config.yaml").read_text()
    (FILES / "config.yaml").write_text(settings + "parallel: banana\n", encoding="utf-16", newline="\r\n")
    assert first["log"] in wine(exe, "service", "install", status=1) and 'parallel: "banana"' in logged()
    (FILES / "config.yaml").write_text(settings, encoding="utf-16", newline="\r\n")
    wine(exe, "service", "install")

    wine(exe, "service", "uninstall")
    until("it is removed", lambda: not state()["installed"])
    assert "no node is reachable" in wine(exe, "status", "--config", CONFIG, status=1)
    assert (FILES / "data/node-id").exists()
    print("ok: the service installs, answers, drains, reports a bad setting and uninstalls; doctor names the firewall rules")


if __name__ == "__main__":
    main()
