"""Every page of the web UI with 1, 3 and 8 machines, on a desktop and a phone, light and dark.

    screens.py --node bin/node --engine DIR [--machines 1 3 8] [--out DIR] [--stay]

The machines are real nodes with stand-in GPUs and hollow models. webui/scripts/shots.mjs takes the
pictures, and fails on any finding of axe, a page that is too wide, or an error in the browser.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from localnode import await_peer

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/bench"))
from gpu import P40, RTX3060, RTX3090, RTX4080, absolute, skip_hashing
from gpu_cards import Cards, StandIn
from gpu_models import store
from gpu_servers import Server

RTX4090 = "RTX 4090:24210:830:160:12"
HOLLOW = {"qwen3.8-27b": "hybrid", "qwen3.5-35b": "moe"}
CHAT, SECOND, TINY = *HOLLOW, "tandem-tiny"
# Name, cards, role and model.
MACHINES = [
    ("desk", RTX3090, "hybrid", CHAT),
    ("attic", RTX4090, "prefill", CHAT),
    ("garage", f"{RTX3060},{RTX3060}", "decode", CHAT),
    ("rack-1", RTX3090, "hybrid", SECOND),
    ("rack-2", f"{RTX4080},{P40}", "hybrid", SECOND),
    ("living-room-workstation", RTX4080, "hybrid", TINY),
    ("nas", "", "hybrid", TINY),
    ("laptop", "", "hybrid", TINY),
]


def start(args, work, machine, others, stack):
    name, cards, role, model = machine
    home, files = work / name, []
    if model in HOLLOW:
        files.append(store(HOLLOW[model], home / "ollama", True))
        library = home / "ollama/manifests/registry.ollama.ai/library"
        (library / HOLLOW[model]).rename(library / model)
    skip_hashing(home, files)
    flags = ["--engine", str(args.engine), "--secret", f"secret of {work}", "--name", name, "--role", role, "--model", model,
             "--ctx", "16384" if files else "2048", "--parallel", "2", "--threads", "1", "--speculate", "off",
             "--kv-ram", "768MiB", "--kv-disk", "0", "--kv-check", "-1", "--replica-disk", "0",
             "--self-bench", "auto" if files else "off"]
    gpus = StandIn(work / "gpu.so", cards, home / "cards") if cards else Cards()
    node = stack.enter_context(Server(args.node, home, gpus, flags, {"OLLAMA_MODELS": str(home / "ollama")}))
    node.name = name
    node.start(*(f"--join={other.gossip}" for other in others[:1]))
    if files:
        node.wait("it has measured itself", lambda s: any(m.get("rates", {}).get("prefill_ms") for m in s["models"]))
    return node


def post(node, path, body):
    """Repeats a call that is refused, as during an election."""
    return node.until(f"{path} succeeds", lambda: json.load(node.open(path, body)), interval=1)


def set_disagg(node, value):
    post(node, "/admin/cluster/settings", {"name": "disagg", "value": value})


def converse(node, model, topic, sentences):
    messages = [{"role": "user", "content": f"{topic} " + "Two riders share one bicycle, and both pedal. " * sentences}]
    for _ in range(2):
        body = {"model": model, "messages": messages, "max_tokens": 60, "ignore_eos": True}
        messages += [post(node, "/v1/chat/completions", body)["choices"][0]["message"], {"role": "user", "content": "Go on."}]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--node", type=absolute, required=True)
    add("--engine", type=absolute, default=ROOT / "build/engine")
    add("--machines", type=int, nargs="+", choices=range(1, len(MACHINES) + 1), default=[1, 3, 8])
    add("--out", type=absolute, default=ROOT / "webui/e2e/out")
    add("--stay", action="store_true", help="take no pictures; print each cluster's address, and wait for Enter")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="_screens-", dir=ROOT / "build") as work, ExitStack() as stack:
        StandIn.build(Path(work, "gpu.so"))
        nodes = []
        for count in sorted(args.machines):
            for machine in MACHINES[len(nodes):count]:
                nodes.append(start(args, Path(work), machine, nodes, stack))
                await_peer(nodes[0], nodes[-1], "ready")
            set_disagg(nodes[0], "auto")
            holders = {model: node for node, (*_, model) in zip(nodes, MACHINES, strict=False) if model in HOLLOW}
            for model, node in holders.items():
                converse(node, model, f"Summarise chapter {count}.", 90)
            set_disagg(nodes[0], "always")  # so that KV moves on the map
            if args.stay:
                input(f"{count} machines at {nodes[0].base}\n")
                continue
            settings = {"BASE_URL": nodes[0].base, "OUT_DIR": str(args.out / str(count)), "TRAFFIC": CHAT,
                        "TRAFFIC_URL": holders[CHAT].base}
            subprocess.run(["node", ROOT / "webui/scripts/shots.mjs"], env=os.environ | settings, check=True)


if __name__ == "__main__":
    main()
