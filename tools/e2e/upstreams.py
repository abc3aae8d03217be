"""Real llama-server and Ollama as upstreams: the SDKs, reasoning, images, replicas and the cost of forwarding.

    unshare -n -m upstreams.py --node bin/node --release OLD_NODE --engine build/engine --ollama PATH --model CHAT_MODEL.gguf

Requests enter at a node without a model, which reaches the servers through another node.
"""

import argparse
import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import anthropic
import ollama
import openai

import netns
from checks import checks, run, target
from localnode import HTTP, LocalNode, free_port
from vision import IMAGES

ROOT = Path(__file__).resolve().parents[2]
KEY = "key-of-the-upstream"
NOISE = 1.15  # between two medians of one run
HELLO: Any = [{"role": "user", "content": "Say hello."}]
# Ollama reports no cached tokens and has no route to its tokenizer. ollama_sdks checks the rest of these three.
NOT_IN_OLLAMA = "openai_cached_tokens,anthropic_message_and_count,llama_server_routes"
TEMPLATE = """{{ if .Tools }}<|im_start|>system
Tools: {{ .Tools }}<|im_end|>
{{ end }}{{ range .Messages }}<|im_start|>{{ .Role }}
THOUGHTS{{ .Content }}{{ range .ToolCalls }}<tool_call>{"name": "{{ .Function.Name }}", "arguments": {{ .Function.Arguments }}}</tool_call>{{ end }}<|im_end|>
{{ end }}<|im_start|>assistant
"""
THINKING_TEMPLATE = TEMPLATE.replace("THOUGHTS", "{{ if .Thinking }}<think>{{ .Thinking }}</think>{{ end }}") + "{{ if .Think }}<think>{{ end }}"

parser = argparse.ArgumentParser(description=__doc__)
for flag in "node", "release", "engine", "ollama", "model":
    parser.add_argument(f"--{flag}", required=True, type=os.path.abspath)
parser.add_argument("--only", help="checks to run, or with ^ to omit")
args = parser.parse_args()


class Server:
    """A server process on loopback."""

    def __init__(self, stack: ExitStack, work: str, command: list[str], port: int, health: str, env: dict[str, str]) -> None:
        self.port, self.url, self.env = port, f"http://127.0.0.1:{port}", os.environ | {"HOME": work} | env
        log = Path(work, f"server-{port}.log")
        with log.open("wb") as output:
            self.process = subprocess.Popen(command, env=self.env, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        stack.callback(self.process.wait)
        stack.callback(self.process.terminate)
        deadline = time.monotonic() + 120
        while self.process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError), HTTP.open(self.url + health, timeout=10):
                return
            time.sleep(0.1)
        raise SystemExit(f"{command[0]} did not start:\n{log.read_text(errors='replace')[-2000:]}")


def llama_server(stack: ExitStack, work: str, model: str, *flags: str) -> Server:
    port = free_port()
    command = [str(ROOT / "tools/engine/run.sh"), "llama-server", "-m", model, "--port", str(port), "-t", "1", "-c", "4096", "-np", "4",
               "--no-kv-unified", "--device", "none", "--fit", "off", "--api-key", KEY, *flags]
    return Server(stack, work, command, port, "/health", {"TANDEM_TEST_ENGINE": args.engine})


def ollama_server(stack: ExitStack, work: str, models: dict[str, str]) -> Server:
    port = free_port()
    server = Server(stack, work, [args.ollama, "serve"], port, "/", {"OLLAMA_HOST": f"127.0.0.1:{port}", "OLLAMA_NO_CLOUD": "1"})
    for name, modelfile in models.items():
        Path(work, "Modelfile").write_text(modelfile + "\nPARAMETER num_thread 1\n")
        subprocess.run([args.ollama, "create", name], cwd=work, env=server.env, check=True, capture_output=True)
    return server


def chat_modelfile(template: str) -> str:
    return f'FROM {args.model}\nTEMPLATE """{template}"""\nPARAMETER stop <|im_end|>\nPARAMETER num_ctx 1024'


