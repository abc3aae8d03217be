"""Computes the tables of docs/simulations.md again, and exits with 1 if a row differs.

    field.py --node bin/node --mooncake conversation.jsonl [--only routing,planner]

The trace is in Mooncake's public repository. A seed determines a run, so a row that differs
means that the scheduler or the simulator has changed.
"""
import argparse
import json
import pathlib
import re
import subprocess
import sys

PAGE = pathlib.Path(__file__).parents[2] / "docs/simulations.md"


def sim(args, *flags):
    """The results of `tandem sim`."""
    done = subprocess.run([args.node, "sim", "--json", *map(str, flags)], stdout=subprocess.PIPE, text=True, check=True)
    return json.loads(done.stdout)["Results"]


def link(rate):
    return rate.removesuffix("gbit") + " Gbit/s"


def seconds(ns, digits=1):
    return f"{ns / 1e9:,.{digits}f} s"


def ms(ns):
    return f"{ns / 1e6:,.0f}"


def routing(args):
    """Routing policies"""
    policies = "cost,dynamo,least-loaded,round-robin"
    home = ["--trace", args.mooncake, "--nodes", "8xRTX3090", "--speed", 0.4, "--ram", "64GB", "--entries", 1, "--policy", policies]
    for off, on in zip(sim(args, *home, "--transfers", "off"), sim(args, *home)):
        yield off["Policy"], *(cell for r in (off, on) for cell in (f"{100 * r['Hit']:.1f}", seconds(r["TTFT"]["P50"]), seconds(r["TTFT"]["Mean"])))


def remote(args):
    """Remote prefill"""
    for rate in ("1gbit", "2.5gbit", "10gbit"):
        auto, dynamo, never = sim(args, "--nodes", "2xRTX4090=prefill,4xRTX3090", "--link", rate, "--disagg", "auto,dynamo,never",
                                          "--load", "poisson,requests=200,rate=0.3,input=8000,output=50,vary=0.3")
        yield link(rate), ms(auto["TTFT"]["Mean"]), str(auto["Remote"]), ms(dynamo["TTFT"]["Mean"]), str(dynamo["Remote"]), ms(never["TTFT"]["Mean"])


def planner(args):
    """The planner against fixed roles"""
    chats = "chat,requests=5400,rate=1.5,turns=6"
    home = ["--slo", "ttft=3s,itl=40ms"], "4xRTX3090", "1xRTX3090=prefill,3xRTX3090=decode", "1P+3D"
    for name, load, (flags, whole, parts, by_hand) in (
            ("chats and documents", chats + "+documents,requests=900,rate=0.25,input=8000,output=300,turns=1", home),
            ("documents to unequal nodes", "poisson,requests=1800,rate=0.5,input=6000,output=400",
             (["--slo", "ttft=5s,itl=20ms"], "2xRTX4070Ti,2xM2Ultra", "2xRTX4070Ti=prefill,2xM2Ultra=decode", "GPUs prefill, Macs decode"))):
        for roles, nodes in (("all hybrid", ["--nodes", whole]), ("planner", ["--nodes", whole, "--plan"]), (by_hand, ["--nodes", parts])):
            r, = sim(args, "--load", load, *flags, *nodes)
            met, changes = f"{100 * r['Met']:.1f} %".replace("100.0", "100"), r["RoleChanges"] / r["Seconds"] * 3600
            each = [f"{r['ITL'][p] / 1e6:.{1 if r['ITL'][p] < 1e7 else 0}f} ms" for p in ("P50", "P99")]
            yield (name if roles == "all hybrid" else "", roles, ms(r["TTFT"]["Mean"]) + " ms", seconds(r["TTFT"]["P99"]), *each, met,
                   f"{changes:.1f}".replace("0.0", "0") if roles == "planner" else "")


# The docstring of each is the heading of its table.
SECTIONS = {f.__name__: f for f in (routing, remote, planner)}


def page_rows(section):
    """The cells of the tables of a section, without the marks of bold text."""
    text = re.search(rf"^## {section}\n.*?(?=^## |\Z)", PAGE.read_text(), re.M | re.S).group()
    rows = [tuple(c.strip() for c in line.replace("**", "").strip("|").split("|")) for line in text.splitlines() if line.startswith("|")]
    return [row for i, row in enumerate(rows) if not set("".join(row)) <= set("-: ") and not (i + 1 < len(rows) and set("".join(rows[i + 1])) <= set("-: "))]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--mooncake")
    parser.add_argument("--only", default=",".join(SECTIONS))
    args = parser.parse_args()
    same, other = 0, 0
    for name in args.only.split(","):
        print(f"## {SECTIONS[name].__doc__}", flush=True)
        said = page_rows(SECTIONS[name].__doc__)
        for i, row in enumerate(SECTIONS[name](args)):
            equal = i < len(said) and said[i] == row
            same, other = same + equal, other + (not equal)
            print("|", " | ".join(row), "|", "" if equal else f"  the page: {' | '.join(said[i]) if i < len(said) else 'nothing'}", flush=True)
    print(f"{same} rows as on the page, {other} others")
    return 1 if other else 0


if __name__ == "__main__":
    sys.exit(main())
