#!/usr/bin/env python3
"""Compares everyday acts on a host with 3,000 processes and 50,000 descriptors to an empty one.

Usage, as root: benches/busy_host.py KEEPFS. Prints Markdown, with medians of 15 turns.
"""
import os
import statistics
import subprocess
import sys
import time

import scratch

TURNS = 15
# Each prints the times of its start and its end.
TIMED = "echo $EPOCHREALTIME; {}; echo $EPOCHREALTIME"
WATCHED = "mkdir a/$1; {} & sleep 0.3; " + TIMED.format("echo >a/$1/f; wait $!")
ACTS = {
    "A save": TIMED.format("date | cat >a/atomic/f"),
    "A ticket": TIMED.format("echo $$ >a/lock/job/me; rm a/lock/job/me"),
    "A piped backup": TIMED.format("seq 9999 | cat >a/backup/node/n/backup"),
    "The first event of `keepfs wait`": WATCHED.format("$0 wait b/$1/f"),
    "The first event of `inotifywait`": WATCHED.format("inotifywait -qq b/$1"),
}
PLACES = {"": [], ", in a container": ["unshare", "--pid", "--fork"]}
SET_UP = """
ip link set lo up
(umask 077; $0 key >key)
KEEPFS_NOTIFY=off $0 serve --config /dev/null --name a --data a.data --key key --listen 127.0.0.1:7411 \
    --bootstrap a=127.0.0.1:7411 --mount $PWD/a &
until mkdir a/lock/job; do kill -0 $!; sleep 0.2; done
$0 mount --state b.data $($0 token --role observer --at a.data) $PWD/b &
until mkdir b/backup/node/n; do kill -0 $!; sleep 0.2; done
mkdir a/atomic
$0 role a/atomic --atomic
"""


def milliseconds(command):
    # As under cron or ssh, the other programs are not part of the script's session.
    output = subprocess.check_output([*command, str(time.time_ns())], start_new_session=True)
    start, end = output.split()
    return (float(end) - float(start)) * 1000


def measure(keepfs):
    return {
        act + place: statistics.median(
            milliseconds([*prefix, "bash", "-ec", script, keepfs]) for _ in range(TURNS)
        )
        for act, script in ACTS.items()
        for place, prefix in PLACES.items()
    }


def compare(keepfs):
    subprocess.run(["bash", "-ec", SET_UP, keepfs], check=True, stdout=sys.stderr)
    empty = measure(keepfs)

    load = "for _ in {1..14}; do exec {f}</dev/null; done; for _ in {1..3000}; do sleep 1h & done"
    subprocess.run(["bash", "-c", load], check=True)
    busy = measure(keepfs)

    print("| Act | Busy, ms | Empty, ms | Ratio |\n|---|---|---|---|")
    for act in empty:
        print(f"| {act} | {busy[act]:.1f} | {empty[act]:.1f} | {busy[act] / empty[act]:.2f} |")


if os.getpid() == 1:
    compare(sys.argv[1])
else:
    # All processes and mounts end with these namespaces.
    with scratch.directory() as work:
        unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
        subprocess.run([*unshare, *map(os.path.realpath, sys.argv)], cwd=work, check=True)
