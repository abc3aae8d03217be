"""The tables of docs/simulations.md that `node sim` makes, made again: every row, and whether the
page says the same.

    field.py --node bin/node --mooncake conversation.jsonl --azure AzureLLMInferenceTrace_conv.csv [--only 2,8] [--keep DIR]

The traces are public (Mooncake's repository, Azure/AzurePublicDataset); sections 1 and 2 need
them. One seed is one run, so a row that differs means that the scheduler or the simulator
decides otherwise than when the page was written. All of it takes about a quarter of an hour;
--keep takes what the same program has printed before from DIR. It ends with 1 if a row differs.
"""
import argparse
import csv
import hashlib
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile

PAGE = pathlib.Path(__file__).parents[2] / "docs/simulations.md"
LINKS = ("1gbit", "2.5gbit", "10gbit", "25gbit", "100gbit", "400gbit")


class Sim:
    """`node sim`, which is asked the same thing once."""

    def __init__(self, args):
        self.node, self.keep = os.path.abspath(args.node), args.keep
        self.program = hashlib.sha256(pathlib.Path(self.node).read_bytes()).hexdigest()

    def run(self, *flags, trace=None, each=False):
        """What it prints as JSON, or the file of --each."""
        words = [str(f) for f in flags]
        asked = [self.program, words, each, pathlib.Path(trace).read_text() if trace else ""]
        kept = pathlib.Path(self.keep, hashlib.sha256(json.dumps(asked).encode()).hexdigest()) if self.keep else None
        if kept and kept.exists():
            return json.loads(kept.read_text())
        command = [self.node, "sim", "--json", *words]
        if trace:
            command += ["--trace", trace]
        with tempfile.TemporaryDirectory() as work:
            if each:
                command += ["--each", work + "/each.csv"]
            done = subprocess.run(command, capture_output=True, text=True)
            if done.returncode:
                raise SystemExit(f"{' '.join(command)}\n{done.stderr}")
            out = pathlib.Path(work, "each.csv").read_text() if each else json.loads(done.stdout)
        if kept:
            kept.write_text(json.dumps(out))
        return out

    def results(self, *flags):
        return self.run(*flags)["Results"]

    def goodput(self, *flags):
        """Requests/s at which enough requests meet their times."""
        return self.run("--goodput", *flags)[0]["Rate"]


def link(rate):
    return rate.removesuffix("gbit") + " Gbit/s"


def seconds(ns, digits=1):
    return f"{ns / 1e9:,.{digits}f} s"


def ms(ns):
    return f"{ns / 1e6:,.0f}"


def where(sim, args):
    """1. Where requests go."""
    policies = "cost,dynamo,least-loaded,round-robin,random"
    out = sim.results("--trace", args.mooncake, "--nodes", "8xH100", "--model", "qwen3-32b:fp8", "--slots", 64, "--ram", 0, "--speed", 0.6, "--transfers", "off", "--entries", 1, "--policy", policies)
    turns = next(r for r in out if r["Policy"] == "round-robin")["TTFT"]["Mean"]
    for r in out:
        t = r["TTFT"]
        gain = "1" if r["Policy"] == "round-robin" else f"{turns / t['Mean']:.1f}"
        yield r["Policy"], f"{100 * r['Hit']:.1f}", seconds(t["P50"]), seconds(t["P90"]), seconds(t["P99"]), seconds(t["Mean"]), gain, seconds(r["E2E"]["Mean"])
    home = ["--trace", args.mooncake, "--nodes", "8xRTX3090", "--speed", 0.4, "--ram", "64GB", "--entries", 1, "--policy", policies]
    for off, on in zip(sim.results(*home, "--transfers", "off"), sim.results(*home)):
        yield off["Policy"], *(cell for r in (off, on) for cell in (f"{100 * r['Hit']:.1f}", seconds(r["TTFT"]["P50"]), seconds(r["TTFT"]["Mean"])))


WHOLE = (("--steps", "apart"), (), ("--chunk", 128))


