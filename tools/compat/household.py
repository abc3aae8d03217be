"""Records and checks the formats that came with 0.3.0, in three clusters.

`hub` has created keys with their usage and a model pin. It remembers `sleeper`, which is asleep,
and `away`, which is stopped. `tensor` and `experts` each lead a group with a second rank, and
`tensor-rank` serves HTTPS with the cluster's authority.
"""

import hashlib
import json
import os
import shlex
import shutil
import ssl
import tempfile
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import hybrid
from harness import KEY, MODEL, TIMEOUT, LocalNode, expect, own_locks

ARCHIVE = "household.tar.xz"
ARCHITECTURES = {"dense": "qwen35", "moe": "qwen35moe"}  # by model name
P256_KEY = bytes.fromhex("2a8648ce3d030107034200")  # in DER, before the 65 bytes of a public key
GROUPS = {"tensor": "dense", "experts": "moe"}  # the model of each --stage-mode
PROMPT = " ".join(f"word{i}" for i in range(20))  # short, because KV blocks do not compress
FLAGS = ("--threads", "1", "--self-bench", "off", "--ctx", "1024", "--parallel", "1", "--kv-ram", "64MiB", "--replica-disk", "0")


class Nodes:
    """Starts nodes on the data directories. Without a secret, each uses its stored one."""

    def __init__(self, binary: Path, data: Path, stack: ExitStack, secret: str) -> None:
        self.binary, self.data, self.stack, self.secret = binary, data, stack, secret

    def new(self, name: str, *flags: str, key: str = "") -> LocalNode:
        node = LocalNode(self.binary, self.data, name, "--engine", str(hybrid.ENGINE), *FLAGS, *flags, key=key, secret=self.secret,
                         env=os.environ | own_locks())
        node.timeout = TIMEOUT
        self.stack.callback(node.stop)
        return node

    def start(self, name: str, *flags: str, key: str = "") -> LocalNode:
        node = self.new(name, *flags, key=key)
        node.start()
        return node

    def hub(self) -> LocalNode:
        wake = f"sleeper=touch {shlex.quote(str(self.data / 'woken'))}"
        return self.start("hub", "--model", MODEL, "--wake-command", wake, key=KEY)


@contextmanager
def cluster(binary: Path, data: Path, secret: str = "") -> Iterator[Nodes]:
    with ExitStack() as stack:
        yield Nodes(binary, data, stack, secret)


def member(node: LocalNode, name: str) -> dict[str, Any]:
    return next((m for m in node.status()["cluster"]["members"] if m["name"] == name), {})


def await_state(node: LocalNode, name: str, state: str) -> None:
    node.until(f"{name} is {state}", lambda: member(node, name).get("state") == state)


def chat(node: LocalNode, model: str, key: str | None = None) -> dict[str, Any]:
    """Returns who served a request, and its cached tokens."""
    body = {"model": model, "messages": [{"role": "user", "content": PROMPT}], "max_tokens": 2, "temperature": 0}
    with node.open("/v1/chat/completions", body, key=key) as response:
        cached = json.load(response)["usage"]["prompt_tokens_details"]["cached_tokens"]
        return {"served by": response.headers["X-Tandem-Stages"] or response.headers["X-Tandem-Node"], "cached": cached}


def populate_hub(nodes: Nodes) -> dict[str, str]:
    """Returns the created keys by name."""
    hub = nodes.hub()
    hub.until("it has quorum", lambda: hub.call("/admin/cluster/settings")["quorum"])
    keys = {name: hub.call("/admin/keys/create", {"name": name, "options": "infer:600rpm:low"})["key"] for name in ("kept", "deleted")}
    hub.call("/admin/keys/delete", {"key": "deleted"})
    chat(hub, MODEL, keys["kept"])
    hub.call("/admin/models/pin", {"model": "dense", "nodes": ["hub"]})

    away = nodes.start("away", "--model", MODEL, "--join", hub.gossip, key=KEY)
    await_state(hub, "away", "ready")
    away.fetch("/api/copy", {"source": MODEL, "destination": "elsewhere"})
    hub.until("it lists the copy", lambda: "elsewhere" in hub.fetch("/api/tags"))
    away.stop()

    # The command stands for a shutdown, which stop() then carries out.
    sleeper = nodes.start("sleeper", "--model", "moe", "--join", hub.gossip, "--sleep-after", "5s", "--sleep-command", "exec sleep 100")
    await_state(hub, "sleeper", "ready")
    chat(hub, "moe")
    sleeper.until("it sleeps", lambda: 'msg="going to sleep"' in sleeper.logged())
    sleeper.stop()
    return keys


