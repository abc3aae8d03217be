"""The homes of the day benchmark, and the sides that are compared in each."""

import random
from dataclasses import dataclass

import gpu_models
from gpu import RTX3060, RTX3090, RTX4080

SIDES = ["default", "alone", "weaker", "flags", "release", "llama-server"]


@dataclass(frozen=True)
class Machine:
    name: str
    card: str = ""  # as in TIMED_GPUS
    ram: int = 32  # GiB
    integrated: bool = False

    def figures(self) -> list[float]:
        """More of each is better."""
        return [self.ram, *map(float, self.card.split(":")[1:])]

    def is_outclassed(self, other: Machine) -> bool:
        return self != other and all(a <= b for a, b in zip(self.figures(), other.figures(), strict=True))


GIB8 = Machine("4060", "RTX 4060:7900:240:45:12")
GIB12 = Machine("3060", RTX3060)
GIB16 = Machine("4080", RTX4080)
GIB24 = Machine("3090", RTX3090)
FAST16 = Machine("5070ti", "RTX 5070 Ti:15800:780:90:24")
SLOW16 = Machine("5060ti", "RTX 5060 Ti:15800:380:48:12")
STRIX = Machine("strix", "Radeon 8060S:96000:200:16:100", ram=128, integrated=True)
NO_GPU = Machine("cpu")
LARGE24 = Machine("3090", RTX3090, ram=64)


@dataclass(frozen=True)
class Work:
    """A model, and the tokens of the agent's first and longest prompts."""

    model: str
    first: int
    longest: int

    def context(self) -> int:
        """Just enough, with the chat template and the compaction."""
        return -(-(self.longest + 2000) // 4096) * 4096


MODELS = {"moe": gpu_models.moe, "large-moe": gpu_models.large_moe, "dense": gpu_models.dense, "hybrid": gpu_models.hybrid}
KIB_PER_TOKEN = {"moe": 20, "large-moe": 24, "dense": 256, "hybrid": 68}
MOE = Work("moe", 20_000, 72_000)
LARGE_MOE = Work("large-moe", 20_000, 50_000)
DENSE = Work("dense", 15_000, 38_000)


@dataclass(frozen=True)
class Setup:
    """What one run starts. Homes that have an equal one share its result."""

    program: str  # node, release or llama-server
    machines: tuple[Machine, ...]  # the agent talks to the first
    work: Work
    flags: str = ""

    def __str__(self) -> str:
        flags = "" if self.program == "llama-server" else self.flags
        return f"{self.work.model} on {' + '.join(m.name for m in self.machines)}: {self.program} {flags}".strip()


@dataclass(frozen=True)
class Home:
    machines: tuple[Machine, ...]
    work: Work
    rpc: str | None = None  # further flags of llama-server across all machines; None: RPC cannot help

    def llama_flags(self, rpc: bool) -> str:
        """A title gets a slot of its own, and leaves the agent's KV where it is."""
        flags = f"-c {self.work.context()} --fit-target 512 -np 2 --kv-unified --no-cache-idle-slots --cache-ram 0"
        flags += " --load-mode none"
        if self.work.model == "hybrid":  # hollow cards cannot sample
            flags += " --spec-type draft-mtp --no-spec-draft-backend-sampling"
        if rpc:
            return f"{flags} {self.rpc}"
        return flags + (" -ub 2048" if self.work.model.endswith("moe") else "")

    def setups(self, side: str, more_flags: list[str]) -> list[Setup]:
        """The fastest of them stands for the side."""
        cards = [m for m in dict.fromkeys(self.machines) if m.card]
        weaker = [m for m in cards if any(m.is_outclassed(other) for other in cards)]
        stronger = [m for m in cards if m not in weaker]
        if side in ("default", "release"):
            return [Setup("node" if side == "default" else side, self.machines, self.work)]
        if side in ("alone", "weaker"):
            machines = stronger if side == "alone" else weaker
            return [Setup("node", (m,), self.work) for m in machines if len(self.machines) > 1]
        if side == "flags":
            context = f"--ctx {self.work.context()}"
            splits = [f"{context} --stages {n}" for n in range(2, sum(bool(m.card) for m in self.machines) + 1)]
            tried = [context, f"{context} --parallel 1", *splits, *more_flags]
            return [Setup("node", self.machines, self.work, flags) for flags in tried]
        single = [Setup(side, (m,), self.work, self.llama_flags(False)) for m in stronger]
        return single + ([] if self.rpc is None else [Setup(side, self.machines, self.work, self.llama_flags(True))])


# The remote cards come first in -ts.
HOMES = {
    "12": Home((GIB12,), MOE),
    "12+12": Home((GIB12, GIB12), MOE, rpc=""),
    "12+8": Home((GIB12, GIB8), MOE, rpc="-ub 2048"),
    "16": Home((GIB16,), MOE),
    "16+cpu": Home((GIB16, NO_GPU), MOE),
    "24-dense": Home((GIB24,), DENSE),
    "24+12-dense": Home((GIB24, GIB12), DENSE, rpc="-ngl 99 -ts 16,49"),
    "24-122b": Home((LARGE24,), LARGE_MOE),
    "24+12-122b": Home((LARGE24, GIB12), LARGE_MOE, rpc="-ub 2048"),
    "strix": Home((FAST16, STRIX), Work("hybrid", 20_000, 50_000), rpc="-ngl 99 -ts 22,44"),
    "16+16": Home((FAST16, SLOW16), Work("hybrid", 24_000, 96_000), rpc="-ngl 99 -ts 30,36"),
    "three": Home((GIB16, GIB12, GIB8), DENSE, rpc="-ngl 99 -ts 22,10,33"),
}


def generated(seed: int, count: int) -> list[Setup]:
    """Homes of one to three machines, for the comparison of rates, which are stated without drafts. A larger count keeps the first ones."""
    choose = random.Random(seed)
    pool = [GIB8, GIB12, GIB16, GIB24, FAST16, SLOW16, STRIX]
    return [Setup("node", tuple(choose.choices(pool, k=choose.choice([1, 2, 2, 2, 3]))),
                  Work(choose.choice(["moe", "dense", "hybrid"]), 0, 0), "--speculate off") for _ in range(count)]