@contextmanager
def scratch() -> Iterator[tuple[ExitStack, str]]:
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        yield stack, work


def cluster(stack: ExitStack, work: str, servers: dict[str, Server], *flags: str, program: str = args.node) -> tuple[LocalNode, LocalNode]:
    """The node that has the upstreams, and one that only knows of them."""
    settings = [f"--upstream={name}={s.url} --upstream-key={name}={KEY}" for name, s in servers.items()]
    owner = stack.enter_context(LocalNode(program, work, "owner", *" ".join(settings).split(), *flags, env=os.environ | {"HOME": work + "/empty"}))
    entry = stack.enter_context(LocalNode(program, work, "entry", "--model", "tandem-tiny", "--self-bench", "off", "--join", owner.gossip,
                                          env=os.environ | {"HOME": work + "/empty"}))
    owner.start()
    entry.start()
    entry.wait("it knows the upstreams", lambda s: [u["up"] for u in s.get("upstreams", [])] == [True] * len(servers))
    return owner, entry


def sdks(node: LocalNode, model: str, *only: str) -> str:
    result = subprocess.run([sys.executable, str(ROOT / "tools/e2e/sdk.py"), node.base, model, *only], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.splitlines()[-1]


def llama_server_sdks() -> str:
    with scratch() as (stack, work):
        server = llama_server(stack, work, args.model, "--embeddings", "--pooling", "mean")
        owner, entry = cluster(stack, work, {"box": server})
        model = "box/" + Path(args.model).stem
        # /props and /tokenize name no model, and only the owner has this one as its default.
        passed = sdks(entry, model, "^llama_server_routes"), sdks(owner, model, "llama_server_routes")
        assert not owner.status()["models"], "the owner has loaded a model"
        assert KEY not in owner.logged() + entry.logged() + owner.fetch("/admin/status") + entry.fetch("/admin/status")
        assert str(Path(args.model).parent) not in entry.fetch("/v1/models")
        return "; ".join(passed)


def ollama_sdks() -> str:
    with scratch() as (stack, work):
        _, entry = cluster(stack, work, {"mac": ollama_server(stack, work, {"smol": chat_modelfile(TEMPLATE.replace("THOUGHTS", ""))})})
        passed = sdks(entry, "mac/smol", "^" + NOT_IN_OLLAMA)
        claude = anthropic.Anthropic(base_url=entry.base, api_key="unused", max_retries=0)
        usage = claude.messages.create(model="mac/smol", messages=HELLO, max_tokens=4).usage
        assert claude.messages.count_tokens(model="mac/smol", messages=HELLO).input_tokens == usage.input_tokens > 0, usage
        props = entry.call("/props?model=mac/smol")
        assert props["default_generation_settings"]["n_ctx"] == 1024 and props["chat_template"], props
        return passed


def reasoning_and_images() -> None:
    with scratch() as (stack, work):
        subprocess.run(["go", "run", "./tools/tinyprojector", work], cwd=ROOT, check=True)
        template, no_thoughts = f"{work}/thinks.jinja", r"{{- '<think>\n\n</think>\n\n' }}"
        qwen = (ROOT / "node/chat/testdata/families/qwen.jinja").read_text()
        Path(template).write_text(qwen.replace(no_thoughts, no_thoughts + r"{%- else %}{{- '<think>\n' }}"))  # the model would not begin to reason by itself
        _, entry = cluster(stack, work, {
            "thinks": llama_server(stack, work, args.model, "--chat-template-file", template, "--alias", "m"),
            "sees": llama_server(stack, work, f"{work}/gemma4.gguf", "--mmproj", f"{work}/mmproj-gemma4.gguf", "--alias", "m"),
            "mac": ollama_server(stack, work, {"thinks": chat_modelfile(THINKING_TEMPLATE)})})
        ai = openai.OpenAI(base_url=entry.base + "/v1", api_key="unused", max_retries=0)
        claude, llama = anthropic.Anthropic(base_url=entry.base, api_key="unused", max_retries=0), ollama.Client(entry.base)
        for model in "thinks/m", "mac/thinks":
            assert "thinking" in (llama.show(model).capabilities or []), model
            chat = entry.call("/v1/chat/completions", {"model": model, "messages": HELLO, "max_tokens": 6, "temperature": 0, "reasoning_effort": "low"})
            assert chat["choices"][0]["message"].get("reasoning_content"), chat
            response = ai.responses.create(model=model, input="Say hello.", max_output_tokens=6, temperature=0, reasoning={"effort": "low"})
            assert response.output[0].type == "reasoning", response
            message = claude.messages.create(model=model, messages=HELLO, max_tokens=6, thinking={"type": "enabled", "budget_tokens": 1024}, extra_body={"temperature": 0})
            assert message.content[0].type == "thinking", message
            for think in True, False:
                parts = llama.chat(model, HELLO, think=think, stream=True, options={"num_predict": 6, "temperature": 0})
                assert any(p.message.thinking for p in parts) == think, (model, think)

        def prompt_tokens(*images: str) -> set[int]:
            urls = ["data:image/png;base64," + image for image in images]
            text: Any = [{"type": "text", "text": "Describe it."}]
            chat: Any = [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}} for url in urls] + text}]
            blocks: Any = [{"role": "user", "content": [{"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": i}} for i in images] + text}]
            items: Any = [{"role": "user", "content": [{"type": "input_image", "image_url": url} for url in urls] + [{"type": "input_text", "text": "Describe it."}]}]
            usage = claude.messages.create(model="sees/m", messages=blocks, max_tokens=1).usage
            return {usage.input_tokens + (usage.cache_read_input_tokens or 0),
                    entry.call("/v1/chat/completions", {"model": "sees/m", "messages": chat, "max_tokens": 1})["usage"]["prompt_tokens"],
                    entry.call("/v1/responses", {"model": "sees/m", "input": items, "max_output_tokens": 1})["usage"]["input_tokens"],
                    llama.chat("sees/m", [{"role": "user", "content": "Describe it.", "images": list(images)}], options={"num_predict": 1}).prompt_eval_count or 0}

        without, with_image = prompt_tokens(), prompt_tokens(IMAGES["red circle"])
        assert min(with_image) > max(without) + 10, (without, with_image)


