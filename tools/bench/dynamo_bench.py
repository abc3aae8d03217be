"""Compares tandem with NVIDIA Dynamo's KV router, on Dynamo's mock workers. See tools/bench/README.md.

  offline    checks the preset `dynamo` against Dynamo's own replay
  search     finds Dynamo's best settings with that replay, and writes them to --settings
  calibrate  checks that round robin takes as long on tandem's fake engines as in that replay, at a low load
  virtual    replays the live requests on tandem's own engines and in `tandem sim`; it needs no quiet machine
  live       runs the real routers, with tandem before upstreams; it ends with the summary
  summary    prints every live run, the median ratios and the verdicts
  dump       writes the live workloads as Mooncake traces into --directory

The modes virtual and live skip what their results already have. The exit status is 1 if a target is missed.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from dynamo_results import FLEETS, ROUND_ROBIN
from dynamo_workload import TRACES

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
VENV = ROOT / "build/dynamo/venv"
MODES = ["offline", "search", "calibrate", "virtual", "live", "summary", "dump"]


def path(text: str) -> Path:
    return Path(text).resolve()


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--modes", nargs="+", choices=MODES, default=["offline", "calibrate", "virtual", "live"])
    add("--node", type=path, default=ROOT / "bin/node")
    add("--engines", type=path, default=VENV.parent / "enginepath", help="the test binary of tools/bench/enginepath")
    add("--release", type=path, help="the last release of tandem")
    add("--mooncake", type=path, help="conversation_trace.jsonl of kvcache-ai/Mooncake (Apache-2.0)")
    add("--fleets", nargs="+", choices=list(FLEETS), default=list(FLEETS))
    add("--traces", nargs="+", choices=TRACES, default=TRACES)
    add("--loads", nargs="+", type=float, default=[0.3, 0.9], help="shares of capacity")
    add("--seeds", nargs="+", type=int, default=[41, 42, 43], help="lower ones were used for tuning")
    add("--variants", default="", help="of the mode virtual: only those whose name contains this text, such as Gbit")
    add("--routers", nargs="+", default=["tandem", "release", ROUND_ROBIN, "best"],
        help="tandem, release, round-robin, best (Dynamo with each of --settings), or dynamo[:SETTING=VALUE...]")
    add("--requests", type=int, default=300, help="of a live run")
    add("--shorten", type=int, default=4, help="divides the lengths of live responses, to save CPU time")
    add("--speed", type=float, default=1, help="of live workers and arrivals; it multiplies the routers' own latency too")
    add("--settings", type=path, default=HERE / "dynamo_best.json")
    add("--directory", type=path, default=VENV.parent, help="for capacities, logs and traces")
    add("--results", type=path, default=VENV.parent / "results.jsonl", help="one JSON line per live run")
    add("--virtual-results", type=path, default=VENV.parent / "virtual.jsonl")
    add("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    for name, value, least in [("requests", args.requests, 10), ("shorten", args.shorten, 1), ("speed", args.speed, 0.1),
                               ("loads", min(args.loads), 0.05)]:
        if value < least:
            parser.error(f"--{name} is {value}; use at least {least}")
    needs_trace = "conversation" in args.traces and args.modes != ["summary"]
    if needs_trace and not (args.mooncake and args.mooncake.is_file()):
        parser.error("--mooncake must name FAST25-release/traces/conversation_trace.jsonl of "
                     "github.com/kvcache-ai/Mooncake; get that file, or pass --traces agents")
    for name in args.routers:
        if name not in ("tandem", "release", ROUND_ROBIN, "best") and name.split(":")[0] != "dynamo":
            parser.error(f"--routers has {name!r}; use tandem, release, round-robin, best or dynamo[:SETTING=VALUE...]")
    if {"calibrate", "virtual"} & set(args.modes) and not args.engines.is_file():
        parser.error(f"--engines is {args.engines}, which does not exist; `make bench-dynamo` builds it")
    if "live" in args.modes and "release" in args.routers and not args.release:
        parser.error("--release is missing; name that program, or leave release out of --routers")
    return args


def install() -> None:
    wanted, installed = HERE / "dynamo_requirements.txt", VENV / "requirements.txt"
    if installed.exists() and installed.read_text() == wanted.read_text():
        return
    print(f"installing Dynamo into {VENV}", flush=True)
    subprocess.run([sys.executable, "-m", "venv", "--clear", VENV], check=True)
    subprocess.run([VENV / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps",
                    "--only-binary", ":all:", "-r", wanted], check=True, timeout=1800)
    installed.write_text(wanted.read_text())


def run_isolated() -> int:
    """Dynamo listens on all interfaces, so it gets its own network. No process outlives the PID namespace."""
    with tempfile.TemporaryDirectory(prefix="bench-dynamo-") as home:
        environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "HOME": home, "TMPDIR": home,
                       "HF_HUB_OFFLINE": "1", "DYN_LOG": "warn", "DYN_IGNORE_OPENAI_FE_UNSUPPORTED_FIELDS": "1",
                       "PYTHONUNBUFFERED": "1", "TOKENIZERS_PARALLELISM": "false", "OPENBLAS_NUM_THREADS": "1"}
        namespaces = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
        program = [str(VENV / "bin/python"), __file__, "--isolated", *sys.argv[1:]]
        return subprocess.run([*namespaces, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *program],
                              env=environment, check=False).returncode


def main() -> int:
    args = parse()
    if not args.isolated:
        install()
        return run_isolated()
    from dynamo_modes import Benchmark  # it imports Dynamo
    benchmark = Benchmark(args)
    met = [getattr(benchmark, mode)() for mode in args.modes]
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
