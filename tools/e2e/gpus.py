"""One command uses two GPUs: counts the attention layers that each card of the CUDA stand-in runs."""

import argparse
import json
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from localnode import LocalNode

ROOT = Path(__file__).resolve().parents[2]
CARDS = ("CUDA0", "CUDA1")
TOKENS = 200


def build_stand_in(directory: Path) -> None:
    module = subprocess.check_output(["go", "list", "-m", "-f", "{{.Dir}}", "github.com/ollama/ollama"], cwd=ROOT, text=True)
    ggml = module.strip() + "/ml/backend/ggml/ggml"
    directory.mkdir()
    subprocess.check_call([
        os.environ.get("CXX", "c++"), "-std=c++23", "-O1", "-shared", "-fPIC", "-Wl,-soname,libnvidia-ml.so.1",
        "-I", ggml + "/include", "-I", ggml + "/src", "-o", str(directory / "libggml-cuda.so"),
        str(ROOT / "node/engine/llama/testdata/cuda_standin.cpp"),
    ])


def attention(node: LocalNode) -> list[int]:
    devices = {d["name"]: d["description"] for d in node.call("/admin/status")["devices"]}
    return [json.loads(devices[name])["Attention"] for name in CARDS]


def check(node: LocalNode, mode: str, requests: int) -> None:
    deadline = time.monotonic() + 120
    while "CUDA1" not in (model := node.call("/admin/status")["models"][0])["layout"]:
        if time.monotonic() > deadline:
            raise SystemExit(f"{mode}: CUDA1 is unused: {model['layout']}\n{node.log.read_text()[-3000:]}")
        time.sleep(0.1)

    def complete(i: int) -> None:
        node.call("/v1/completions", {"model": model["name"], "prompt": f"{i} is", "max_tokens": TOKENS, "temperature": 0, "ignore_eos": True})

    before = attention(node)
    with ThreadPoolExecutor(8) as clients:
        list(clients.map(complete, range(requests)))
    work = {name: end - start for name, start, end in zip(CARDS, before, attention(node), strict=True)}
    print(f"--split-mode {mode}: {model['slots']} slots, attention layers run {work}")
    print("  " + node.call("/admin/status")["models"][0]["layout"])
    if min(work.values()) == 0:
        raise SystemExit(f"{mode}: a GPU got no work")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--requests", type=int, default=32)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        build_stand_in(Path(work, "backends"))
        model = f"{work}/tiny.gguf"
        subprocess.check_call(["go", "run", "./tools/tinymodel", "-arch", "llama", "-layers", "12", "-o", model], cwd=ROOT)
        for mode in ("auto", "row"):
            node = LocalNode(args.node, work, mode, "--engine", "embedded", "--backends", f"{work}/backends", "--model", model, "--threads", "1")
            try:
                node.start("--split-mode", mode)
                check(node, mode, args.requests)
            finally:
                node.stop()


if __name__ == "__main__":
    main()
