"""Power cuts while a model is deleted, restored from the trash, or copied back from a backup.

The models are imported and their sources deleted, so the store has the only copy of each.
"""

import json
import re
import time
from collections import Counter

import node
from guest import TIMEOUT, Guest, pause, until

STORE = "/var/lib/tandem/models"
SUBJECT = "subject"
BYSTANDER = "bystander"
SETTLE = 6  # seconds after a start, for the node's cleaners and for orders that it has yet to follow
COMMANDS = {"rm": f"tandem rm {SUBJECT}", "restore": f"tandem models restore {SUBJECT}"}
# What survives a cut changes with each commit of ext4's journal, which flushes the disk twice.
FLUSHES_PER_COMMIT = 2
COMMITS_MAX = 20
WRITES_PER_SECOND = 10  # so few that a cut comes before the next commit
TAR_BLOCK = 512


class Models:
    """Two imported models, and what they must still be."""

    def __init__(self, guest: Guest) -> None:
        self.guest = guest
        self.digests: dict[str, str] = {}
        for name in (SUBJECT, BYSTANDER):
            file = f"/root/{name}.gguf"
            title = node.BUILTIN.upper()  # in the file's metadata
            guest.run(f"LC_ALL=C sed 's/{title}/{name.ljust(len(title))}/' /share/{node.MODEL}.gguf >{file}")
            self.digests[name] = guest.run(f"sha256sum {file}")[:64]
            guest.run(f"tandem pull {file}; rm {file}")
        assert len(set(self.digests.values())) == 2, self.digests
        self.answer = self.ask()

    def ask(self) -> node.Answer:
        return node.ask(self.guest, "Hello", SUBJECT)

    def is_listed(self) -> bool:
        """Checks that the subject is listed or in the trash, and that both models are intact."""
        listed = node.models(self.guest)
        trash = json.loads(self.guest.run("tandem models trash --json"))["models"]
        trashed = {entry["name"].removesuffix(":latest") for entry in trash}
        assert SUBJECT in listed | trashed and BYSTANDER in listed - trashed, (listed, trash)
        for digest in self.digests.values():
            assert self.guest.run(f"sha256sum {STORE}/blobs/sha256-{digest}").startswith(digest), digest
        return SUBJECT in listed

    def check_served(self) -> None:
        assert self.is_listed()
        self.check_answer()

    def check_answer(self) -> None:
        answer = self.ask()
        assert answer.repeats(self.answer), (answer, self.answer)


def restart(guest: Guest) -> None:
    node.power_on(guest)
    pause(SETTLE)


def is_acknowledged(guest: Guest) -> bool:
    console = guest.file("console").read_text(errors="replace")
    status = re.search(r"^STATUS (\d+) END", console, re.MULTILINE)
    assert not status or status[1] == "0", console
    return bool(status)


def cut_after(guest: Guest, command: str, commits: int) -> bool:
    """Cuts the power when a command has caused so many commits, or has ended. Returns whether it had."""
    guest.run("sync")
    guest.limit_writes(WRITES_PER_SECOND)
    target = guest.flushes() + commits * FLUSHES_PER_COMMIT
    guest.run(f"(set +e; {command}; printf '\\nSTATUS %d END\\n' $?) >/dev/ttyS0 2>&1 &")
    deadline = time.monotonic() + TIMEOUT
    while guest.flushes() < target and not is_acknowledged(guest):
        assert time.monotonic() < deadline, f"{command} hangs"
        time.sleep(0.02)
    guest.cut_power()
    return is_acknowledged(guest)


def cut_command(models: Models, name: str) -> str:
    """Cuts a command after its first commit, then after its second, and so on, until it ends first."""
    guest = models.guest
    goal = name == "restore"  # whether the model is listed afterwards
    undo = COMMANDS["rm" if goal else "restore"]
    listed = models.is_listed()
    outcomes: Counter[str] = Counter()
    for commits in range(1, COMMITS_MAX + 1):
        if listed == goal:
            guest.run(undo)
            assert models.is_listed() != goal
        acknowledged = cut_after(guest, COMMANDS[name], commits)
        restart(guest)
        listed = models.is_listed()
        assert listed == goal or not acknowledged, f"an acknowledged {name} was undone"
        outcome = "acknowledged" if acknowledged else "done but not acknowledged" if listed == goal else "not done"
        outcomes[outcome] += 1
        print(f"     {name}, cut {commits}: {outcome}", flush=True)
        if acknowledged:
            break
    assert outcomes["acknowledged"], f"{name} did not end within {COMMITS_MAX} commits"
    assert outcomes["done but not acknowledged"], f"no cut is known to have interrupted {name}: {outcomes}"
    if not listed:
        guest.run(COMMANDS["restore"])
    models.check_served()
    return f"{name}: {dict(outcomes)}"


