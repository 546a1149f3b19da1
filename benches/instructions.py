#!/usr/bin/env python3
"""Counts the instructions that three replicas execute for one replacement of a file on a follower.

Usage, as root: benches/instructions.py KEEPFS [EARLIER_KEEPFS]. It prints Markdown. Each count
is the lowest of several rounds, because timers add work to some. Run it on an idle machine: beside
a build, all rounds can have a quarter more.

It needs a valgrind that knows `pidfd_open`: 3.27 does, and Debian 12's 3.19 does not. A release
before 0.1.8 must be built with rustix's feature `use-libc-auxv`.

With PROFILES=DIR, it keeps the last round's profiles of the first program for `callgrind_annotate`.
"""
import collections
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import scratch

ROUNDS = 5
WRITES = 100
START_SECONDS = 300
REPLICAS = {"a": "127.0.0.1:7411", "b": "127.0.0.1:7412", "c": "127.0.0.1:7413"}
# A thread's group, by the start of its name.
GROUPS = {"driver": "Driver", "disk": "Disk", "fuse": "FUSE", "": "Others"}
# Heartbeats are rare, and a daemon under valgrind reaches no timeout.
SETTINGS = {
    "KEEPFS_NOTIFY": "off",
    "KEEPFS_HEARTBEAT": "2s",
    "KEEPFS_ELECTION_TIMEOUT": "8s",
    "KEEPFS_VISIBILITY_TIMEOUT": "5s",
    "KEEPFS_OP_TIMEOUT": "20s",
    "KEEPFS_SESSION_TIMEOUT": "40s",
}
CALLGRIND = [
    *("valgrind", "--quiet", "--tool=callgrind"),
    *("--separate-threads=yes", "--instr-atstart=no", "--callgrind-out-file=profile.%p"),
]


@contextlib.contextmanager
def cluster(keepfs):
    """Runs the replicas in the current directory, and yields their process ids."""
    subprocess.run(["sh", "-ec", 'umask 077; "$0" key >key', keepfs], check=True)
    members = ",".join(f"{name}={address}" for name, address in REPLICAS.items())

    daemons = []
    for name, address in REPLICAS.items():
        serve = [keepfs, "serve", "--config=/dev/null", "--key=key", f"--bootstrap={members}"]
        own = [f"--name={name}", f"--data={name}.data", f"--listen={address}", f"--mount={name}"]
        with open(f"{name}.log", "w") as log:
            daemons.append(
                subprocess.Popen(CALLGRIND + serve + own, env=os.environ | SETTINGS, stderr=log)
            )

    try:
        wait_until_writable(daemons)
        yield [daemon.pid for daemon in daemons]
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()
        subprocess.run(["umount", "--lazy", "--no-canonicalize", *map(os.path.abspath, REPLICAS)])


def wait_until_writable(daemons):
    deadline = time.monotonic() + START_SECONDS

    for name in REPLICAS:
        while not os.path.exists(f"{name}/.keepfs/status") or not can_write(f"{name}/f"):
            if time.monotonic() > deadline or any(it.poll() is not None for it in daemons):
                logs = "".join(Path(f"{it}.log").read_text() for it in REPLICAS)
                sys.exit(f"{logs}the cluster did not start")
            time.sleep(0.5)


def can_write(path):
    with contextlib.suppress(OSError):
        return Path(path).write_text("x") > 0


def replace(path):
    for _ in range(WRITES):
        file = os.open(path, os.O_WRONLY | os.O_TRUNC)
        os.write(file, b"k" * 100)
        os.close(file)


def command(pid, *words):
    return subprocess.check_output(["vgdb", f"--pid={pid}", *words], stderr=subprocess.STDOUT)


def dump(pid):
    """Returns a daemon's instructions since they were last zeroed, by group."""
    for old in Path().glob(f"profile.{pid}.*"):
        old.unlink()
    command(pid, "dump")

    # valgrind has its own numbers for threads.
    threads = command(pid, "v.info", "scheduler").decode()
    kernel_ids = dict(re.findall(r"Thread (\d+): .*\(lwpid (\d+)\)", threads))

    counts = collections.Counter()
    for profile in Path().glob(f"profile.{pid}.*"):
        text = profile.read_text()
        number = re.search(r"^thread: (\d+)", text, re.MULTILINE)[1]
        name = thread_name(pid, kernel_ids.get(number))
        group = next(group for start, group in GROUPS.items() if name.startswith(start))
        counts[group] += int(re.search(r"^totals: (\d+)", text, re.MULTILINE)[1])
    return counts


def thread_name(pid, thread):
    try:
        return Path(f"/proc/{pid}/task/{thread}/comm").read_text()
    except FileNotFoundError:
        return "ended"


def count_round(pids, path):
    for pid in pids:
        command(pid, "zero")

    replace(path)
    return sum(map(dump, pids), collections.Counter())


def measure(keepfs):
    """Returns the instructions for one write, by group."""
    with cluster(keepfs) as pids:
        leader = json.loads(Path("a/.keepfs/status.json").read_text())["leader"]
        path = "b/f" if leader == "a" else "a/f"
        for pid in pids:
            command(pid, "instrumentation", "on")

        replace(path)
        rounds = [count_round(pids, path) for _ in range(ROUNDS)]

    return {group: min(it[group] for it in rounds) / WRITES for group in GROUPS.values()}


def compare(programs):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    results = []
    for number, keepfs in enumerate(programs):
        os.mkdir(str(number))
        with contextlib.chdir(str(number)):
            results.append(measure(keepfs))

    if "PROFILES" in os.environ:
        for profile in Path("0").glob("profile.*"):
            shutil.copy(profile, os.environ["PROFILES"])

    print("| Threads | Instructions | Earlier | Ratio |\n|---|---|---|---|")
    for group, count in results[0].items():
        earlier = [f"{it[group]:,.0f} | {count / it[group]:.2f}" for it in results[1:]]
        print(f"| {group} | {count:,.0f} | {earlier[0] if earlier else '|'} |")


if len(sys.argv) not in (2, 3):
    sys.exit(__doc__)
elif os.getpid() == 1:
    compare(sys.argv[1:])
else:
    if "PROFILES" in os.environ:
        os.makedirs(os.environ["PROFILES"], exist_ok=True)
        os.environ["PROFILES"] = os.path.realpath(os.environ["PROFILES"])

    # All processes and mounts end with these namespaces.
    with scratch.directory() as work:
        unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
        done = subprocess.run([*unshare, *map(os.path.realpath, sys.argv)], cwd=work)
    sys.exit(done.returncode)