def observe_hub(hub: LocalNode, keys: dict[str, str]) -> dict[str, Any]:
    """Returns what the hub knows while the other nodes are absent."""
    hub.until("it has quorum", lambda: hub.call("/admin/cluster/settings")["quorum"])
    status = hub.wait("the pinned models are loaded", lambda s: all(pin["loaded"] for pin in s.get("pins", [])))
    created = [k for k in hub.call("/admin/keys")["keys"] if k["source"] == "created"]
    sleeper = member(hub, "sleeper")
    return {
        "created keys": [[k[field] for field in ("name", "fingerprint", "scopes", "requests_per_minute", "priority")] for k in created],
        "key usage": [[k["usage"].get(field) for field in ("requests", "prompt_tokens", "completion_tokens", "last_used")] for k in created],
        "status for each key": {name: hub.status_of("/v1/models", key) for name, key in keys.items()},
        "model pins": [[pin["model"], pin["nodes"], pin["loaded"]] for pin in status.get("pins", [])],
        "models that are away": [[away["model"], away["node"]] for away in status.get("away", [])],
        "sleeping node": [sleeper.get("state"), sleeper.get("models")],
        "blocks of the sleeping node": sleeper.get("blocks"),
    }


def wake_sleeper(nodes: Nodes, hub: LocalNode) -> dict[str, Any]:
    """Requests the sleeper's model, and starts that node once the hub has run its wake command."""
    with ThreadPoolExecutor() as pool:
        response = pool.submit(chat, hub, "moe")
        hub.until("it runs the wake command", (nodes.data / "woken").exists)
        nodes.start("sleeper", "--model", "moe", "--join", hub.gossip)
        return response.result()


def fetch_authority(node: LocalNode, trusted: str | None) -> str:
    """Downloads the authority's certificate as a client that trusts only `trusted`; None verifies nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if trusted:
        context.load_verify_locations(cadata=trusted)
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    client = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with client.open(f"https://{node.host}:{node.port}/tls/ca.crt", timeout=TIMEOUT) as response:
        return str(response.read().decode())


def same_authority(recorded: str, served: str) -> bool:
    """Compares name and key, which installed copies depend on. The constraints follow the cluster's names."""
    def name_and_key(pem: str) -> bytes:
        der = ssl.PEM_cert_to_DER_cert(pem)
        subject, key = der.rindex(b"tandem cluster CA"), der.index(P256_KEY)
        return der[subject:key + len(P256_KEY) + 65]
    return name_and_key(recorded) == name_and_key(served)


def observe_group(nodes: Nodes, mode: str, trusted: str | None) -> dict[str, Any]:
    serves_https = mode == "tensor"
    rank = nodes.start(f"{mode}-rank", "--model", MODEL, "--tls", "auto" if serves_https else "off")
    seen: dict[str, Any] = {"authority": fetch_authority(rank, trusted)} if serves_https else {}
    head = nodes.start(mode, "--model", GROUPS[mode], "--stage-mode", mode, "--stages", "2", "--join", rank.gossip)
    return seen | {f"{mode} group": chat(head, GROUPS[mode])}


