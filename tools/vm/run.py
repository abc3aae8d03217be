"""Runs scenarios in new Debian guests. They judge behaviour, never speed.

Run it as root under `unshare -n`, after image.sh; `make test-vm` does that.
"""

import argparse
import contextlib
import shutil
import subprocess
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import compose
import power
import rdma
import service
from guest import Cable, CommandError, Guest
from node import BUILTIN, MODEL

ROOT = Path(__file__).resolve().parents[2]
Scenario = Callable[[Guest, Guest, Cable], str]
# Each with the number of guests that it needs.
SCENARIOS: dict[str, tuple[Scenario, int]] = {
    "tutorial": (service.tutorial, 2),
    "upgrade": (service.upgrade, 2),
    "upgrade-command": (service.upgrade_command, 1),
    "sleep": (power.sleep, 2),
    "rdma": (rdma.verbs, 2),
    "power-cuts": (power.power_cuts, 1),
    "containers": (compose.cluster, 1),
}


def make_share(images: Path, work: Path) -> None:
    """Makes the disk that guests have at /share. A 9p mount would hang after a suspend."""
    share = work / "share"
    shutil.copytree(images / "share", share)
    listed = [line.split()[1] for line in (images / "release/SHA256SUMS").read_text().splitlines()]
    for suffix in (".deb", ".tar.gz"):
        shutil.copy(images / "release" / next(name for name in listed if name.endswith(suffix)), share / f"new{suffix}")
    # Every node has the built-in model, so the file must differ from it.
    builtin = (ROOT / f"node/models/builtin/{BUILTIN}.gguf").read_bytes()
    renamed = builtin.replace(BUILTIN.encode(), BUILTIN.upper().encode(), 1)
    assert renamed != builtin
    (share / f"{MODEL}.gguf").write_bytes(renamed)
    shutil.copy(ROOT / "compose.yaml", share)
    shutil.copy(ROOT / "tools/vm/changes.py", share)
    subprocess.run(["chmod", "-R", "a+rX", share], check=True)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-L", "share", "-d", share, work / "share.img", "1G"], check=True)
    shutil.rmtree(share)


def save_journal(guest: Guest, file: Path) -> None:
    with contextlib.suppress(OSError, CommandError):
        guest.monitor("system_wakeup")
        file.write_text(guest.run("journalctl --no-pager -o short-monotonic -n 300 | cut -c-600", timeout=60))


def play(name: str, guests: list[Guest], cable: Cable, logs: Path) -> bool:
    scenario, count = SCENARIOS[name]
    began = time.monotonic()
    cable.reset()
    try:
        for guest in guests[:count]:
            guest.power_on()
        for guest in guests[:count]:
            guest.await_boot()
        result = scenario(guests[0], guests[1], cable)
        print(f"ok   {name} ({time.monotonic() - began:.0f} s): {result}", flush=True)
        return True
    except (AssertionError, CommandError, LookupError, OSError, ValueError):
        print(f"FAIL {name}; the guests' journals are in {logs}\n{traceback.format_exc()}", flush=True)
        for guest in guests[:count]:
            save_journal(guest, logs / f"{name}-{guest.name}.log")
        return False
    finally:
        for guest in guests:
            guest.cut_power()
            guest.file("qcow2").unlink(missing_ok=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--list", action="version", version=" ".join(SCENARIOS), help="print the scenarios")
    parser.add_argument("images", type=Path, help="the directory of image.sh")
    parser.add_argument("scenarios", nargs="*", help=f"of {', '.join(SCENARIOS)}; default: all")
    args = parser.parse_args()
    if unknown := set(args.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(unknown)}")
    if Path("/proc/net/route").read_text().count("\n") > 1:
        parser.error("this network namespace is in use; run it under `unshare -n`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    images: Path = args.images.resolve()
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        make_share(images, work)
        guests = [Guest(images, work, "desk", 1), Guest(images, work, "attic", 2)]
        cable = Cable(*guests)
        passed = [play(name, guests, cable, images) for name in args.scenarios or SCENARIOS]
    raise SystemExit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
