"""The table of lock idioms: each way to take a lock, from each place, as holder and as waiter.

Usage: idioms.py FAULT METHOD, in the directory of host.sh.

Each cell has its own lock and two scripts. The one on `h` uses the idiom from its place, and its
rival on `o` uses it from bash. The first job runs until FAULT/finish exists, so a second job that
runs without its lock overlaps it. This program creates FAULT/ready once all are in place.
"""

import itertools
import json
import os
import pty
import random
import re
import subprocess
import sys
import time
from pathlib import Path
from shlex import quote

FAULT, METHOD = sys.argv[1:]
WORK = Path.cwd()
HERE = WORK / FAULT
PYTHON = "/usr/bin/python3 -SE"

# $d is the cell's directory. A command between [[ and ]] runs through the place's wrapper too.
HOW = {
    "flock": "flock $d/f JOB",
    "flock-o": "flock -o $d/f JOB",
    "subshell": "(flock 9; JOB) 9>$d/f",
    "exec": "exec 9>$d/f; flock 9; JOB",
    "fcntl": f"{PYTHON} {HERE}/lockf.py $d/f JOB",
    "mkdir": "until [[mkdir $d/f]]; do RETRY; done; JOB; rmdir $d/f",
    "noclobber": "until (set -C; : >$d/f); do RETRY; done; JOB; rm $d/f",
    "ticket-echo": "echo $$ >$d/me; JOB; rm $d/me",
    "ticket-touch": "until [[touch $d/me]]; do RETRY; done; JOB; rm $d/me",
    "ticket-exec": "exec 9>$d/me; JOB",
    "ticket-flock": "flock $d/me JOB",
    "claim": "until [[mv $d/queue/f $d/]]; do RETRY; done; JOB",
    "claim-flock": "until [[mv $d/queue/f $d/]]; do RETRY; done; flock $d/f JOB",
    "keepfs": "keepfs lock $d/f -- JOB",
    "keepfs-pause": "keepfs lock --pause $d/f -- JOB",
}
WRAPPERS = {
    "sudo": lambda command: f"sudo {command}",
    "su": lambda command: f"su -s /bin/sh -c {quote(command)}",
    "runuser": lambda command: f"runuser -u root -- {command}",
    "timeout": lambda command: f"timeout 600 {command}",
}
TERMINALS = ["prompt", "tmux"] if METHOD == "freezer" else []
PLACES = ["bash", "dash", *WRAPPERS, "pipeline", "threads", *TERMINALS]

PROGRAMS = {
    # Usage: job TRACE NAME. It starts no process, and does not use the mount.
    "job": f"""
exec 7<>{HERE}/never
while echo $2 >>$1; [ ! -e {HERE}/finish ]; do read -t 0.5 -u 7; done
echo $2 done >>$1
""",
    # The same in a thread, while the main thread is blocked in the mount during an outage.
    "threads.py": f"""
import os, sys, time, _thread
trace = open(sys.argv[1], "a", buffering=1)
def work():
    while trace.write(sys.argv[2] + "\\n") and not os.path.exists("{HERE}/finish"):
        time.sleep(0.5)
    trace.write(sys.argv[2] + " done\\n")
    os._exit(0)
_thread.start_new_thread(work, ())
while True:
    time.sleep(2)
    try:
        os.utime("{WORK}/h/own")
    except OSError:
        pass
""",
    "lockf.py": """
import fcntl, os, sys
fcntl.lockf(os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
os.spawnvp(os.P_WAIT, sys.argv[2], sys.argv[2:])
""",
}


