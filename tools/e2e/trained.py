"""Tool loops of real SDKs, parallel calls and reasoning, with models that were trained for them.

    unshare -n -m python trained.py --node bin/node --models DIRECTORY [--agents DIRECTORY] [--only NAME,NAME]

It needs the packages of trained-requirements.txt. --models has the GGUF files of tools/smollm2.sh; the checks of a model
that is missing there are skipped by name. --agents has the program claude. All run with a scratch home and only loopback.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pydantic_ai
from langchain.agents import create_agent
from langchain_openai import ChatOpenAI
from openai import AsyncOpenAI
from pydantic import BaseModel, ValidationError
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

import checks
import netns
import trained_tasks
from localnode import LocalNode
from trained_tasks import TASKS, TOOLS, Task

sys.path.remove(str(Path(__file__).resolve().parent))  # agents.py, beside this file, would hide the SDK
import agents

GRANITE, GRANITE_MOE, SMOLLM3 = "granite-4.0-350m", "granite-3.1-1b-a400m-instruct", "SmolLM3-3B"
INSTRUCTIONS = "You are a helpful assistant. Use the tools to answer."
WEATHER = {"type": "function", "function": {"name": "get_weather", "description": "Get the current weather in a city.", "parameters": {
    "type": "object", "properties": {"city": {"type": "string", "description": "The name of the city"}}, "required": ["city"]}}}

args: argparse.Namespace
node: LocalNode
needs: dict[str, str] = {}


class Answer(BaseModel):
    summary: str


def check(model: str) -> Callable[[Callable[[], Any]], Any]:
    def register(fn: Callable[[], Any]) -> Any:
        needs[fn.__name__] = model
        return checks.check(fn)
    return register


def chat(model: str, question: str, system: str = "", **fields: Any) -> Any:
    messages = [{"role": "system", "content": system}] * bool(system) + [{"role": "user", "content": question}]
    body = {"model": model, "messages": messages, "temperature": 0, "max_tokens": 200} | fields
    return node.call("/v1/chat/completions", body)


def message(response: Any) -> Any:
    return response["choices"][0]["message"]


def arguments(response: Any) -> list[Any]:
    return [json.loads(call["function"]["arguments"]) for call in message(response).get("tool_calls") or []]


def completed(tasks: list[Task], solve: Callable[[str], str]) -> tuple[int, int]:
    """How many tasks are done, and in how many a call was repeated."""
    done = 0
    repeated = 0
    for task in tasks:
        trained_tasks.calls.clear()
        answer = solve(task.question)
        done += task.is_done(answer)
        repeated += len(set(trained_tasks.calls)) < len(trained_tasks.calls)
        if not task.is_done(answer):
            print(f"     not done: {task.question} {trained_tasks.calls} {answer!r}")
    return done, repeated


def run_agent(question: str, instructions: str = INSTRUCTIONS, output_type: type | None = None) -> Any:
    """OpenAI's Agents SDK on the Responses API, which is its default."""
    model = agents.OpenAIResponsesModel(GRANITE, AsyncOpenAI(base_url=node.base + "/v1", api_key="unused"))
    agent = agents.Agent("assistant", instructions=instructions, model=model, tools=[agents.function_tool(t) for t in TOOLS],
                         output_type=output_type, model_settings=agents.ModelSettings(temperature=0, max_tokens=200))
    return agents.Runner.run_sync(agent, question, max_turns=5, run_config=agents.RunConfig(tracing_disabled=True)).final_output


@check(GRANITE)
def agents_sdk() -> None:
    assert completed(TASKS[:3], run_agent) == (3, 0)


