"""Pulls trained models from their makers' safetensors, and compares them with the originals:
the tokens of 200 mixed texts with those of the published tokenizer, and 32 greedy tokens in F16
with those of the transformers library. A model that cannot be downloaded is skipped by name.

    converted.py --node bin/node [--only NAME,NAME] [--record]

The tokens of transformers are in testdata/converted.json. --record computes them again, which
needs torch and transformers.
"""

import argparse
import importlib
import json
import os
import random
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from tokenizers import CompiledTokenizer, Tokenizer

from checks import select
from localnode import LocalNode

REPOSITORIES = {
    "granite-4.0-350m": "ibm-granite/granite-4.0-350m",
    "granite-3.1-1b-a400m-instruct": "ibm-granite/granite-3.1-1b-a400m-instruct",
    "SmolLM3-3B": "HuggingFaceTB/SmolLM3-3B",
}
RECORDED = Path(__file__).parent / "testdata/converted.json"
PROMPT = "A bicycle stays upright while it moves, because"
TEXTS = 200
GREEDY_TOKENS = 32
NEAR_TIE = 0.1  # the difference of two logprobs that rounding may reverse
FRAGMENTS = [
    "Two riders share one bicycle.", "I'LL say: we've, they'd, it's", "12345678901", "3.14159", "2024-02-29T12:30", "½ ⅷ ٣٤٥",
    "naïve café ÉTÉ Überfluß", "cafe\u0301 A\u030a", "Привет, мир!", "ΑΒΓ αβγ", "日本語のテキスト", "中文字符，标点。", "한국어",
    "नमस्ते", "ไทย", "עברית", "العربية", "🙂👨‍👩‍👧", "e\u200bmpty\u00a0nbsp\u2003em", "def f(x):\n    return x**2  # ok",
    '{"a": [1, 2, {"b": null}]}', "https://example.org/?q=1&r=%20#x", "!!!??? ... --- ___ $$$", "a" * 40, "camelCase_snake-kebab",
    "<tool_call>", "</think>", "<|im_end|>", "<|start_of_role|>", "<b>bold</b>",
]
SEPARATORS = ["", " ", " ", "  ", "\n", "\n\n", "\r\n", "\t", " \n ", "    "]


def mixed_texts() -> list[str]:
    rng = random.Random(1)
    texts = []
    for _ in range(TEXTS):
        parts = rng.choices(FRAGMENTS, k=rng.randint(1, 8))
        texts.append("".join(rng.choice(SEPARATORS) + part for part in parts) + rng.choice(SEPARATORS))
    return texts


def published_tokenizer(repository: str) -> CompiledTokenizer:
    hub = os.environ.get("HF_ENDPOINT", "https://huggingface.co")
    with urllib.request.urlopen(f"{hub}/{repository}/resolve/main/tokenizer.json", timeout=300) as response:
        return Tokenizer.from_str(response.read().decode()).compile()


def record(name: str) -> None:
    """Stores what transformers generates in 32-bit arithmetic."""
    torch = importlib.import_module("torch")
    transformers = importlib.import_module("transformers")
    prompt = published_tokenizer(REPOSITORIES[name]).encode(PROMPT, add_special_tokens=False).ids
    model = transformers.AutoModelForCausalLM.from_pretrained(REPOSITORIES[name], dtype=torch.float32)
    output = model.generate(torch.tensor([prompt]), do_sample=False, max_new_tokens=GREEDY_TOKENS, use_cache=True)
    recorded = json.loads(RECORDED.read_text()) if RECORDED.exists() else {}
    recorded[name] = {"transformers": transformers.__version__, "prompt": prompt, "tokens": output[0, len(prompt):].tolist()}
    lines = [f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in recorded.items()]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def compare_tokenizers(node: LocalNode, model: str, tokenizer: CompiledTokenizer) -> str:
    for text in mixed_texts():
        got = node.call("/tokenize", {"model": model, "content": text, "parse_special": True})["tokens"]
        want = tokenizer.encode(text, add_special_tokens=False).ids
        if got != want:
            raise SystemExit(f"{model}: {text!r} becomes {got}, want {want}")
    return f"{TEXTS} texts have the published tokenizer's tokens"


def compare_greedy(node: LocalNode, model: str, prompt: list[int], want: list[int]) -> str:
    request = {"model": model, "prompt": prompt, "n_predict": len(want), "temperature": 0, "repeat_penalty": 1, "n_probs": 5}
    steps = node.call("/completion", request)["completion_probabilities"]
    for i, (step, token) in enumerate(zip(steps, want, strict=True)):
        if step["id"] == token:
            continue
        if any(other["id"] == token and step["logprob"] - other["logprob"] < NEAR_TIE for other in step["top_logprobs"]):
            return f"{i} greedy tokens equal those of transformers, and then they part at a near tie"
        raise SystemExit(f"{model}: greedy token {i} is {step}, want id {token}")
    return f"{len(want)} greedy tokens equal those of transformers"


def check(program: str, name: str) -> None:
    try:
        tokenizer = published_tokenizer(REPOSITORIES[name])
    except OSError as e:
        print(f"SKIP {name}: it cannot be downloaded: {e}")
        return
    model = f"hf.co/{REPOSITORIES[name]}:F16"
    with (tempfile.TemporaryDirectory(prefix="tandem-converted-") as work,
          LocalNode(program, work, "node", "--model", "tandem-tiny", "--ctx", "512", "--parallel", "1") as node):
        node.start()
        pull = subprocess.run([program, "pull", model, "--listen", f"{node.host}:{node.port}", "--data-dir", str(node.data)],
                              capture_output=True, text=True, timeout=3600, check=False)
        if pull.returncode:
            raise SystemExit(f"{model} was not pulled: {pull.stderr[-2000:]}")
        print(f"ok   {name}: {compare_tokenizers(node, model, tokenizer)}", flush=True)
        if recorded := json.loads(RECORDED.read_text()).get(name):
            print(f"ok   {name}: {compare_greedy(node, model, recorded['prompt'], recorded['tokens'])}", flush=True)
        else:
            print(f"SKIP greedy tokens of {name}: none are recorded")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", default="bin/node")
    parser.add_argument("--only", help=f"of {', '.join(REPOSITORIES)}")
    parser.add_argument("--record", action="store_true")
    args = parser.parse_args()
    for name in select(list(REPOSITORIES), args.only):
        if args.record:
            record(name)
        else:
            check(args.node, name)
    return 0


if __name__ == "__main__":
    sys.exit(main())