def observe(binary: Path, data: Path, keys: dict[str, str], trusted: str | None, wake: bool) -> dict[str, Any]:
    """Starts the clusters side by side, and returns what they make of their stored data."""

    def hub(nodes: Nodes) -> dict[str, Any]:
        node = nodes.hub()
        seen = observe_hub(node, keys)
        can_wake = wake and seen["sleeping node"][0] == "sleeping"
        return seen | ({"woken node": wake_sleeper(nodes, node)} if can_wake else {})

    def run(observer: Callable[..., dict[str, Any]], *args: object) -> dict[str, Any]:
        with cluster(binary, data) as nodes:
            return observer(nodes, *args)

    with ThreadPoolExecutor() as pool:
        parts = [pool.submit(run, hub), *(pool.submit(run, observe_group, mode, trusted) for mode in GROUPS)]
    return {what: value for part in parts for what, value in part.result().items()}


def generate_models(work: Path) -> dict[str, Path]:
    return {name: hybrid.generate_model(work, name, architecture) for name, architecture in ARCHITECTURES.items()}


def digests(models: dict[str, Path]) -> dict[str, str]:
    return {name: hashlib.sha256(path.read_bytes()).hexdigest() for name, path in models.items()}


def record(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        models = generate_models(work)
        for node, model in (GROUPS | {"hub": "dense", "sleeper": "moe"}).items():
            hybrid.command(binary, data / node, "pull", models[model])
        with cluster(binary, data, "compat test secret of the hub") as nodes:
            keys = populate_hub(nodes)
        for mode in GROUPS:
            with cluster(binary, data, f"compat test secret of the {mode} group") as nodes:
                observe_group(nodes, mode, None)
        shutil.rmtree(data / "away")

        # The wake changes the stored data, so the release is observed on a copy.
        seen = observe(binary, shutil.copytree(data, work / "copy"), keys, None, wake=True)
        expect("observations without content", [what for what, value in seen.items() if not value], [])
        expect("status for each key", seen["status for each key"], {"kept": 200, "deleted": 401})
        expect("requests of the key", seen["key usage"][0][0], 1)
        for mode in GROUPS:
            expect(f"a {mode} group served", f";{mode}=" in seen[f"{mode} group"]["served by"], True)
        for what in ("woken node", "tensor group", "experts group"):
            expect(f"{what}: a prefix was cached", seen[what]["cached"] > 0, True)
        (data / "expected.json").write_text(json.dumps({"models": digests(models), "keys": keys, "seen": seen}))
        hybrid.write_archive(release / ARCHIVE, data, list(models.values()))


def reused_files(data: Path) -> list[Path]:
    """Lists the rank slices and KV index files. A node silently rebuilds those that it cannot read."""
    return sorted([*data.glob("*/models/slices/*/*.gguf"), *data.glob("*/kv/disk/gen-*/index")])


def check(binary: Path, release: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        work, data = Path(name), Path(name, "data")
        shutil.unpack_archive(release / ARCHIVE, work)
        models, expected = generate_models(work), json.loads((data / "expected.json").read_text())
        expect("digests of tinymodel's models, which must not change", digests(models), expected["models"])
        hybrid.restore_models(data, list(models.values()))
        reused = reused_files(data)
        for file in reused:
            os.utime(file, (0, 0))

        # The second start reads whatever the first one migrated, and ends the sleep.
        for start, wake in (("first", False), ("second", True)):
            seen = observe(binary, data, expected["keys"], expected["seen"]["authority"], wake)
            seen["rebuilt files"] = [str(f.relative_to(data)) for f in reused if not f.exists() or f.stat().st_mtime]
            want = expected["seen"] | {"rebuilt files": []}
            if same_authority(want["authority"], seen["authority"]):
                want["authority"] = seen["authority"]
            if not wake:
                del want["woken node"]
            differing = [what for what in want if seen.get(what) != want[what]]
            expect(f"{release.name}, {start} start", {what: seen.get(what) for what in differing}, {what: want[what] for what in differing})
            print(f"ok   {release.name}: keys, usage, model pin, catalog, sleeper, KV index, rank slices and authority, {start} start")
