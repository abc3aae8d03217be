"""The results of the day benchmark: their files, their tables and the verdicts."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

OVER_FLAGS, OVER_ALONE = 1.1, 1.0
LOADS_BY_DAY = {1: 2, 2: 0}
RATE_ERROR = 0.25


@dataclass
class Request:
    day: int
    kind: str
    prompt: int
    computed: int
    response: int
    seconds: float
    first_token: float | None = None  # None: the cards ran faster than the client could read their clock
    real: float = 0
    loads: int = 0
    layout: str = ""

    def rates(self) -> dict[str, float]:
        if not self.first_token or self.first_token >= self.seconds:
            return {}
        return {"prefill": self.computed / self.first_token, "decode": (self.response - 1) / (self.seconds - self.first_token)}

    def __str__(self) -> str:
        phases = f"first token {self.first_token:5.1f} s, {rates['decode']:5.1f} tokens/s, " if (rates := self.rates()) else ""
        return (f"day {self.day} {self.kind:12} {self.prompt:6} tokens, {self.computed:6} computed, {self.loads} loads, "
                f"{self.seconds:5.1f} s ({phases}real {self.real:5.1f} s) | {self.layout}")


@dataclass
class Result:
    """Of one run."""

    label: str = ""
    requests: list[Request] = field(default_factory=list)
    predicted: dict[str, float] = field(default_factory=dict)
    error: str = ""
    wall: float = 0
    cpu: float = 0

    def seconds(self, day: int | None = None) -> float:
        return sum(r.seconds for r in self.requests if day in (None, r.day))

    def loads(self, day: int) -> int:
        return sum(r.loads for r in self.requests if r.day == day)

    def summary(self) -> str:
        days = "; ".join(f"day {day}: {self.seconds(day):.0f} s, {self.loads(day)} loads" for day in {r.day for r in self.requests})
        outcome = f"FAILED: {self.error}" if self.error else days
        real = sum(r.real for r in self.requests)
        return f"{self.label} | {outcome} | real: {real:.0f} s waited, {self.wall:.0f} s in all, {self.cpu:.0f} s of CPU"

    def save(self, path: Path) -> None:
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(asdict(self), indent=1))
        partial.replace(path)


def load(path: Path) -> Result | None:
    if not path.exists():
        return None
    fields = json.loads(path.read_text())
    return Result(**fields | {"requests": [Request(**request) for request in fields["requests"]]})


@dataclass
class Row:
    """The runs of one home by side. None is a run that is still missing."""

    sides: dict[str, list[Result | None]]

    def best(self, *sides: str) -> Result | None:
        results = [result for side in sides for result in self.sides.get(side, []) if result and not result.error]
        return min(results, key=Result.seconds, default=None)

    def ratio(self, *sides: str) -> float | None:
        """The default's wait over the shortest of those sides, as it is printed."""
        default = self.best("default")
        other = self.best(*sides)
        return round(default.seconds() / other.seconds(), 2) if default and other else None

    def cell(self, *sides: str) -> str:
        runs = [result for side in sides for result in self.sides.get(side, [])]
        if not (best := self.best(*sides)):
            return "failed" if any(runs) else "not run" if runs else ""
        ratio = self.ratio(*sides)
        cell = f"{best.seconds():.0f} ({best.loads(1)}, {best.loads(2)})"
        return cell + (f" {ratio:.2f}" if ratio and sides != ("default",) else "")

    def verdict(self) -> str:
        if not (default := self.best("default")):
            return "MISS: the default failed" if any(self.sides["default"]) else "incomplete"
        misses = [f"{default.loads(day)} loads on day {day}" for day, most in LOADS_BY_DAY.items() if default.loads(day) > most]
        if (self.ratio("flags") or 0) > OVER_FLAGS:
            misses.append(f"over {OVER_FLAGS} times the best flags")
        if (self.ratio("alone", "weaker") or 0) > OVER_ALONE:
            misses.append("slower than one machine")
        if misses:
            return "MISS: " + "; ".join(misses)
        # Forced flags may be refused, but a side needs a figure.
        complete = all(all(runs) and self.best(side) for side in ("flags", "alone") if (runs := self.sides[side]))
        return "ok" if complete else "incomplete"


def rates_verdict(result: Result | None) -> str:
    if not result:
        return "incomplete"
    if result.error:
        return "MISS: failed"
    measured = result.requests[-1].rates()
    misses = []
    for phase in "decode", "prefill":
        if phase not in result.predicted or phase not in measured:
            misses.append(f"no {phase} rate")
        elif abs(result.predicted[phase] / measured[phase] - 1) > RATE_ERROR:
            misses.append(f"{phase} is off by over {RATE_ERROR:.0%}")
    return "MISS: " + "; ".join(misses) if misses else "ok"


def table(caption: str, titles: list[str], lines: list[list[str]]) -> bool:
    """Prints a table whose last column is a verdict, and returns whether none is a miss."""
    print(f"\n{caption}\n")
    for line in titles, ["---"] * len(titles), *lines:
        print("|", " | ".join(line), "|")
    return not any(line[-1].startswith("MISS") for line in lines)


def report_days(rows: dict[str, Row]) -> bool:
    columns = [("default",), ("flags",), ("alone", "weaker"), ("release",), ("llama-server",)]
    return table("Modelled seconds waited (loads waited for on the first day, and on the second), and the default's wait over that.",
                 ["Home", "Default", "Best flags", "Best machine alone", "Last release", "llama-server", "Verdict"],
                 [[home, *(row.cell(*sides) for sides in columns), row.verdict()] for home, row in rows.items()])


def report_rates(results: dict[str, Result | None]) -> bool:
    def cell(result: Result | None, phase: str) -> str:
        if not result or result.error or not (measured := result.requests[-1].rates().get(phase)):
            return ""
        if not (predicted := result.predicted.get(phase)):
            return f"none / {measured:.1f}"
        return f"{predicted:.1f} / {measured:.1f} ({predicted / measured - 1:+.0%})"

    def delay(result: Result | None) -> str:
        return f"{result.requests[-1].real / result.requests[-1].seconds:.2f}" if result and not result.error else ""

    return table("Tokens/s: predicted by the node / modelled by the stand-in. Nodes measure by the real clock.",
                 ["Home", "Decode", "Prefill", "Real over modelled wait", "Verdict"],
                 [[home, cell(r, "decode"), cell(r, "prefill"), delay(r), rates_verdict(r)] for home, r in results.items()])
