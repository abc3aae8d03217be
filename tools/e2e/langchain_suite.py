"""LangChain's standard tests of chat models (langchain-tests) on chat completions, Responses, Anthropic and Ollama.

    unshare -n -m python langchain_suite.py --node bin/node --model granite-4.0-350m.gguf [--only EXPRESSION]

It needs the packages of langchain-requirements.txt, and a model that calls tools. --only is pytest's -k. The suite
skips its tests of features that the classes below do not declare, such as images and audio. All run with only loopback.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest
from langchain_anthropic import ChatAnthropic
from langchain_ollama import ChatOllama
from langchain_openai import ChatOpenAI
from langchain_tests import integration_tests

import netns
from localnode import LocalNode

MAX_TOKENS = 200
OTHER_MODEL = "tandem-tiny"


def parameters(path: str = "", **more: object) -> dict[str, Any]:
    return {"model": os.environ["SUITE_MODEL"], "base_url": os.environ["SUITE_URL"] + path, "temperature": 0, **more}


class TestChatCompletions(integration_tests.ChatModelIntegrationTests):
    chat_model_class = ChatOpenAI
    model_override_value = OTHER_MODEL
    supports_json_mode = True

    @property
    def chat_model_params(self) -> dict[str, Any]:
        return parameters("/v1", api_key="unused", max_tokens=MAX_TOKENS, stream_usage=True)


class TestResponses(integration_tests.ChatModelIntegrationTests):
    chat_model_class = ChatOpenAI
    model_override_value = OTHER_MODEL
    supports_json_mode = True

    @property
    def chat_model_params(self) -> dict[str, Any]:
        return parameters("/v1", api_key="unused", max_tokens=MAX_TOKENS, use_responses_api=True)


class TestAnthropic(integration_tests.ChatModelIntegrationTests):
    chat_model_class = ChatAnthropic
    model_override_value = OTHER_MODEL

    @property
    def chat_model_params(self) -> dict[str, Any]:
        return parameters(api_key="unused", max_tokens=MAX_TOKENS)


class TestOllama(integration_tests.ChatModelIntegrationTests):
    chat_model_class = ChatOllama
    model_override_value = OTHER_MODEL
    supports_json_mode = True
    has_tool_choice = False  # Ollama's API has no such field

    @property
    def chat_model_params(self) -> dict[str, Any]:
        return parameters(num_predict=MAX_TOKENS)


class SkipReporter:
    """Prints skips in the form that the tiers collect."""

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for report in terminalreporter.stats.get("skipped", []):
            terminalreporter.write_line(f"SKIP {report.head_line}: {report.longrepr[2].removeprefix('Skipped: ')}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=Path, required=True)
    parser.add_argument("--model", type=Path, required=True)
    parser.add_argument("--only", default="")
    args = parser.parse_args()
    netns.create()
    flags = "--model", str(args.model.resolve()), "--ctx", "4096", "--self-bench", "off"
    with (tempfile.TemporaryDirectory(prefix="tandem-langchain-") as work,
          LocalNode(args.node.resolve(), work, "node", *flags) as node):
        os.environ.update(HOME=work, SUITE_URL=node.base, SUITE_MODEL=args.model.stem, no_proxy="127.0.0.1")
        node.start()
        options = ["-q", "--tb=short", "--disable-warnings", "--asyncio-mode=auto", "-p", "no:cacheprovider"]
        options += ["-o", "asyncio_default_fixture_loop_scope=function"]
        return pytest.main([__file__, "-k", args.only, *options], plugins=[SkipReporter()])


if __name__ == "__main__":
    sys.exit(main())
