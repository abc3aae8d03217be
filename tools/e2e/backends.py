"""A node with default flags on ggml's real HIP or CUDA backend, while other programs fill its cards.

Run it through tools/engine/with-backend.sh. The check `memory` loads models of real size, and belongs to `make test-full`.
"""

import argparse
import os
import re
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from architectures import chat, logprobs, message
from checks import check, run
from localnode import HANG_SECONDS, LocalNode, offline
from trials import row, trial

sys.path.append(str(Path(__file__).parents[1] / "bench"))
import gpu_models

ROOT = Path(__file__).parents[2]
ENGINE = os.environ["TANDEM_TEST_ENGINE"]
GPU = os.environ["TANDEM_TEST_BACKEND"]  # ROCm or CUDA
MIB = 1 << 20
CARD_MIB = 8192
MODEL = "tandem-tiny"
LOGPROB_TOLERANCE = 0.01
ESTIMATE_TOLERANCE, BUFFER_TOLERANCE_MIB = 0.05, 64
args: argparse.Namespace


class Machine:
    """Cards that share their memory among processes, and a directory for nodes."""

    def __init__(self, work: Path, cards: list[int]) -> None:
        self.work, self.cards = work, cards
        self.shared, self.trace = work / "cards", work / "cards.log"
        self.shared.write_bytes(bytes(128))
        self.env = offline() | {"FAKE_HIP": ",".join(map(str, cards)), "FAKE_HIP_FILE": str(self.shared), "FAKE_HIP_LOG": str(self.trace),
                                "OLLAMA_MODELS": str(work / "ollama")}

    def node(self, *flags: str, name: str = "node", model: str = MODEL) -> LocalNode:
        return LocalNode(args.node, self.work, name, "--engine", ENGINE, "--model", model, "--self-bench", "off", *flags, env=self.env)

    def occupy(self, card: int, mib: int, at_next_allocation: bool = False) -> None:
        """Sets what another program holds."""
        with self.shared.open("r+b") as file:
            file.seek(8 * card + 64 * at_next_allocation)
            file.write(struct.pack("<Q", mib * MIB))

    def events(self, *kinds: str) -> list[list[str]]:
        return [words for words in map(str.split, self.trace.read_text().splitlines()) if words[1] in kinds]

    def cards_by_process(self) -> dict[str, set[str]]:
        cards: dict[str, set[str]] = {}
        for pid, _, card, *_ in self.events("context", "no-context"):
            cards.setdefault(pid, set()).add(card)
        return cards


@contextmanager
def machine(*cards: int) -> Iterator[Machine]:
    with tempfile.TemporaryDirectory() as work:
        yield Machine(Path(work), list(cards))


def layout(node: LocalNode) -> str:
    return "; ".join(m["layout"] for m in node.status()["models"] if m.get("layout"))


def answers(node: LocalNode, where: str, prompt: str = "a " * 20) -> None:
    response = node.call("/v1/completions", {"prompt": prompt, "max_tokens": 8, "ignore_eos": True})
    assert response["usage"]["completion_tokens"] == 8, response
    assert where in layout(node), f"{layout(node)}\n{node.logged()}"
    warnings = str(node.status().get("warnings"))
    assert "self-test" not in warnings and "disappeared" not in warnings, warnings


def unload(node: LocalNode) -> None:
    node.call("/api/generate", {"model": MODEL, "keep_alive": 0})
    node.until("the model is unloaded", lambda: not node.call("/api/ps")["models"])


@check
def full_before_the_start() -> None:
    for full in 0, 1:
        with machine(CARD_MIB, CARD_MIB) as m, m.node("--split-mode", "layer") as node:
            m.occupy(full, CARD_MIB - 100)
            node.start()
            answers(node, f"layers on {GPU}{1 - full}")

            unload(node)
            m.occupy(full, 0)
            m.occupy(1 - full, CARD_MIB - 100)
            answers(node, f"layers on {GPU}{full}")
            assert max(map(len, m.cards_by_process().values())) == 1, f"a worker has touched both cards: {m.cards_by_process()}"


