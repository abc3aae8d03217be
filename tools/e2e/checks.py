"""What the scripts that drive a running node share: checks, run in order."""
import os
import traceback

checks = []


def check(fn):
    checks.append(fn)
    return fn


def target(met: bool, figures: str) -> None:
    """Reports a time that misses its benchmark target. That fails only with TANDEM_TEST_TIMES, on a quiet machine."""
    if met:
        return
    if os.environ.get("TANDEM_TEST_TIMES"):
        raise SystemExit(f"FAIL {figures}")
    print(f"SLOW {figures}", flush=True)


def select(names, only):
    """The names that --only picks: "a,b" is these two, and "^a,b" all others."""
    given = set(only.removeprefix("^").split(",")) if only else set(names)
    if unknown := given - set(names):
        raise SystemExit(f"--only: no check {', '.join(unknown)}; there are {', '.join(names)}")
    return [name for name in names if (name in given) != (only or "").startswith("^")]


def run(only=None):
    """Prints a line for each check, and at last "N passed, N failed"; returns the exit status."""
    names = select([fn.__name__ for fn in checks], only)
    checks[:] = [fn for fn in checks if fn.__name__ in names]
    failed = 0
    for fn in checks:
        try:
            note = fn()
            print(f"ok   {fn.__name__}{f': {note}' if note else ''}", flush=True)
        except (Exception, SystemExit):
            failed += 1
            print(f"FAIL {fn.__name__}\n{traceback.format_exc()}", flush=True)
    print(f"{len(checks) - failed} passed, {failed} failed")
    return 1 if failed else 0