class Cell:
    def __init__(self, how, place, role):
        self.how = how
        self.place = place
        self.role = role
        self.name = f"{how}.{place}.{role}"
        self.trace = HERE / self.name
        self.processes = []

        self.trace.touch()
        directory = self.directory("o")
        directory.mkdir(parents=True)
        if how.startswith("ticket"):
            os.setxattr(directory, "user.keepfs.role", b"lock")
        if how.startswith("claim"):
            (directory / "queue").mkdir()
            os.setxattr(directory / "queue", "user.keepfs.role", b"queue")
            (directory / "queue/f").touch()

    def directory(self, host):
        return WORK / host / "own" / FAULT / self.name

    def script(self, host, place, turn):
        program = f"{PYTHON} {HERE}/threads.py" if place == "threads" else f"bash {HERE}/job"
        text = HOW[self.how].replace("$d", str(self.directory(host)))
        text = text.replace("JOB", f"[[{program} {self.trace} {turn}]]")
        text = text.replace("RETRY", f"echo refused >>{self.trace}; sleep 3")
        text = text.replace("keepfs lock", f"{WORK}/bin/keepfs lock")

        wrap = WRAPPERS.get(place, str)
        text = re.sub(r"\[\[(.*?)]]", lambda command: wrap(command[1]), text)
        return f"{text}; echo {turn} returned >>{self.trace}; exit\n"

    def start(self, turn):
        is_subject = (turn == "first") == (self.role == "holder")
        place = self.place if is_subject else "bash"
        file = Path(f"{self.trace}.{turn}")
        file.write_text(self.script("h" if is_subject else "o", place, turn))

        command = {
            "dash": f"exec dash {file}",
            "pipeline": f"echo | bash {file} | cat",
            "prompt": "exec setsid -c bash --norc --noediting -i 2>&0",
            "tmux": f"exec setsid -c tmux -f /dev/null -S {file}.s new 'exec bash {file}' >&0",
        }.get(place, "exec " + WRAPPERS.get(place, str)(f"bash {file}"))
        keys, terminal = pty.openpty() if place in TERMINALS else (None, subprocess.DEVNULL)
        with open(f"{self.trace}.log", "a") as log:
            streams = {"stdin": terminal, "stdout": log, "stderr": log}
            self.processes.append(subprocess.Popen(command, shell=True, **streams))
        if place == "prompt":
            os.write(keys, file.read_bytes())

    def lines(self):
        return self.trace.read_text().splitlines()

    def has_ended(self):
        return all(process.poll() is not None for process in self.processes)

    def cannot_hold(self):
        """The cells that the guide to locks lists."""
        is_typed_ticket = self.place == "prompt" and self.how in ["ticket-echo", "ticket-touch"]
        return FAULT == "cut" and self.role == "holder" and (self.how == "claim" or is_typed_ticket)

    def may_end_early(self):
        if FAULT == "cut" and self.role == "holder":
            return self.how not in ["mkdir", "noclobber"]
        return self.how == "keepfs" and FAULT != "nothing"

    def fault(self):
        lines = self.lines()

        def follows(late, early):
            return early in lines and late in lines[lines.index(early):]

        if not self.has_ended():
            return "a script does not end"
        if follows("first", "second") and not self.cannot_hold():
            return "the jobs overlap"
        if follows("first", "first returned"):
            return "the script went on beside its job"
        if "first done" not in lines and not self.may_end_early():
            return "the first job was ended"
        if "second done" not in lines:
            return "the second job did not run"
        if self.cannot_hold() and "first done" not in lines:
            return "it holds, and the guide says that it cannot"
        return None

    def report(self, fault):
        steps = [line for line, _ in itertools.groupby(it for it in self.lines() if it != "refused")]
        said = Path(f"{self.trace}.log").read_text()[-300:]
        return f"{FAULT}: {self.name}: {fault}: {steps[:8]} {said!r}"


def await_none(find):
    """Returns what `find` still returns after a minute without progress."""
    left = find()
    deadline = time.monotonic() + 60
    while left and time.monotonic() < deadline:
        time.sleep(0.2)
        if len(left) > len(left := find()):
            deadline = time.monotonic() + 60
    return left


def without_holder(cells):
    return [cell for cell in cells if "first" not in cell.lines()]


def without_waiter(cells):
    locks = json.loads((WORK / "o/.keepfs/locks.json").read_text())
    waiting = " ".join(lock["path"] for lock in locks if lock["position"])
    return [it for it in cells if f"/{it.name}" not in waiting and "refused" not in it.lines()]


def main():
    os.environ.update(TERM="vt100", LC_ALL="C.UTF-8", HISTFILE="")
    HERE.mkdir()
    os.mkfifo(HERE / "never")
    for name, text in PROGRAMS.items():
        (HERE / name).write_text(text)

    rows = list(itertools.product(HOW, PLACES, ["holder", "waiter"]))
    if os.environ.get("TEST_TIER") != "long":
        # Each cell meets one of the faults.
        faults = os.environ["FAULTS"].split()
        random.Random(0).shuffle(rows)
        rows = rows[faults.index(FAULT) :: len(faults)]

    cells = [Cell(*names) for names in rows]
    for turn, find_missing in [("first", without_holder), ("second", without_waiter)]:
        for cell in cells:
            cell.start(turn)
        if missing := await_none(lambda: find_missing(cells)):
            sys.exit("\n".join(cell.report(f"the {turn} is not in place") for cell in missing))

    (HERE / "ready").touch()
    while not (HERE / "finish").exists():
        time.sleep(0.2)

    await_none(lambda: [cell for cell in cells if not cell.has_ended()])
    sys.exit("\n".join(cell.report(fault) for cell in cells if (fault := cell.fault())) or 0)


main()
