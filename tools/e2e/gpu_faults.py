"""An old glibc, a driver that aborts and a GPU that miscomputes each end with a serving node and one message.

The engine is build/engine, from a loopback mirror. The GPU is testdata/faulty_gpu.c; getconf and
nvidia-smi are scripts.
"""

import argparse
import hashlib
import json
import os
import subprocess
import tempfile
import threading
import urllib.error
from collections.abc import Callable
from contextlib import ExitStack
from http.server import HTTPServer
from pathlib import Path
from typing import Any

from engine_install import Mirror, pack
from localnode import LocalNode, offline

HERE = Path(__file__).parent
MESSAGES = {"abort": "no kernel image is available", "wrong": "computes wrong values"}
SECRET = "a secret that no report shows"


class Machine:
    """One data directory, with a GPU whose fault can change at any time."""

    def __init__(self, program: str, work: Path, mirror: str, cleanup: ExitStack) -> None:
        self.program, self.work, self.mirror = program, work, mirror
        self.fault = work / "fault"
        self.env = offline() | {"GGML_BACKEND_PATH": str(work.parent / "faulty_gpu.so"), "FAULTY_GPU_FILE": str(self.fault), "PATH": f"{work}:{os.environ['PATH']}",
                                "VK_DRIVER_FILES": "/nonexistent", "NODE_SECRET": SECRET}
        self.node = cleanup.enter_context(LocalNode(program, work, "node", "--model", "tandem-tiny", "--threads", "1", "--self-bench", "off", "--ctx", "512",
                                                    "--kv-ram", "16MiB", env=self.env))
        self.node.timeout = 300

    def script(self, name: str, output: str) -> None:
        (self.work / name).write_text(f"#!/bin/sh\necho '{output}'\n")
        (self.work / name).chmod(0o755)

    def run(self, *args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.program, *args, "--data-dir", str(self.node.data)], capture_output=True, text=True, timeout=300, check=False, env=self.env)

    def install(self, *flags: str) -> tuple[int, list[str]]:
        """Returns the exit status, and the messages other than progress."""
        result = self.run("engine", "install", "--mirror", self.mirror, "--sha256", hashlib.sha256(Mirror.archive).hexdigest(), *flags)
        return result.returncode, [line for line in result.stderr.splitlines() if not line.startswith(("downloading", "unpacking", "testing"))]

    def doctor(self, *args: str) -> tuple[int, list[dict[str, str]]]:
        result = self.run("doctor", "--gpu", *args, "--json", "--threads", "1", "--ctx", "512", "--listen", f"127.0.0.1:{self.node.port}")
        assert SECRET not in result.stdout and str(self.work.parent) not in result.stdout, result.stdout
        return result.returncode, json.loads(result.stdout)

    def answers(self, on_gpu: bool) -> None:
        response = self.node.call("/v1/chat/completions", {"messages": [{"role": "user", "content": "What is tandem?"}], "temperature": 0, "max_tokens": 40})
        assert "one LLM server" in response["choices"][0]["message"]["content"], response
        assert [m["size_vram"] > 0 for m in self.node.call("/api/ps")["models"]] == [on_gpu], self.node.logged()

    def hybrid_model(self) -> str:
        """Only the stock engine runs it."""
        path = str(self.work / "qwen35.gguf")
        subprocess.run(["go", "run", "../tinymodel", "-arch", "qwen35", "-o", path], cwd=HERE, check=True)
        return path

    def hybrid_answers(self) -> None:
        assert self.node.call("/v1/completions", {"model": "qwen35", "prompt": "a", "max_tokens": 4, "ignore_eos": True})["usage"]["completion_tokens"] == 4

    def warns_once(self, text: str) -> str:
        warnings: list[dict[str, Any]] = self.node.status().get("warnings") or []
        assert len(warnings) == 1 and text in warnings[0]["message"] and warnings[0]["remedy"], warnings
        assert self.node.logged().count(warnings[0]["message"][:50]) == 1, self.node.logged()
        return str(warnings[0]["message"])


def old_glibc(m: Machine) -> str:
    m.script("getconf", "glibc 2.35")
    m.script("nvidia-smi", "NVIDIA GeForce RTX 3090, 580.65.06, 8.6")
    status, messages = m.install()
    if os.uname().machine != "x86_64":  # every other build needs 2.38
        assert status == 1 and "container image" in messages[-1] and not Mirror.requested, messages
    else:
        assert status == 0 and len(messages) == 1 and "needs glibc 2.38, and the system has 2.35" in messages[0], messages
        assert len(Mirror.requested) == 1 and "vulkan" in Mirror.requested[0], Mirror.requested
    m.node.start()
    m.answers(on_gpu=status == 0)
    return messages[0]


def at_install(fault: str) -> Callable[[Machine], str]:
    def check(m: Machine) -> str:
        m.fault.write_text(fault)
        status, messages = m.install("--backend", "vulkan")
        assert status == 1 and len(messages) == 1 and MESSAGES[fault] in messages[0], messages
        assert not list(m.node.data.glob("engines/current-*"))
        m.node.start()
        m.answers(on_gpu=False)
        return messages[0]

    return check


