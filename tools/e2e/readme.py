"""Runs the shell commands of the README and of docs/ against a running node.

    readme.py BASE_URL MODEL NODE DATA_DIR
    unshare -n -m readme.py --guides NODE [--ollama]

The second form runs docs/guides in order, in terminals of 80 columns on three machines of its own. With
--ollama, the first machine has an Ollama store; without, the guide about that is left out.

Every ```sh block is run by bash, with the addresses of the text replaced by the
node's, and data folders in /tmp by some of this run. A line above it may change that:

    <!-- not run: REASON -->
    <!-- run in the background until the page ends -->   a node; the next block waits until it is ready
    <!-- run in the background until it is stopped -->   likewise, in a guide
    <!-- after Ctrl-C -->, <!-- after Ctrl-C, NOTE -->   the machine's node is stopped first
    <!-- until it prints: TEXT -->                       it is run again, for three minutes at most
    <!-- as its node printed it -->                      the output of the machine's node fills in each <name>
    <!-- may fail -->                                    its status says something about this machine
    <!-- on attic -->, <!-- on attic, NOTE -->           a guide's machine; otherwise desk

A ```text block right after it is its expected output; see guides.missing_line.

A block that would download, install or name another host fails unless it is marked "not run".

SHOW_OUTPUT=1 prints the output of each block. The last line is "N passed, N failed, N skipped".
"""
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

import guides
from localnode import HANG_SECONDS
from terminal import Terminal

IN_GUIDES = sys.argv[1] == "--guides"
BASE, MODEL, NODE, DATA = ("http://127.0.0.1:9494", "", os.path.abspath(sys.argv[2]), "") if IN_GUIDES else (sys.argv[1].rstrip("/"), *sys.argv[2:5])
ROOT = pathlib.Path(__file__).resolve().parents[2]
WITH_OLLAMA = IN_GUIDES and "--ollama" in sys.argv
BACKUP = ROOT / "docs/backup.md"  # backup.py runs it
BLOCK = re.compile(r"(?:<!-- (?:on (?P<machine>\w+),? )?(?P<stop>after Ctrl-C,? )?(?:(?P<note>not run: .+?|run in the background until .+?|until it prints: .+?|may fail|as its node printed it) )?-->\n)?"
                   r"```sh\n(?P<code>.*?)```(?:\n\n```text\n(?P<expected>.*?)```)?", re.S)
HOST = BASE.removeprefix("http://")
ENV = {**os.environ, "NODE_DATA_DIR": DATA, "NODE_LISTEN": HOST, "OLLAMA_HOST": BASE, "PATH": f"{pathlib.Path(NODE).parent}:{os.environ['PATH']}"}
BASH = ["bash", "-euo", "pipefail", "-c"]
EXTERNAL = re.compile(r"\bengine install\b|\b(?:pull|sudo|make|docker|pip|apt|git) |hf\.co/|https?://(?!127\.)|--join (?!127\.)")


def pages():
    if not IN_GUIDES:
        return [ROOT / "README.md", *sorted(set((ROOT / "docs").glob("*.md")) - {BACKUP})]
    assert {page.stem for page in (ROOT / "docs/guides").glob("*.md")} == set(guides.PAGES), "guides.PAGES must list all guides"
    return [ROOT / f"docs/guides/{name}.md" for name in guides.PAGES if WITH_OLLAMA or name != "ollama"]


class Shell:
    """Where the commands of a page run."""

    def __init__(self, work: str) -> None:
        self.work = work
        self.machines = guides.create_home(pathlib.Path(work), pathlib.Path(NODE)) if IN_GUIDES else {}
        self.machine = ""
        self.pasted: dict[str, str] = {}  # what a reader copies from earlier output

    def command(self, code: str) -> list[str]:
        """The code with the addresses and folders of this run."""
        code = code.replace("http://127.0.0.1:9494", BASE).replace("127.0.0.1:9494", HOST)
        for name, value in self.pasted.items():
            code = code.replace(f"<{name}>", value)
        if IN_GUIDES:
            return guides.on_machine(self.machine, [*BASH, code])
        code = re.sub(r"(?<!\S)(?:bin/node|tandem)(?= )", NODE, code)
        return [*BASH, re.sub(r"/tmp/(?=n\d)", f"{self.work}/", code)]


def run(code, shell):
    if IN_GUIDES:
        return Terminal(shell.command(code), shell.machines[shell.machine]).result(300)
    if code.startswith("tandem status"):  # a pipe would get the long form, which a reader does not see
        return Terminal(shell.command(code), {**ENV, "HOME": shell.work, "TERM": "xterm"}).result(300)
    return subprocess.run(shell.command(code), cwd=ROOT, env=ENV, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)


def run_until(code, shell, text, expected):
    """Runs the code until it prints a text, as a person does who waits for it."""
    end = time.monotonic() + HANG_SECONDS
    while True:
        r = run(code, shell)
        if text in r.stdout and not guides.missing_line(expected, r.stdout, {}) or time.monotonic() > end:
            if text not in r.stdout:
                r.returncode = r.returncode or 1
            return r
        time.sleep(0.2)