def split(sim, args):
    """2. Split or not, by goodput."""
    base = ["--slots", 256, "--ram", 0, "--link", "400gbit"]

    def rates(slo, load, whole, parts, nodes=1, auto=False):
        """Requests/s for each of nodes: whole ones in three ways, then pairs, then --disagg auto."""
        common = [*base, *load, "--slo", slo]
        alone = [sim.goodput(*common, "--nodes", whole, "--disagg", "never", *steps) / nodes for steps in WHOLE]
        apart = [sim.goodput(*common, "--nodes", p, "--disagg", "always") / nodes for p in parts]
        return alone, apart, [sim.goodput(*common, "--nodes", whole, "--disagg", "auto") / nodes] if auto else []

    def gains(alone, apart):
        return f"{max(apart) / alone[0]:.2f}", f"{max(apart) / max(alone):.2f}"

    opt = ["--model", "opt-13b:f16", "--load", "poisson,requests=600,rate=1,input=512,output=64,vary=0"]
    for itl in (20, 30, 40):
        slo = f"ttft=400ms,itl={itl}ms"
        alone, _, _ = rates(slo, opt, "1xA100", [])
        three = sim.goodput(*base, *opt, "--slo", slo, "--nodes", "3xA100", "--disagg", "never") / 3
        pair = sim.goodput(*base, *opt, "--slo", slo, "--nodes", "2xA100=prefill,1xA100=decode", "--disagg", "always") / 3
        yield f"{itl} ms", *(f"{r:.2f}" for r in (*alone, three, pair)), f"{pair / alone[0]:.2f}", f"{pair / max(*alone, three):.2f}"
    ratio = lambda p, d: f"{p}xH100*8=prefill,{d}xH100*8=decode"
    chats = ["--model", "llama-3.1-70b:f16", "--trace", args.azure, "--limit", 2000]
    for itl in (12, 15, 20, 30, 50):
        alone, apart, auto = rates(f"ttft=1s,itl={itl}ms", chats, "4xH100*8", [ratio(1, 3), ratio(2, 2), ratio(3, 1)], auto=True)
        yield f"{itl} ms", *(f"{r:.1f}" for r in (*alone, *apart)), *gains(alone, apart), f"{auto[0]:.1f}"
    summaries = ["--model", "llama-3.1-70b:f16", "--load", "poisson,requests=800,rate=1,input=8000,output=200"]
    for itl in (10, 20, 40):
        alone, apart, auto = rates(f"ttft=5s,itl={itl}ms", summaries, "4xH100*8", [ratio(2, 2), ratio(3, 1)], auto=True)
        yield f"{itl} ms", *(f"{r:.2f}" for r in (*alone, *apart)), *gains(alone, apart), f"{auto[0]:.2f}"
    long = ["--model", "qwen3-32b:fp8", "--load", "poisson,requests=400,rate=1,input=10000,output=1000,vary=0.2"]
    for itl in (8, 10, 15, 20):
        alone, apart, _ = rates(f"ttft=3s,itl={itl}ms", long, "2xH100*4", ["4xH100=prefill,1xH100*4=decode", "1xH100*4=prefill,1xH100*4=decode"])
        yield f"{itl} ms", *(f"{r:.2f}" for r in (*alone, *apart)), *gains(alone, apart)
    short = ["--model", "qwen3-32b:fp8", "--load", "poisson,requests=6000,rate=1,input=200,output=200,vary=0.2"]
    for itl in (20, 40):
        alone, apart, _ = rates(f"ttft=500ms,itl={itl}ms", short, "8xH100", [f"{p}xH100=prefill,{8 - p}xH100=decode" for p in (1, 2, 4)])
        yield f"{itl} ms", *(f"{r:.1f}" for r in (*alone[:2], *apart)), *gains(alone[:2], apart)