def at_start(fault: str) -> Callable[[Machine], str]:
    """The driver changed after the installation, or release 0.2.0 installed the engine without a test."""

    def check(m: Machine) -> str:
        assert m.install("--backend", "vulkan") == (0, [])
        m.fault.write_text(fault)
        status, checks = m.doctor()
        assert status == 1 and [MESSAGES[fault] in c["found"] for c in checks if c["state"] == "wrong"] == [True], checks
        m.node.start()
        m.answers(on_gpu=False)
        return m.warns_once(MESSAGES[fault])

    return check


def while_serving(m: Machine) -> str:
    assert m.install("--backend", "vulkan") == (0, [])
    newer = m.hybrid_model()
    status, checks = m.doctor(newer)
    assert status == 0 and {"speed", "GPU memory", "host memory", "kept KV", "accuracy"} <= {c["name"] for c in checks if c["state"] == "ok"}, checks
    m.node.start("--model", newer)
    m.answers(on_gpu=True)
    m.fault.write_text("abort")
    m.answers(on_gpu=False)
    m.hybrid_answers()
    return m.warns_once(MESSAGES["abort"])


def one_kernel(m: Machine) -> str:
    m.fault.write_text("no-ssm")
    assert m.install("--backend", "vulkan") == (0, [])
    m.node.start("--model", m.hybrid_model())
    m.hybrid_answers()
    assert {model["name"].removesuffix(":latest"): model["size_vram"] > 0 for model in m.node.call("/api/ps")["models"]} == {"tandem-tiny": True, "qwen35": False}
    return m.warns_once("for models with recurrent layers")


def slow_integrated_gpu(m: Machine) -> str:
    m.env["FAULTY_GPU_KIND"] = "igpu"
    assert m.install("--backend", "vulkan") == (0, [])
    m.fault.write_text("slow")
    m.node.start()
    m.answers(on_gpu=False)
    assert m.node.status()["models"][0]["engine"] == "embedded"
    return m.warns_once("slower than the CPU")


def comes_and_goes(m: Machine) -> str:
    def reload(fault: str) -> None:
        m.node.call("/api/generate", {"model": "tandem-tiny", "keep_alive": 0})
        m.node.wait("the model is unloaded", lambda s: not s["models"])
        m.fault.write_text(fault)
        m.answers(on_gpu=not fault)

    def moved_to_gpu() -> bool:
        m.node.call("/v1/completions", {"prompt": "a", "max_tokens": 1})
        return any(model["size_vram"] for model in m.node.call("/api/ps")["models"])

    assert m.install("--backend", "vulkan") == (0, [])
    m.fault.write_text("absent")
    m.node.start()
    m.answers(on_gpu=False)
    reload("")
    reload("absent")
    warning = m.warns_once("has disappeared")
    m.fault.write_text("")
    m.node.until("the loaded model moves to the GPU", moved_to_gpu, 300, 2)
    m.answers(on_gpu=True)
    assert not m.node.status().get("warnings")
    return warning


def not_finite(m: Machine) -> str:
    assert m.install("--backend", "vulkan") == (0, [])
    m.node.start()
    m.fault.write_text("nans")
    for prompt in "aab":
        try:
            m.node.open("/v1/completions", {"prompt": prompt, "max_tokens": 1}).close()
        except urllib.error.HTTPError as e:
            assert json.load(e)["error"]["code"] == "not_finite"
        else:
            raise AssertionError("a token was drawn from logits with NaN")
    m.fault.write_text("")
    m.answers(on_gpu=True)
    (warning,) = m.node.status()["warnings"]
    return str(warning["message"])


CHECKS: dict[str, Callable[[Machine], str]] = {
    "glibc": old_glibc, "abort-install": at_install("abort"), "wrong-install": at_install("wrong"), "abort-start": at_start("abort"),
    "wrong-start": at_start("wrong"), "abort-serving": while_serving, "one-kernel": one_kernel, "slow-igpu": slow_integrated_gpu,
    "comes-and-goes": comes_and_goes, "not-finite": not_finite,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--engine", type=Path, default=Path("build/engine"))
    parser.add_argument("checks", nargs="*", default=list(CHECKS), help=", ".join(CHECKS))
    args = parser.parse_args()
    Mirror.archive = pack(args.engine.resolve())
    with tempfile.TemporaryDirectory() as work, HTTPServer(("127.0.0.1", 0), Mirror) as server:
        subprocess.run([os.environ.get("CC", "cc"), "-shared", "-fPIC", "-o", f"{work}/faulty_gpu.so", HERE / "testdata/faulty_gpu.c"], check=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name in args.checks:
            Mirror.requested.clear()
            with ExitStack() as cleanup:
                directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=work)))
                print(f"ok  {name}: {CHECKS[name](Machine(args.node, directory, f'http://127.0.0.1:{server.server_port}', cleanup))}", flush=True)
        server.shutdown()


if __name__ == "__main__":
    main()
