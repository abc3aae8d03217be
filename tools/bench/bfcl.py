"""Reads and scores single-turn items of the Berkeley Function Calling Leaderboard, version 4.

The scoring follows the leaderboard's published rules for Python calls, but is not its own checker.
"""

import json
import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

# The share of each category in a sample, in percent.
CATEGORIES = {"simple_python": 31, "multiple": 12, "parallel": 10, "parallel_multiple": 9, "live_simple": 25,
              "irrelevance": 13}
JSON_TYPES = {"dict": "object", "float": "number", "tuple": "array"}
OPTIONAL = ""  # among an argument's accepted values: it may be left out


@dataclass(frozen=True)
class Call:
    name: str
    arguments: Any


@dataclass(frozen=True)
class Item:
    id: str
    category: str
    messages: list[Any]
    tools: list[Any]
    expected: list[Call]  # each argument is a list of accepted values

    def with_sorted_properties(self) -> Item:
        """The item as a client sends it whose schemas are made from Go maps."""
        return replace(self, tools=sort_properties(self.tools))

    def is_right(self, calls: list[Call]) -> bool:
        return pairs_up(calls, self.expected)


def tool_name(name: str) -> str:
    """OpenAI's API allows no dots in a name, so the leaderboard replaces them."""
    return name.replace(".", "_")


def json_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """Translates the leaderboard's Python types."""
    result = dict(schema)
    if result.get("type") == "any":
        del result["type"]
    elif "type" in result:
        result["type"] = JSON_TYPES.get(result["type"], result["type"])
    if "properties" in result:
        result["properties"] = {name: json_schema(value) for name, value in result["properties"].items()}
    if isinstance(result.get("items"), dict):
        result["items"] = json_schema(result["items"])
    return result


def sort_properties(value: Any, is_properties: bool = False) -> Any:
    if isinstance(value, list):
        return [sort_properties(part) for part in value]
    if not isinstance(value, dict):
        return value
    keys = sorted(value) if is_properties else list(value)
    return {key: sort_properties(value[key], key == "properties" and not is_properties) for key in keys}


def read_lines(path: Path) -> list[Any]:
    try:
        return [json.loads(line) for line in path.read_text().splitlines() if line.strip()]
    except (OSError, ValueError) as e:
        raise SystemExit(f"{path}: {e}; name the directory bfcl_eval/data of the leaderboard's repository") from e


def read_category(directory: Path, category: str) -> list[Item]:
    name = f"BFCL_v4_{category}.json"
    answers = [] if category == "irrelevance" else read_lines(directory / "possible_answer" / name)
    truths = {answer["id"]: answer["ground_truth"] for answer in answers}
    items = []
    for entry in read_lines(directory / name):
        tools = [{"type": "function", "function": {"name": tool_name(f["name"]), "description": f["description"],
                                                   "parameters": json_schema(f["parameters"])}}
                 for f in entry["function"]]
        truth = truths[entry["id"]] if answers else []
        expected = [Call(tool_name(function), arguments) for call in truth for function, arguments in call.items()]
        items.append(Item(entry["id"], category, entry["question"][0], tools, expected))
    return items


def sample(directory: Path, count: int) -> list[Item]:
    """Evenly spaced items of each category; fewer than count if the shares do not divide it."""
    items = []
    for category, percent in CATEGORIES.items():
        available = read_category(directory, category)
        wanted = min(count * percent // 100, len(available))
        items += [available[i * len(available) // wanted] for i in range(wanted)]
    return items


def pairs_up(calls: list[Call], expected: list[Call]) -> bool:
    """Whether each call matches an expected one of its own, in any order."""
    if len(calls) != len(expected):
        return False
    return not calls or any(
        calls[0].name == want.name and matches_object(calls[0].arguments, want.arguments)
        and pairs_up(calls[1:], expected[:i] + expected[i + 1:]) for i, want in enumerate(expected))


def matches_object(got: Any, accepted: dict[str, Any]) -> bool:
    if not isinstance(got, dict) or got.keys() - accepted.keys():
        return False
    for key, values in accepted.items():
        values = values if isinstance(values, list) else [values]
        if not (any(matches(got[key], value) for value in values) if key in got else OPTIONAL in values):
            return False
    return True


def matches(got: Any, want: Any) -> bool:
    if isinstance(want, dict):
        return matches_object(got, want)
    if isinstance(want, list):
        return isinstance(got, list) and len(got) == len(want) and all(map(matches, got, want))
    if isinstance(want, str):
        return isinstance(got, str) and plain(got) == plain(want)
    return isinstance(got, bool) == isinstance(want, bool) and bool(got == want)


def plain(text: str) -> str:
    """Strings are compared without case, spaces and punctuation."""
    return re.sub(r"[ ,./\-_*^]", "", text).lower().replace("'", '"')


def calls_in(text: str) -> list[Call]:
    """The JSON objects with a name and arguments in a response that no server has parsed."""
    calls = []
    start = text.find("{")
    while start >= 0:
        try:
            value, end = json.JSONDecoder().raw_decode(text, start)
        except ValueError:
            value, end = {}, start + 1
        if "name" in value and "arguments" in value:
            calls.append(Call(value["name"], value["arguments"]))
        start = text.find("{", end)
    return calls