def rule(sim, args):
    """3. Dynamo's rule against costs, over links."""
    documents = "documents,requests=200,rate={},input={},output=50,vary=0.3,turns=4,gap=60"
    loads = {"1,000 tokens, nothing cached": "poisson,requests=200,rate=0.3,input=1000,output=50,vary=0.3",
             "8,000, nothing cached": "poisson,requests=200,rate=0.3,input=8000,output=50,vary=0.3",
             "32,000, nothing cached": "poisson,requests=200,rate=0.1,input=32000,output=50,vary=0.3",
             "8,000, four questions to each": documents.format(0.3, 8000),
             "32,000, four questions to each": documents.format(0.1, 32000)}
    for name, load in loads.items():
        for rate in LINKS:
            auto, dynamo, always, never = sim.results("--nodes", "2xRTX4090=prefill,4xRTX3090", "--link", rate, "--load", load, "--disagg", "auto,dynamo,always,never")
            yield name, link(rate), ms(auto["TTFT"]["Mean"]), str(auto["Remote"]), ms(dynamo["TTFT"]["Mean"]), str(dynamo["Remote"]), ms(always["TTFT"]["Mean"]), ms(never["TTFT"]["Mean"])


def gigabit(sim, args):
    """4. One gigabit, 8,000 tokens."""
    for rate in LINKS[:5]:
        out = sim.results("--nodes", "2xRTX3070", "--model", "qwen3-1.7b", "--link", rate, "--disagg", "always,never,auto,dynamo", "--load", "poisson,requests=1,rate=1,input=8000,output=50,vary=0")
        yield link(rate), *(seconds(r["TTFT"]["Mean"], 2) for r in out)


def played(sim, requests, *flags):
    """Milliseconds to the first token of the last of some requests: (s, prompt tokens, ids of its blocks of 512)."""
    with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as trace:
        for at, tokens, ids in requests:
            trace.write(json.dumps({"timestamp": 1000 * at, "input_length": tokens, "output_length": 50, "hash_ids": ids}) + "\n")
        trace.flush()
        rows = list(csv.DictReader(sim.run(*flags, trace=trace.name, each=True).splitlines()))
    return float(rows[-1]["ttft_ms"])


def kept(sim, args):
    """5. Load kept KV, or compute again."""
    prompt = 4864, list(range(10))
    others = [(2 * i, 4864, list(range(10 * i, 10 * i + 10))) for i in range(1, 161)]
    for name, device in (("A10 (roofline)", "A10"), ("RTX 3070", "RTX3070"), ("RTX 3090", "RTX3090")):
        yield name, *(f"{played(sim, [(0, *prompt), *others, (324, *prompt)], '--nodes', '1x' + device, '--model', 'qwen2.5-1.5b:f16', *tiers):.0f} ms"
                      for tiers in (["--ram", 0], ["--ram", "32GB"], ["--ram", "1GB", "--disk", "40GB"]))


def back(sim, args):
    """6. The other direction."""
    turns = [(0, 22016, list(range(43))), (100, 24000, list(range(47)))]
    for rate in LINKS[4:5] + ("200gbit", "400gbit"):
        yield link(rate), *(f"{played(sim, turns, '--nodes', '1xH200*8=prefill,1xH200*8=decode', '--model', 'qwen3-32b:f16', '--outages', '0:60s-61s', '--link', rate, *way):.0f} ms"
                            for way in (["--disagg", "always", "--one-way"], ["--disagg", "always"], ["--disagg", "auto"]))


def regret(sim, args):
    """8. What a decision costs against the best one."""
    loads = (60, "chat,requests=300,rate=2,turns=6,gap=15"), (40, "documents,requests=80,rate=0.5,input=8000,turns=4,block=512")
    for sampled, load in loads:
        for rate in ("1gbit", "10gbit", "100gbit"):
            common = ["--regret", sampled, "--nodes", "1xRTX4090,2xRTX3090,1xRTX3070", "--link", rate, "--load", load]
            for policy, ways in (("cost", ("auto", "dynamo", "always", "never")), ("dynamo", ("dynamo",)), ("round-robin", ("never",))):
                for way in ways:
                    r, = sim.run(*common, "--policy", policy, "--disagg", way)
                    yield (link(rate), policy, way, f"{r['MeanBestMs']:.0f}", f"{r['MeanMs']:.1f}", f"{r['P50Ms']:.1f}", f"{r['P99Ms']:.1f}", f"{100 * r['Share']:.1f} %",
                           f"{r['Best']} of {r['Sampled']}", f"{r['WayMeanMs']:.1f}", f"{r['WayP99Ms']:.1f}")


