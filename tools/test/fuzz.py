"""Fuzzes each target of the given packages, or of all. Run it through make, which sets Go's flags.

A failing input is saved in the package's testdata/fuzz, where `go test` finds it. Commit it with the fix.
"""

import argparse
import hashlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from inputs import ROOT, all_files, fingerprint

# `go test -fuzz` instruments every dependency, and so would compile llama.cpp again.
INSTRUMENT = "-gcflags=tandem/...=-dwarf=false -d=libfuzzer"
# Only a hang reaches this, before or after the fuzzing.
TIMEOUT_SECONDS = 600
RECORDS = Path(os.getenv("TEST_RECORDS") or Path(os.getenv("XDG_CACHE_HOME") or Path.home() / ".cache", "tandem-tests"), "fuzz")


def seconds_of(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d*)([smh])", text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration such as 10s, 5m or 1h")
    return int(match[1]) * {"s": 1, "m": 60, "h": 3600}[match[2]]


def targets_by_package() -> dict[str, list[str]]:
    targets: dict[str, list[str]] = {}
    for file in sorted(file for file in all_files() if file.endswith("_test.go")):
        for name in re.findall(r"(?m)^func (Fuzz\w*)\(", (ROOT / file).read_text()):
            targets.setdefault(os.path.dirname(file), []).append(name)
    return targets


def record_of(package: str) -> Path:
    """Returns the file whose existence says that the package has passed with its present files."""
    files = sorted(file for file in all_files() if os.path.dirname(file) == package or file.startswith(f"{package}/testdata/"))
    digest = hashlib.sha256("".join(map(fingerprint, files)).encode()).hexdigest()[:20]
    return RECORDS / package.replace("/", "-") / digest


def run_target(command: list[str], package: str, seconds: int) -> tuple[int, str]:
    """Returns the exit status and the output. -fuzztime would include the replay of the corpus, which can use all of it."""
    lines = []
    with subprocess.Popen(command, cwd=ROOT / package, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace") as process:
        stop = threading.Timer(seconds, process.send_signal, [signal.SIGINT])
        watchdog = threading.Timer(seconds + TIMEOUT_SECONDS, process.send_signal, [signal.SIGQUIT])
        watchdog.start()
        try:
            for line in process.stdout or ():
                lines.append(line)
                # A target without a corpus has nothing to replay.
                if stop.ident is None and re.match(r"fuzz: .*(now fuzzing|execs:)|warning: starting with empty corpus", line):
                    stop.start()
        finally:
            stop.cancel()
            watchdog.cancel()
    return process.returncode, "".join(lines)


def report(package: str, target: str, status: int, output: str) -> bool:
    """Prints the result, and returns whether it is no failure."""
    name = f"{package} {target}"
    progress = re.findall(r"execs: (\d+) .*new interesting: (\d+)", output)
    if status == 0 and f"--- SKIP: {target} " in output:
        reasons = re.findall(r"(?m)^\s+\S+\.go:\d+: (.*)", output)
        print(f"SKIP {name}: {'; '.join(reasons)}")
    elif status == 0 and "no fuzz tests to fuzz" in output:
        print(f"SKIP {name}: it is not built on this system")
    elif status == 0 and progress:
        print(f"ok     {name}: {progress[-1][0]} inputs, {progress[-1][1]} with new coverage")
    else:
        print(f"FAILED {name}\n{output}")
        # A workflow keeps the log, but not the checkout.
        for saved in re.findall(r"Failing input written to (\S+)", output):
            print((ROOT / package / saved).read_text())
        return False
    return True


def fuzz_package(package: str, targets: list[str], args: argparse.Namespace) -> bool:
    corpus = Path(subprocess.check_output(["go", "env", "GOCACHE"], text=True).strip(), "fuzz", "tandem", package)
    with tempfile.TemporaryDirectory() as scratch:
        binary = f"{scratch}/fuzz.test"
        if subprocess.call(["go", "test", "-c", "-vet=off", "-tags", args.tags, INSTRUMENT, "-o", binary, f"./{package}"], cwd=ROOT) != 0:
            print(f"FAILED {package}: it does not build")
            return False
        # Go also minimizes each input with new coverage, by default for a minute.
        command = [binary, "-test.v", "-test.run=^$", f"-test.fuzzcachedir={corpus}", f"-test.parallel={args.workers}", "-test.fuzzminimizetime=50x"]
        results = [report(package, target, *run_target([*command, f"-test.fuzz=^{target}$"], package, args.time)) for target in targets]
    return all(results)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--time", type=seconds_of, default="10s", help="for each target, after the replay of its corpus")
    parser.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--tags", default="", help="Go's build tags")
    parser.add_argument("--changed", action="store_true", help="leave out packages that have passed with the same files, unless TEST_ALL is set")
    parser.add_argument("packages", nargs="*", metavar="PACKAGE", help="a directory, such as node/chat")
    args = parser.parse_args()
    targets = targets_by_package()
    packages = [os.path.normpath(package) for package in args.packages] or sorted(targets)
    if unknown := set(packages) - set(targets):
        parser.error(f"{min(unknown)} has no fuzz target; give a directory from the root, such as node/chat")

    records = {package: record_of(package) for package in packages}
    if args.changed and not os.getenv("TEST_ALL"):
        packages = [package for package in packages if not records[package].exists()]
        print(f"{len(records) - len(packages)} of {len(records)} packages have passed earlier with the same files")
    # Packages that are due stay so if this run is interrupted.
    for package in packages:
        records[package].unlink(missing_ok=True)
    failed = []
    for package in packages:
        if fuzz_package(package, targets[package], args):
            records[package].parent.mkdir(parents=True, exist_ok=True)
            records[package].touch()
        else:
            failed.append(package)
    if failed:
        sys.exit(f"fuzzing FAILED in {', '.join(failed)}")


if __name__ == "__main__":
    main()