def converse(node: LocalNode, messages: list[dict[str, str]], tokens: int, first: threading.Event | None = None) -> tuple[str, dict[str, Any]]:
    """Adds the response to the messages. Returns its server and its usage."""
    body = {"model": "smol", "messages": messages, "max_tokens": tokens, "ignore_eos": True, "temperature": 0, "stream": True, "stream_options": {"include_usage": True}}
    text = ""
    usage: dict[str, Any] = {}
    with node.open("/v1/chat/completions", body) as response:
        for line in response:
            if line.startswith(b"data: {"):
                event = json.loads(line[6:])
                assert "error" not in event, event
                usage = event.get("usage") or usage
                text += "".join(c["delta"].get("content") or "" for c in event["choices"])
                if text and first:
                    first.set()
    assert text and usage, (text, usage)
    messages.append({"role": "assistant", "content": text})
    return response.headers.get("X-Tandem-Node", ""), usage


def replicas() -> str:
    with scratch() as (stack, work), ThreadPoolExecutor(16) as pool:
        servers = {name: llama_server(stack, work, args.model) for name in "ab"}
        owner, entry = cluster(stack, work, servers, "--upstream-replica=a=smol", "--upstream-replica=b=smol")

        def conversation(number: int) -> list[bool]:
            """For each follow-up, whether its server had the earlier prompt, by the server's own count."""
            messages = [{"role": "user", "content": f"Diary {number}. " + f"On day {number} it rained and we stayed at home. " * 10 + "Summarize it."}]
            hits, (_, earlier) = [], converse(entry, messages, 8)
            for turn in range(5):
                messages.append({"role": "user", "content": f"Say more, part {turn}."})
                _, usage = converse(entry, messages, 8)
                hits.append(usage["prompt_tokens_details"]["cached_tokens"] >= earlier["prompt_tokens"] - 1)
                earlier = usage
            return hits

        hits = [hit for hits in pool.map(conversation, range(8)) for hit in hits]
        assert sum(hits) >= 0.9 * len(hits), hits
        used = {r["node"] for r in entry.call("/admin/requests")["requests"]}
        assert used == {"a@owner", "b@owner"}, used

        first = threading.Event()
        # With two entry nodes, requests wait in the owner's queue as well as at their entry node.
        requests = [pool.submit(converse, node, [{"role": "user", "content": f"Tell story {i}."}], 48, first)
                    for i, node in enumerate([entry, owner] * 8)]

        def with_queue() -> Any:
            """Which server that is depends on their measured speeds."""
            return next((u for u in entry.status()["upstreams"] if u["models"][0]["queued"] > 0 and u["models"][0]["running"] > 0), None)

        victim = entry.until("requests wait for a server", lambda: first.is_set() and with_queue())
        name, before = victim["name"], victim["models"][0]
        servers[name].process.kill()
        for request in requests:
            request.result()
        entry.wait(f"{name} is down", lambda s: any(u["name"] == name and not u["up"] for u in s["upstreams"]))
        continued = sum(node.metric("tandem_requests_moved_total") for node in (entry, owner))
        return (f"{sum(hits)} of {len(hits)} follow-ups found their prefix; {name} was killed with {before['running']} requests running and {before['queued']} queued, "
                f"all {len(requests)} completed, {continued} by continuation")


