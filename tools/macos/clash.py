"""Shows on Linux why macOS needs hidden symbols: clash.py NODE, with TANDEM_TEST_ENGINE set.

dyld binds a library's calls of weak C++ definitions to the program, if it exports them. Here
LD_PRELOAD puts the embedded llama.cpp's exported get_key templates before the stock engine's.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from build import ROOT, macos_flags

# get_key and all that it calls.
SOURCES = ["llama/llama.cpp/src/llama-model-loader.cpp", "llama/llama.cpp/src/llama-arch.cpp",
           "llama/llama.cpp/src/llama-impl.cpp", "ml/backend/ggml/ggml/src/gguf.cpp", "ml/backend/ggml/ggml/src/ggml.c"]


def embedded_templates(directory: Path, flags: list[str]) -> Path:
    """Builds a library that exports the templates unless the flags hide them, and nothing else."""
    module = json.loads(subprocess.check_output(["go", "mod", "download", "-json", "github.com/ollama/ollama"], cwd=ROOT))
    ollama = Path(module["Dir"])
    directory.mkdir()
    (directory / "exports").write_text("{ global: _ZN18llama_model_loader7get_keyI*6llm_kv*; local: *; };")
    for source in SOURCES:
        subprocess.run(["cc", "-c", *flags, "-O0", "-fPIC", "-ffunction-sections", "-fdata-sections", "-D_GNU_SOURCE",
                        '-DGGML_VERSION=""', '-DGGML_COMMIT=""', f"-I{ollama}/llama/llama.cpp/include",
                        f"-I{ollama}/ml/backend/ggml/ggml/include", ollama / source], cwd=directory, check=True)
    library = directory / "embedded.so"
    subprocess.run(["c++", "-shared", "-Wl,--gc-sections,--version-script=exports,-z,defs", "-o", library,
                    *directory.glob("*.o")], cwd=directory, check=True)
    return library


def run(library: Path, *command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=os.environ | {"LD_PRELOAD": str(library)}, timeout=120, check=False,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")


def expect(what: str, holds: bool, result: subprocess.CompletedProcess[str]) -> None:
    if not holds:
        sys.exit(f"FAIL {what}: status {result.returncode}\n{result.stdout[-2000:]}")
    print(f"ok   {what}")


def main() -> None:
    model = next((ROOT / "node/models/builtin").glob("*.gguf"))
    generate = [f"{ROOT}/tools/engine/run.sh", "llama-bench", "-m", str(model), "-p", "0", "-n", "4", "-r", "1", "-t", "1"]
    with tempfile.TemporaryDirectory() as scratch:
        exported = embedded_templates(Path(scratch, "exported"), [])
        hidden = embedded_templates(Path(scratch, "hidden"), [f for f in macos_flags() if not f.startswith("-mcpu=")])
        result = run(exported, *generate)
        expect("with exported templates, the stock engine crashes", result.returncode < 0, result)
        result = run(hidden, *generate)
        expect("with the flags for macOS, it generates", result.returncode == 0, result)

        doctor = [sys.argv[1], "doctor", "--gpu", "--engine", os.environ["TANDEM_TEST_ENGINE"], "--data-dir", scratch,
                  "--listen", "127.0.0.1:0"]
        result = run(exported, *doctor)
        expect("tandem refuses the engine and names the flag", "-fvisibility=hidden" in result.stdout, result)
        result = run(hidden, *doctor)
        expect("with the flags for macOS, it uses the engine", "passed the self-test" in result.stdout, result)


if __name__ == "__main__":
    main()