def prefer(m: Machine, node: LocalNode, card: int) -> None:
    """The next load takes that card, which has more free memory."""
    unload(node)
    m.occupy(card, 0)
    m.occupy(1 - card, 1024)


@check
def full_during_a_load_and_a_response() -> None:
    with machine(CARD_MIB, CARD_MIB) as m, m.node("--split-mode", "layer") as node:
        node.start()
        for card in 0, 1:
            prefer(m, node, card)
            refused = len(m.events("refuse"))
            m.occupy(card, CARD_MIB, at_next_allocation=True)
            answers(node, f"layers on {GPU}{1 - card}")
            assert len(m.events("refuse")) > refused, f"the load has not met a full card\n{node.logged()}"

            prefer(m, node, card)
            answers(node, f"layers on {GPU}{card}")
            m.occupy(card, CARD_MIB, at_next_allocation=True)
            answers(node, f"layers on {GPU}{1 - card}", prompt=f"{card} " * 200)  # for which the backend allocates scratch memory
            engine = node.status()["engine"]
            assert engine["crashes"] == card + 1 and engine["last_crash"]["cause"] == "out_of_memory", engine
            assert f"{GPU} error: out of memory" in engine["last_crash"]["error"], engine


@check
def trial_of_layouts() -> str:
    with machine(CARD_MIB, CARD_MIB) as m, m.node("--ctx", "512") as node:
        node.start()
        report = trial(node)
        assert len(report["layouts"]) > 2 and row(report, "tensor split").keys() & {"measured", "problem"}, report
        assert all("measured" in r for r in report["layouts"] if "tensor" not in r["layout"]), report
        answers(node, f"layers on {GPU}")
        return "; ".join(f"{r['layout']}: {r.get('problem', 'measured')}" for r in report["layouts"])