def planner(sim, args):
    """9. The planner against fixed roles."""
    chats, day = "chat,requests=5400,rate=1.5,turns=6", "chat,{}requests=2700,rate=1.5,turns=6"
    home = ["--slo", "ttft=3s,itl=40ms"], "4xRTX3090", "1xRTX3090=prefill,3xRTX3090=decode", "1P+3D"
    for name, load, (flags, whole, parts, by_hand) in (
            ("chats", chats, home),
            ("chats, and 20 minutes of documents", chats + "+documents,from=1800,requests=360,rate=0.3,input=12000,output=300,turns=1", home),
            ("both all the time", chats + "+documents,requests=900,rate=0.25,input=8000,output=300,turns=1", home),
            ("both, a night of seven hours, chats", day.format("") + "+documents,requests=720,rate=0.4,input=8000,output=300,turns=1+" + day.format("from=28800,"), home),
            ("documents to unequal nodes", "poisson,requests=1800,rate=0.5,input=6000,output=400",
             (["--slo", "ttft=5s,itl=20ms"], "2xRTX4070Ti,2xM2Ultra", "2xRTX4070Ti=prefill,2xM2Ultra=decode", "GPUs prefill, Macs decode")),
            ("summaries in a data centre", "poisson,requests=5400,rate=3,input=8000,output=200",
             (["--slo", "ttft=5s,itl=10ms", "--model", "llama-3.1-70b:f16", "--link", "400gbit", "--slots", 256], "4xH100*8", "3xH100*8=prefill,1xH100*8=decode", "3P+1D"))):
        for roles, nodes in (("all hybrid", ["--nodes", whole]), ("planner", ["--nodes", whole, "--plan"]), (by_hand, ["--nodes", parts])):
            r, = sim.results("--load", load, *flags, *nodes)
            met, changes = f"{100 * r['Met']:.1f} %".replace("100.0", "100"), r["RoleChanges"] / r["Seconds"] * 3600
            each = [f"{r['ITL'][p] / 1e6:.{1 if r['ITL'][p] < 1e7 else 0}f} ms" for p in ("P50", "P99")]
            yield (name if roles == "all hybrid" else "", roles, ms(r["TTFT"]["Mean"]) + " ms", seconds(r["TTFT"]["P99"]), *each, met,
                   f"{changes:.1f}".replace("0.0", "0") if roles == "planner" else "")


SECTIONS = {"1": where, "2": split, "3": rule, "4": gigabit, "5": kept, "6": back, "8": regret, "9": planner}


def page_rows(section):
    """The cells of the tables of a section, without the marks of bold text."""
    text = re.search(rf"^## {section}\. .*?(?=^## |\Z)", PAGE.read_text(), re.M | re.S).group()
    rows = [tuple(c.strip() for c in line.replace("**", "").strip("|").split("|")) for line in text.splitlines() if line.startswith("|")]
    return [row for i, row in enumerate(rows) if not set("".join(row)) <= set("-: ") and not (i + 1 < len(rows) and set("".join(rows[i + 1])) <= set("-: "))]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--node", required=True)
    parser.add_argument("--mooncake")
    parser.add_argument("--azure")
    parser.add_argument("--only", default=",".join(SECTIONS))
    parser.add_argument("--keep")
    args = parser.parse_args()
    sim, same, other = Sim(args), 0, 0
    for number in args.only.split(","):
        print(f"## {SECTIONS[number].__doc__}", flush=True)
        said = page_rows(number)
        for i, row in enumerate(SECTIONS[number](sim, args)):
            equal = i < len(said) and said[i] == row
            same, other = same + equal, other + (not equal)
            print("|", " | ".join(row), "|", "" if equal else f"  the page: {' | '.join(said[i]) if i < len(said) else 'nothing'}", flush=True)
    print(f"{same} rows as on the page, {other} others")
    return 1 if other else 0


if __name__ == "__main__":
    sys.exit(main())
