"""Gets the programs and models of peers.py, once, into a cache directory."""

import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SMALL, MEDIUM, LARGE = "SmolLM2-135M-Q8_0", "SmolLM2-360M-Q4_0", "SmolLM2-1.7B-Q4_K_M"
HYBRID, MOE, ONE_LAYER = "random-qwen35-Q4_K_M", "random-qwen35moe-Q4_K_M", "random-one-layer-Q8_0"
SETUP_SECONDS = 3600


@dataclass(frozen=True)
class Variant:
    """A build of tandem's kernels, and the CPU backend of llama.cpp with the same instructions."""
    name: str
    backend: str
    flags: str  # as in /proc/cpuinfo


VARIANTS = [Variant("AVX2", "haswell", "avx2 fma"), Variant("AVX-VNNI", "alderlake", "avx2 fma avx_vnni"),
            Variant("AVX-512", "skylakex", "avx2 fma avx512bw avx512dq avx512vl"),
            Variant("AVX-512 VNNI", "icelake", "avx2 fma avx512_vnni avx512bw avx512dq avx512vl")]


def cpu_flags() -> set[str]:
    found = re.search(r"(?m)^flags\s*:(.*)", Path("/proc/cpuinfo").read_text())
    return set(found[1].split()) if found else set()


def runnable_variants() -> list[Variant]:
    """Slowest first."""
    return [v for v in VARIANTS if cpu_flags().issuperset(v.flags.split())]


def hold_engine(engine: Path, backend: str, view: Path) -> Path:
    """Makes a view of an engine, out of links, that has only one CPU backend."""
    wanted = next(engine.glob(f"**/libggml-cpu-{backend}.so"), None)
    if not wanted:
        raise SystemExit(f"{engine} has no CPU backend for {backend}; use the engine of `make engine`")
    for directory in reversed(wanted.relative_to(engine).parents):
        (view / directory).mkdir()
        for entry in (engine / directory).iterdir():
            other_backend = entry.name.startswith("libggml-cpu-") and entry != wanted
            if entry.name == "llama-server":  # it looks for backends beside its real file
                shutil.copy(entry, view / directory)
            elif not other_backend and entry not in wanted.parents:
                (view / directory / entry.name).symlink_to(entry)
    return view


def run(*command: str | Path, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          text=True, errors="replace", timeout=SETUP_SECONDS, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(map(str, command))} failed:\n{done.stdout[-3000:]}")
    return done.stdout


@dataclass
class Setup:
    node: Path
    engine: Path
    cache: Path
    work: Path
    threads: int
    warm_up_tokens: int
    ik: Path | None  # the llama-server of ik_llama.cpp
    release: Path | None = None  # an earlier tandem
    kernels: str = ""  # the variant that tandem must use

    def llama(self, program: str) -> list[str]:
        """The command of a llama.cpp program."""
        return ["env", f"TANDEM_TEST_ENGINE={self.engine}", str(ROOT / "tools/engine/run.sh"), program]

    def ollama(self) -> str:
        prefix = self.cache / "ollama"
        if not (prefix / "bin/ollama").exists() and shutil.which("micromamba"):
            run("micromamba", "create", "-y", "-p", prefix, "--override-channels", "-c", "conda-forge",
                "ollama=0.24.*=cpu*")
        program = shutil.which(str(prefix / "bin/ollama")) or shutil.which("ollama")
        if not program:
            raise SystemExit("neither ollama nor micromamba is on PATH; install one, or omit ollama from --servers")
        return program

    def model(self, name: str) -> Path:
        path = self.cache / f"{name}.gguf"
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=self.cache) as directory:
                self.make_model(name, Path(directory)).rename(path)
        return path

    def copy(self, name: str, owner: str) -> Path:
        """A file of its own for each owner: tandem moves a file's page cache into huge pages."""
        path = self.work / owner / f"{name}.gguf"
        if not path.exists():
            path.parent.mkdir(exist_ok=True)
            with self.model(name).open("rb") as source, path.open("wb") as out:
                shutil.copyfileobj(source, out)
                os.fsync(out.fileno())
        return path

    def make_model(self, name: str, directory: Path) -> Path:
        made = directory / "model.gguf"
        family, _, rest = name.partition("-")
        size, _, mix = rest.rpartition("-")
        if family == "random":
            with made.open("wb") as out:
                subprocess.run(["go", "run", "./tools/bench/q4model", "-model", size, "-mix", mix], cwd=ROOT,
                               stdout=out, check=True)
            return made
        # No node listens on port 0, so the command downloads the model itself.
        run(self.node, "pull", f"hf.co/HuggingFaceTB/{family}-{size}-Instruct", "--data-dir", directory,
            "--listen", "127.0.0.1:0")
        pulled = max((directory / "models/blobs").rglob("*"), key=lambda p: p.stat().st_size)
        if mix == "Q8_0":
            return pulled
        run(*self.llama("llama-quantize"), "--allow-requantize", pulled, made, mix)
        return made

    def bandwidth(self) -> float:
        """Bytes per second that the compute threads can read from memory."""
        program = self.work / "bandwidth"
        if not program.exists():
            run("cc", "-O2", "-pthread", "-o", program, "tools/bench/bandwidth.c")
        return float(run(program, str(self.threads)))
