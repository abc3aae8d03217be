"""The time from a pull to the first answer of a model on two nodes, with the registry and the link at one rate.

    unshare -n -m python3 tools/netlab/pull_bench.py --node bin/node --model FILE.gguf --engine DIR

On the stock engine the stages cut the graph, and on the embedded one they get rewritten slices.
"""

import argparse
import hashlib
import json
import sys
import tempfile
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from netlab import lay_cable, limit

sys.path.append(str(Path(__file__).resolve().parents[1] / "e2e"))
import netns
from localnode import LocalNode, await_peer

PIECE = 1 << 18
KEY = "key-of-the-benchmark"


def registry(model: Path, mbit: int) -> ThreadingHTTPServer:
    """Serves one model. All responses share the line."""
    data = model.read_bytes()
    layer = {"mediaType": "application/vnd.ollama.image.model", "digest": "sha256:" + hashlib.sha256(data).hexdigest(), "size": len(data)}
    line, free = threading.Lock(), [0.0]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = memoryview(data if "/blobs/" in self.path else json.dumps({"schemaVersion": 2, "layers": [layer]}).encode())
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            with suppress(ConnectionError):  # the client wanted only the header
                for at in range(0, len(body), PIECE):
                    with line:
                        free[0] = due = max(free[0], time.monotonic() - 0.05) + 8 * len(body[at:at + PIECE]) / mbit / 1e6
                    time.sleep(max(0, due - time.monotonic()))
                    self.wfile.write(body[at:at + PIECE])

        def log_message(self, *_: object) -> None:
            """Logs nothing."""

    with netns.inside("a"):
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def measure(title: str, program: str, engine: str, args: argparse.Namespace) -> None:
    model = Path(args.model)
    flags = f"--engine {engine} --model tandem-tiny --threads 1 --ctx 1024 --kv-disk 0 --self-bench off".split()
    with tempfile.TemporaryDirectory() as work, registry(model, args.mbit) as server, \
            LocalNode(program, work, "a", *flags, "--stages", "2", host="10.78.0.1", namespace="a", key=KEY) as head, \
            LocalNode(program, work, "b", *flags, "--join", head.gossip, host="10.78.0.2", namespace="b", key=KEY) as other:
        head.start()
        other.start()
        await_peer(head, other, "ready")
        name, began = f"127.0.0.1:{server.server_port}/library/big", time.monotonic()
        head.call("/api/pull", {"model": name, "stream": False})
        with head.open("/v1/completions", {"model": name, "prompt": "Hello", "max_tokens": 1}) as response:
            response.read()
            took, size = time.monotonic() - began, model.stat().st_size
        stored = sum(file.stat().st_blocks * 512 for file in (head.data / "models").rglob("*") if file.is_file())
        download = 8 * size / args.mbit / 1e6
        print(f"| {title} | {download:.1f} | {took:.1f} | {took / download:.2f} | {stored / size:.2f} | {response.headers['X-Tandem-Stages']} |", flush=True)
        server.shutdown()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "node", "model", "engine":
        parser.add_argument("--" + name, required=True, type=lambda path: str(Path(path).resolve()))
    parser.add_argument("--release", help="the binary of the last release")
    parser.add_argument("--mbit", type=int, default=40)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tandem-pull-") as work:
        lay_cable(argparse.Namespace(delay=0, loss=0), work)
        limit(args.mbit)
        print("| | Download, s | First answer, s | Ratio | Head's disk / file | Stages |\n" + "|---" * 6 + "|")
        measure("stock engine", args.node, args.engine, args)
        measure("embedded engine", args.node, "embedded", args)
        if args.release:
            measure("last release", args.release, args.engine, args)


if __name__ == "__main__":
    main()
