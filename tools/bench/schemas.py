"""Measure how many JSON Schemas compile under strict, and whether their grammars are sound.

Usage, from the repository root: python3 tools/bench/schemas.py DIRECTORY [COUNT [SEED]]

Each *.json file holds {"schema": ..., "tests": [{"data": ..., "valid": ...}]}, or a list of
those. A grammar is wrong if it admits an instance marked invalid, or if the jsonschema
package rejects one of ten random texts generated from it.
"""

import json
import os
import random
import re
import subprocess
import sys
import tempfile
from collections import Counter
from decimal import Decimal, getcontext
from pathlib import Path
from typing import Any

import jsonschema  # type: ignore[import-untyped]
import referencing
import referencing.exceptions


def exact(text: str) -> Any:
    """Decode JSON without rounding numbers."""
    return json.loads(text, parse_float=Decimal)


def compile_all(cases: list[tuple[str, Any]]) -> list[Any]:
    with tempfile.TemporaryDirectory() as directory:
        schemas, results = Path(directory, "schemas"), Path(directory, "results")
        with schemas.open("w") as out:
            for _, case in cases:
                texts = [json.dumps(t["data"], ensure_ascii=False) for t in case.get("tests", [])]
                print(json.dumps({"Schema": case["schema"], "Instances": texts}), file=out)
        command = "go test -vet=off -count=1 -timeout=1h -tags=corpus -run=TestCorpus ./node/grammar"
        subprocess.run(command.split(), check=True, env={**os.environ, "SCHEMAS": str(schemas), "RESULTS": str(results)})
        return [json.loads(line) for line in results.read_bytes().splitlines()]


def fault(case: Any, result: Any) -> str:
    for test, matches in zip(case.get("tests", []), result["Matches"] or []):
        if matches and not test["valid"]:
            return "admits " + json.dumps(test["data"])
    schema = exact(json.dumps(case["schema"]))
    kind = jsonschema.validators.validator_for(schema, jsonschema.Draft202012Validator)
    validator = kind(schema, registry=referencing.Registry())  # never fetch a reference
    for text in result["Samples"]:
        for error in validator.iter_errors(exact(text)):
            return f"{error.validator}: {error.message[:100]!a} ... {error.message[-100:]!a}"
    return ""


def main() -> int:
    getcontext().prec = 1000
    paths = sorted(Path(sys.argv[1]).glob("*.json"))
    if len(sys.argv) > 2:
        paths = random.Random(int(sys.argv[3]) if len(sys.argv) > 3 else 1).sample(paths, int(sys.argv[2]))
    cases: list[tuple[str, Any]] = []
    for path in paths:
        content = json.loads(path.read_text())
        cases += [(path.name, case) for case in (content if isinstance(content, list) else [content])]
    counts = Counter({"schemas": len(cases), "wrong": 0})
    for (name, case), result in zip(cases, compile_all(cases)):
        if result["Refused"]:
            counts["refused: " + (result["Refused"]["Keyword"] or "other")] += 1
            counts["refused even without strict"] += bool(result["RefusedRelaxed"])
            print("refused", name, result["Refused"], "without strict:", result["RefusedRelaxed"])
            continue
        counts["accepted"] += 1
        for test, matches in zip(case.get("tests", []), result["Matches"] or []):
            counts[f"instances, valid {test['valid']}, admitted {matches}"] += 1
        try:
            if reason := fault(case, result):
                counts["wrong"] += 1
                print("wrong", name, reason[:300])
        except (re.error, referencing.exceptions.Unresolvable, TypeError, AttributeError) as error:
            counts["validator failed"] += 1
            print("validator failed", name, str(error)[:100])
    for label, count in sorted(counts.items()):
        print(f"{count:6} {label}")
    return int(counts["wrong"] > 0)


if __name__ == "__main__":
    sys.exit(main())