def forwarding() -> str:
    """A tiny model, so that the server's own variation does not hide the difference.
    The target for forwarding is 2 ms, or the time of the last release if that is longer."""
    with scratch() as (stack, work), scratch() as (old_stack, old_work):
        server = llama_server(stack, work, str(ROOT / "node/models/builtin/tandem-tiny.gguf"), "--alias", "m")
        nodes = cluster(stack, work, {"box": server})
        old_nodes = cluster(old_stack, old_work, {"box": server}, program=args.release)
        body = json.dumps({"model": "box/m", "messages": [{"role": "user", "content": "What is tandem? " * 10}], "max_tokens": 2, "temperature": 0, "stream": True})
        connections = [http.client.HTTPConnection("127.0.0.1", port) for port in (server.port, *(n.port for n in nodes + old_nodes))]

        def ttft_ms(connection: http.client.HTTPConnection) -> float:
            if connection.port == server.port:  # llama-server drops a connection after a stream, so every client connects anew
                connection.close()
            began, first = time.perf_counter(), 0.0
            connection.request("POST", "/v1/chat/completions", body.encode(), {"Content-Type": "application/json", "Authorization": f"Bearer {KEY}"})
            for line in connection.getresponse():
                if not first and b'"content":"' in line.replace(b'"content":""', b""):
                    first = time.perf_counter()
            assert first, "no text"
            return (first - began) * 1000

        rounds = [[ttft_ms(c) for c in connections] for _ in range(600)][300:]  # new nodes first measure their link
        direct, *forwarded = (statistics.median(column) for column in zip(*rounds, strict=True))
        here, peer, old_here, old_peer = (ms - direct for ms in forwarded)
        note = (f"median TTFT {direct:.2f} ms direct, {here:+.2f} ms through its node, {peer:+.2f} ms through a peer too; "
                f"the last release: {old_here:+.2f} and {old_peer:+.2f} ms")
        target(here < max(2, NOISE * old_here), note)
        target(peer < max(2, NOISE * old_peer), note)
        return note


if __name__ == "__main__":
    checks.extend([llama_server_sdks, ollama_sdks, reasoning_and_images, replicas, forwarding])
    netns.create()
    sys.exit(run(args.only))
