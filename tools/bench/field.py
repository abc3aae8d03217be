"""Computes the table of results in docs/simulator.md again, and exits with 1 if a row differs.

A seed determines a run, so a row that differs means that the scheduler or the simulator has changed.
"""
import argparse
import json
import pathlib
import subprocess
import sys

PAGE = pathlib.Path(__file__).parents[2] / "docs/simulator.md"


def row(node: str, gbit: str) -> str:
    command = [node, "sim", "--json", "--nodes", "2xRTX4090=prefill,4xRTX3090", "--link", gbit + "gbit", "--disagg", "auto,dynamo,never",
               "--load", "poisson,requests=200,rate=0.3,input=8000,output=50,vary=0.3"]
    results = json.loads(subprocess.check_output(command))["Results"]
    auto, dynamo, never = (f"{r['TTFT']['Mean'] / 1e6:,.0f}" for r in results)
    return f"| {gbit} Gbit/s | {auto} | {results[0]['Remote']} | {dynamo} | {results[1]['Remote']} | {never} |"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True)
    node = parser.parse_args().node
    page = PAGE.read_text().splitlines()
    rows = [row(node, gbit) for gbit in ("1", "2.5", "10")]
    for text in rows:
        print(text if text in page else text + "  differs from the page")
    return 0 if set(rows) <= set(page) else 1


if __name__ == "__main__":
    sys.exit(main())