@check
def visible_devices_of_the_owner() -> None:
    with machine(CARD_MIB, 4096, 6144) as m:
        m.env["CUDA_VISIBLE_DEVICES"] = "2,1"
        with m.node("--model-gpus", f"{MODEL}=1") as node:
            node.start()
            answers(node, f"layers on {GPU}1")
            sizes = {d["name"]: d["total_bytes"] // MIB for d in node.status()["devices"] if d["kind"] == "gpu"}
            assert sizes == {f"{GPU}0": 6144, f"{GPU}1": 4096}, sizes
            assert m.events("graph")[-1][2] == "1" and "0" not in set().union(*m.cards_by_process().values()), m.cards_by_process()


@check
def cache_and_overlap() -> None:
    """The runtime computes as late as it may, so a missing wait gives other values."""
    messages = [message("user", 1, 700)]
    with machine(CARD_MIB) as m:
        file = m.work / "model.gguf"
        subprocess.run(["go", "run", "./tools/tinymodel", "-arch", "qwen35", "-layers", "4", "-o", file], cwd=ROOT, check=True, env=os.environ | {"LD_PRELOAD": ""})
        with m.node("--gpu-layers", "0", name="cpu", model=str(file)) as cpu:
            cpu.start()
            want = logprobs(chat(cpu, "model", messages))
        for name, flags in ("gpu", []), ("plain", ["--engine-internals", "off"]):
            with m.node(*flags, name=name, model=str(file)) as node:
                for restarted in False, True:
                    node.start()
                    response = chat(node, "model", messages)
                    difference = max(abs(a - b) for a, b in zip(logprobs(response), want, strict=True))
                    cached = response["usage"]["prompt_tokens_details"]["cached_tokens"]
                    assert difference <= LOGPROB_TOLERANCE and (cached > 0) == restarted, (name, restarted, difference, cached)
                    off = node.status()["engine"]["builds"][0].get("off", {})
                    assert f"layers on {GPU}0" in layout(node) and ("GPU overlap" in off) == bool(flags), (layout(node), off)
                    node.stop()


def compute_mib(log: str) -> list[float]:
    """In the order of the layers. The first buffer that llama.cpp reports for a card is the model's, and later ones are its head's."""
    buffers: dict[str, float] = {}
    for card, mib in re.findall(rf"({GPU}\d) compute buffer size = +([\d.]+) MiB", log):
        buffers.setdefault(card, float(mib))
    return list(buffers.values())


def llama_server_buffers(m: Machine, file: Path, log: str, overlaps: bool) -> list[float]:
    """Starts llama-server with the settings that llama.cpp has logged in a node's worker."""
    def logged(name: str) -> str:
        return str(re.findall(rf"llama_context: {name} += (\w+)", log)[0])

    cards = len(compute_mib(log))
    flags = ["-c", logged("n_ctx"), "-np", logged("n_seq_max"), "-b", logged("n_batch"), "-ub", logged("n_ubatch"), "-ngl", "999", "--fit", "off", "-v",
             "--no-warmup", "--device", ",".join(f"{GPU}{i}" for i in range(cards)), "-kvu" if logged("kv_unified") == "true" else "-no-kvu"]
    if cards > 1 and not overlaps:
        flags += ["-ot", "nothing=CPU"]  # any override makes the cards take turns
    with m.node(name="llama-server") as server:
        server.command = [str(ROOT / "tools/engine/run.sh"), "llama-server", "--host", server.host, "--port", str(server.port), "-m", str(file), *flags]
        server.launch()
        server.until("it is ready", lambda: server.status_of("/health") == 200, HANG_SECONDS)
        return compute_mib(server.logged())


@check
def memory() -> str:
    rows, wrong = [], []
    for name in args.models:
        for cards in [24124], [11909, 15980]:
            with machine(*cards) as m:
                file = gpu_models.store(name, m.work / "ollama", small_vocabulary=False)
                m.env |= {"FAKE_HIP_HOLLOW": "32", "LLAMA_TRACE": "1"}  # the self-test's buffers are smaller
                with m.node("--log-level", "debug", "--kv-disk", "0", model=name) as node:
                    node.start()
                    estimate, described = node.call("/api/ps")["models"][0]["size_vram"], layout(node)
                    assert re.search(rf"all \d+ layers on {GPU}", described), f"{name}: {described}"
                    node.call("/v1/completions", {"prompt": "a " * 600, "max_tokens": 4, "ignore_eos": True})
                    log = node.logged()
                    node.stop()  # its worker must have left the cards
                worker = m.events("graph")[-1][0]
                peaks: dict[str, int] = {}
                for pid, _, card, _, _, used in m.events("malloc"):
                    if pid == worker:
                        peaks[card] = max(peaks.get(card, 0), int(used))
                log = log[log.rindex("load_tensors: loading model tensors"):]
                ours, theirs = compute_mib(log), llama_server_buffers(m, file, log, "at the same time" in described)
                ratio, excess = estimate / sum(peaks.values()), max(a - b for a, b in zip(ours, theirs, strict=True))
                rows.append(f"{name} on {len(cards)}: estimate {ratio:.3f} of {sum(peaks.values()) // MIB} MiB, buffers {ours} against {theirs}; {described}")
                print(rows[-1], flush=True)
                if m.events("refuse") or abs(ratio - 1) > ESTIMATE_TOLERANCE or excess > BUFFER_TOLERANCE_MIB:
                    wrong.append(f"{rows[-1]}; {len(m.events('refuse'))} allocations refused")
    assert not wrong, "\n".join(wrong)
    return f"{len(rows)} loads"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    parser.add_argument("--only", help='checks: "a,b", or "^a,b" for all others')
    parser.add_argument("--models", nargs="+", choices=list(gpu_models.MODELS), default=list(gpu_models.MODELS), help="of the check memory")
    args = parser.parse_args()
    sys.exit(run(args.only))
