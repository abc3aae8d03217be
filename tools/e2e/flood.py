"""A node that may use 1.2 GB survives 200 simultaneous bodies of 15 MB, and answers small requests meanwhile. Linux only.

    flood.py --node bin/node [--clients N] [--only REGEX]

Two keys send the bodies. The small requests use one of them, and a third key.
"""
import argparse
import http.client
import json
import re
import resource
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from checks import target
from localnode import LocalNode, offline

CAP, SIZE = 1200 << 20, 15_000_000
KEYS = ["first-key", "second-key"]
SMALL_SECONDS = 10


def chat(text: str) -> bytes:
    return json.dumps({"model": "tandem-tiny", "max_tokens": 1, "messages": [{"role": "user", "content": text}]}).encode()


# The path, the body, whether its length is declared, and the status that it deserves.
SHAPES = {
    "too long": ("/v1/chat/completions", lambda: chat("a log line " * (SIZE // 11)), True, 400),
    "chunked": ("/v1/chat/completions", lambda: chat("a log line " * (SIZE // 11)), False, 400),
    "valid": ("/v1/chat/completions", lambda: chat("Hello.") + b" " * SIZE, True, 200),
}


def send(node: LocalNode, key: str, path: str, body: bytes, declared: bool = True) -> int | str:
    connection = http.client.HTTPConnection(node.host, node.port, timeout=600)
    try:
        view = memoryview(body)
        connection.request("POST", path, body if declared else (view[i:i + (1 << 16)] for i in range(0, len(body), 1 << 16)), {"Authorization": f"Bearer {key}"})
        response = connection.getresponse()
        response.read()
        return response.status
    except (OSError, http.client.HTTPException) as e:
        return type(e).__name__
    finally:
        connection.close()


def flood(node: LocalNode, name: str, clients: int) -> None:
    path, make, declared, deserved = SHAPES[name]
    body, began, waits = make(), time.monotonic(), []
    with ThreadPoolExecutor(clients) as pool:
        large = [pool.submit(send, node, KEYS[i % 2], path, body, declared) for i in range(clients)]
        while not all(request.done() for request in large):
            for key in KEYS[0], node.key:
                asked = time.monotonic()
                status = send(node, key, "/v1/chat/completions", chat("Hello."))
                waits.append(time.monotonic() - asked)
                assert status == 200, f"{name}: a small request got {status}\n{node.logged()[-2000:]}"
            time.sleep(0.5)
    statuses = Counter(request.result() for request in large)
    print(f"{name}: {dict(statuses)} in {time.monotonic() - began:.0f} s; the slowest of {len(waits)} small requests took {max(waits):.2f} s; peak {node.peak_rss_mib()} MiB", flush=True)
    assert statuses[deserved] and set(statuses) <= {deserved, 429}, node.logged()[-2000:]
    target(max(waits) < SMALL_SECONDS, f"{name}: a small request took {max(waits):.1f} s, want less than {SMALL_SECONDS}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--node", required=True)
    parser.add_argument("--clients", type=int, default=200)
    parser.add_argument("--only", default="", help="a regular expression for the shapes")
    args = parser.parse_args()
    flags = ["--model", "tandem-tiny", "--ctx", "512", "--kv-ram", "32MiB", "--threads", "1", "--self-bench", "off", "--api-key", ",".join(KEYS)]
    with tempfile.TemporaryDirectory() as work, LocalNode(args.node, work, "n", *flags, key="key-of-the-owner", env=offline()) as node:
        node.start()
        resource.prlimit(node.pid, resource.RLIMIT_DATA, (CAP, CAP))
        for name in SHAPES:
            if re.search(args.only, name):
                flood(node, name, args.clients)
        assert node.stop() == 0, node.logged()[-2000:]


if __name__ == "__main__":
    main()