def make_backup(guest: Guest) -> dict[str, int]:
    """Archives the store, blobs first and manifests last. Returns the offsets at which to cut its extraction."""
    guest.run(f"systemctl stop tandem; cd {STORE}; find . -exec touch -d '30 days ago' {{}} +")  # a cleaner might spare new files
    others = "$(ls -A | grep -vxE 'blobs|manifests')"
    manifests = f"--no-recursion manifests manifests/{SUBJECT}* manifests/{BYSTANDER}*"
    guest.run(f"cd {STORE}; tar -cf /root/backup.tar blobs {others} {manifests}; systemctl start tandem")
    listing = re.findall(r"^block (\d+): \S+ \S+ +(\d+) \S+ \S+ (\S+)$", guest.run("tar -tvRf /root/backup.tar"), re.MULTILINE)
    entries: list[tuple[str, int, int]] = [(name, int(block) * TAR_BLOCK, int(size)) for block, size, name in listing]

    def middle_of_last(directory: str) -> int:
        return next(start + TAR_BLOCK + size // 2 for name, start, size in reversed(entries) if name.startswith(directory) and size)

    return {
        "in the last blob": middle_of_last("blobs/"),
        "before the manifests": next(start for name, start, _ in entries if name == "manifests/"),
        "in the subject's manifest": middle_of_last(f"manifests/{SUBJECT}"),
        "in the last manifest": middle_of_last("manifests/"),
    }


def stored_files(guest: Guest) -> set[str]:
    return set(guest.run(f"cd {STORE}; find . -type f '(' -path './blobs/*' -o -path './manifests/*' ')' -exec sha256sum {{}} +").splitlines())


def cut_backup(models: Models) -> str:
    """Deletes the subject, loses the store, and cuts the power while tar waits for more of the backup."""
    guest = models.guest
    offsets = make_backup(guest)
    node.await_ready(guest)
    whole = stored_files(guest)
    (manifest,) = (line for line in whole if f"./manifests/{SUBJECT}" in line)
    extract = f"setpriv --reuid tandem --regid tandem --clear-groups tar -x -b 1 -C {STORE}"
    for where, offset in offsets.items():
        guest.run(f"{COMMANDS['rm']}; systemctl stop tandem; rm -r {STORE}; install -d -o tandem -g tandem {STORE}")
        guest.run(f"(head -c {offset} /root/backup.tar; sleep infinity) | {extract} &")
        until("tar waits for input", lambda: "pipe_read" in guest.run("pgrep -x sleep; cat /proc/$(pgrep -x tar)/wchan"))
        copied = stored_files(guest)
        assert copied and copied != whole, (copied, whole)
        guest.run("sync")
        guest.cut_power()
        restart(guest)
        # The node may repair its built-in model, so a file may also have become whole.
        now = stored_files(guest)
        lost = {line[64:] for line in copied - now} - {line[64:] for line in now & whole}
        if manifest in copied:  # the node gives the model a version that is newer than its deletion
            models.check_answer()
            lost.discard(manifest[64:])
        assert not lost, (where, lost)

        guest.run(f"systemctl stop tandem; {extract} </root/backup.tar; systemctl start tandem")
        node.await_ready(guest)
        pause(SETTLE)
        models.check_served()
        print(f"     backup, cut {where}: kept {len(copied & whole)} whole and {len(copied - whole)} partial files", flush=True)
    return f"backup: {len(offsets)} cuts"


def cut_all(guest: Guest) -> str:
    models = Models(guest)
    return "; ".join([*(cut_command(models, name) for name in COMMANDS), cut_backup(models)])