class Background:
    """A node that a page starts."""

    def __init__(self, code, expected, shell):
        self.code, self.expected, self.pasted, self.machine = code, expected, shell.pasted, shell.machine
        if IN_GUIDES:
            terminal = Terminal(shell.command(code), shell.machines[shell.machine])
            self.process, self.output = terminal.process, terminal.text
            return
        self.log = tempfile.NamedTemporaryFile("w")
        # Settings of the node that runs the other blocks must not reach this one.
        env = {k: v for k, v in ENV.items() if not k.startswith("NODE_")} | {"NODE_THREADS": "1"}
        self.process = subprocess.Popen(shell.command(code), cwd=ROOT, env=env, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log, start_new_session=True)
        self.output = lambda: pathlib.Path(self.log.name).read_text(errors="replace")

    def is_ready(self) -> bool:
        if self.expected:
            return not guides.missing_line(self.expected, self.output(), self.pasted)
        try:
            urllib.request.urlopen("http://" + re.search(r"--listen (\S+)", self.code)[1] + "/readyz", timeout=5).close()
            return True
        except OSError:
            return False

    def wait(self):
        """Returns what went wrong until it was ready."""
        end = time.monotonic() + HANG_SECONDS
        while time.monotonic() < end and self.process.poll() is None:
            if self.is_ready():
                return ""
            time.sleep(0.1)
        return "the node did not become ready"

    def end(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGTERM)
        try:
            self.process.wait(HANG_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


def count(result, what, faults):
    result["failed" if faults else "passed"] += 1
    print("FAIL" if faults else "ok  ", what, *faults, sep="\n" if faults else " ")


def run_pages(pages, result):
    """The nodes that a page starts run until the last of them ends."""
    work = tempfile.mkdtemp()
    nodes = []
    try:
        shell = Shell(work)
        store = pathlib.Path(work, "desk/.ollama/models")
        if WITH_OLLAMA:
            guides.write_ollama_store(store)
        stored = guides.contents(store)
        for page in pages:
            for m in BLOCK.finditer(page.read_text()):
                shell.machine = m["machine"] or ("desk" if IN_GUIDES else "")
                for n in nodes:
                    if m["stop"] and n.machine == shell.machine:
                        n.end()
                run_block(page.relative_to(ROOT), m["note"] or "", m["code"], m["expected"] or "", shell, nodes, result)
            if page.stem == "add-a-machine" and not result["failed"]:
                count(result, "the printed key yields no secret, prompt or key on either node", guides.access_faults(shell.pasted["key"], shell.machines))
        if WITH_OLLAMA:
            count(result, "Ollama's store is as it was", [] if guides.contents(store) == stored else ["it has changed"])
    finally:
        for n in reversed(nodes):
            n.end()
        shutil.rmtree(work)


def run_block(page, note, code, expected, shell, nodes, result):
    first = code.strip().splitlines()[0]
    if why := re.match("not run: (.+)", note):
        result["skipped"] += 1
        print(f"skip {page}: {first} ({why[1]})")
        return
    output = ""
    try:
        if not IN_GUIDES and (external := EXTERNAL.search(code)):
            wrong = f'"{external[0]}" reaches outside this test; mark the block "not run"'
        elif not IN_GUIDES and note.startswith("run in the background") and "--model tandem-tiny" not in code:
            wrong = "a node without --model tandem-tiny downloads the default model"
        elif note == "as its node printed it" and guides.missing_line(code, "\n".join(n.output() for n in nodes if n.machine == shell.machine), shell.pasted):
            wrong = "the node has not printed this command"
        elif note.startswith("run in the background"):
            nodes.append(Background(code, expected, shell))
            wrong, output = nodes[-1].wait(), nodes[-1].output()
        else:
            until = re.match("until it prints: (.+)", note)
            r = run_until(code, shell, until[1], expected) if until else run(code, shell)
            failed = r.returncode and (note != "may fail" or r.returncode > 1)
            wrong = f"exit status {r.returncode}" if failed else '"error"' if re.search(r'"error":(?! *null)', r.stdout) else ""
            output = r.stdout + r.stderr
        if line := guides.missing_line(expected, output, shell.pasted):
            wrong = f"{wrong or 'wrong output'}; no line like: {line}"
    except subprocess.TimeoutExpired as e:
        wrong, output = "no end after 300 s", str(e.stdout)
    result["failed" if wrong else "passed"] += 1
    if wrong:
        print(f"FAIL {page}: {wrong}\n{code}{output[-2000:]}")
    else:
        print(f"ok   {page}: {first}")
        if os.environ.get("SHOW_OUTPUT"):
            print(output)


def main():
    result = {"passed": 0, "failed": 0, "skipped": 0}
    for together in [pages()] if IN_GUIDES else [[page] for page in pages()]:
        run_pages(together, result)
    print(", ".join(f"{n} {what}" for what, n in result.items()))
    return 1 if result["failed"] or not result["passed"] else 0


sys.exit(main())