@check(GRANITE)
def agents_sdk_with_output_type() -> str:
    def solver(solve: Callable[[str], Answer]) -> Callable[[str], str]:
        def summary(question: str) -> str:
            try:
                return solve(question).summary
            except (agents.AgentsException, ValidationError) as e:
                return type(e).__name__
        return summary

    pasted_instructions = f"{INSTRUCTIONS}\n\nGive your final answer as JSON of this schema: {json.dumps(Answer.model_json_schema())}"
    typed, repeated = completed(TASKS, solver(lambda q: run_agent(q, output_type=Answer)))
    pasted, _ = completed(TASKS, solver(lambda q: Answer.model_validate_json(run_agent(q, pasted_instructions))))
    result = f"{typed} of {len(TASKS)} tasks with output_type, {pasted} with the schema pasted; {repeated} with a repeated call"
    assert typed >= max(pasted, len(TASKS) // 2) and not repeated, result
    return result


@check(GRANITE)
def pydantic_ai_agent() -> None:
    model = OpenAIChatModel(GRANITE, provider=OpenAIProvider(base_url=node.base + "/v1", api_key="unused"))
    agent = pydantic_ai.Agent(model, instructions=INSTRUCTIONS, tools=TOOLS, model_settings={"temperature": 0, "max_tokens": 200})
    assert completed(TASKS[:3], lambda q: agent.run_sync(q).output) == (3, 0)


@check(GRANITE)
def langchain_agent() -> None:
    model = ChatOpenAI(model=GRANITE, base_url=node.base + "/v1", api_key="unused", temperature=0, max_tokens=200)
    agent = create_agent(model, TOOLS, system_prompt=INSTRUCTIONS)
    assert completed(TASKS[:3], lambda q: agent.invoke({"messages": [("user", q)]})["messages"][-1].text) == (3, 0)


@check(GRANITE)
def arguments_out_of_order() -> None:
    days = {"end": {"type": "string", "description": "Last day"}, "start": {"type": "string", "description": "First day"}}
    tool = {"type": "function", "function": {"name": "list_events", "description": "List the events of a calendar.",
                                             "parameters": {"type": "object", "properties": days}}}
    got = arguments(chat(GRANITE, "List my events from 2027-03-01 to 2027-03-07.", tools=[tool]))
    assert got == [{"start": "2027-03-01", "end": "2027-03-07"}], got


@check(GRANITE)
def documents() -> None:
    rules = [{"doc_id": 1, "title": "House rules", "text": "The bins go out on Thursday."}]
    answer = message(chat(GRANITE, "When do the bins go out?", documents=rules))["content"]
    assert "Thursday" in answer, answer


@check(GRANITE)
def coding_agent() -> str:
    if not args.agents or not (args.agents / "claude").exists():
        print("SKIP coding_agent: --agents has no program claude")
        return "skipped"
    project = Path.home() / "project"
    project.mkdir()
    file = project / "settings.py"
    file.write_text("host = 'attic'\nport = 8080\n")
    env = {"HOME": str(Path.home()), "PATH": f"{args.agents.resolve()}:{os.environ['PATH']}"}
    steps = [[f"Read the file {file}"], ["--continue", f"Use the Edit tool to replace 8080 with 9090 in {file}"]]
    for step in steps:
        command = [args.node, "launch", "claude", "--model", GRANITE, "--listen", f"{node.host}:{node.port}", "--",
                   "--tools=Read,Edit", "--allowedTools=Read,Edit", "--max-turns=6", f"--system-prompt={INSTRUCTIONS}", "-p", *step]
        done = subprocess.run(command, env=env, cwd=project, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900, check=False)
        assert done.returncode == 0, done
    assert file.read_text() == "host = 'attic'\nport = 9090\n", (file.read_text(), done.stdout)
    return "Claude Code read a file and changed it"


@check(GRANITE_MOE)
def call_with_experts() -> None:
    got = arguments(chat(GRANITE_MOE, "What is the weather in Oslo?", tools=[WEATHER]))
    assert got == [{"city": "Oslo"}], got


@check(SMOLLM3)
def parallel_calls() -> None:
    got = arguments(chat(SMOLLM3, "What is the weather in Oslo and in Lima?", tools=[WEATHER], reasoning_effort="none"))
    assert got == [{"city": "Oslo"}, {"city": "Lima"}], got


@check(SMOLLM3)
def reasoning_and_its_budget() -> None:
    for budget in 0, 16:
        response = chat(SMOLLM3, "What is the capital of Norway?", thinking_budget_tokens=budget, max_tokens=budget + 24)
        reasoning = message(response).get("reasoning_content") or ""
        answer = message(response)["content"]
        assert bool(reasoning.strip()) == (budget > 0), response
        assert len(node.call("/tokenize", {"model": SMOLLM3, "content": reasoning})["tokens"]) <= budget + 1, response
        assert "Oslo" in answer and "think>" not in reasoning + answer, response


@check(SMOLLM3)
def switch_in_the_system_prompt() -> None:
    answer = message(chat(SMOLLM3, "What is the capital of Norway?", "Answer briefly. /no_think", max_tokens=24))
    assert "Oslo" in answer["content"] and not answer.get("reasoning_content"), answer


def main() -> int:
    global args, node
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--models", type=Path, required=True)
    parser.add_argument("--agents", type=Path)
    parser.add_argument("--only")
    args = parser.parse_args()
    chosen = checks.select(list(needs), args.only)
    files = {needs[name]: args.models.resolve() / f"{needs[name]}.gguf" for name in chosen}
    for name in chosen:
        if not files[needs[name]].exists():
            print(f"SKIP {name}: {needs[name]} could not be downloaded")
    chosen = [name for name in chosen if files[needs[name]].exists()]
    if not chosen:
        return 0
    netns.create()
    models = ",".join(str(file) for file in files.values() if file.exists())
    with (tempfile.TemporaryDirectory(prefix="tandem-trained-") as work,
          LocalNode(args.node, work, "node", "--model", models, "--max-models", "1", "--self-bench", "off") as node):
        os.environ["HOME"] = work
        node.timeout = 900
        node.start()
        return checks.run(",".join(chosen))


if __name__ == "__main__":
    sys.exit(main())
