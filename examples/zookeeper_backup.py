#!/usr/bin/env python3
"""Backs up a node over ZooKeeper's protocol, with kazoo.

Usage: BACKUP_LOGIN=$(keepfs backup key login NODE) zookeeper_backup.py HOST:PORT,... < state.json

Stores standard input as a snapshot, runs the tasks of the node's strategy, and prints the report
and the status. Exits with 1 if the run fails.
"""
import os
import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import BadArgumentsError


def wait_for_report(zk, path, after_zxid):
    """Returns the first finished report that was written after the given zxid."""
    while True:
        data, stat = zk.get(path)
        report = data.decode().strip()
        last_line = report.rpartition("\n")[2]
        if stat.mzxid > after_zxid and (last_line == "ok" or last_line.startswith("failed:")):
            return report
        time.sleep(0.2)


def back_up(zk, name, state):
    node = f"/backup/node/{name}"
    if not zk.exists(node):
        sys.exit(f"{node} is not visible: the login is wrong, or the server is not a replica")
    with zk.Lock("/backup/lock", name):
        # Returns once the snapshot is replicated and recorded.
        zk.set(f"{node}/backup", state)
        stored, _ = zk.get(f"{node}/backup")
        print(f"stored {len(stored)} bytes")

        previous_report = zk.exists(f"{node}/run").mzxid
        try:
            zk.set(f"{node}/run", b"auto")
        except BadArgumentsError:
            sys.exit(f"cannot start a run: {node}/strategy has no valid task")

    # The run queues in /backup/lock too, so it proceeds only after the release.
    report = wait_for_report(zk, f"{node}/run", previous_report)
    status, _ = zk.get(f"{node}/status")
    print(report, status.decode(), sep="\n\n")
    return report.endswith("\nok")


def main():
    login = os.environ.get("BACKUP_LOGIN")
    if len(sys.argv) != 2 or not login:
        sys.exit(__doc__)
    state = sys.stdin.buffer.read()
    if not state:
        sys.exit("standard input is empty: a snapshot needs at least one byte")
    zk = KazooClient(sys.argv[1], timeout=40, auth_data=[("digest", login)])
    zk.start(timeout=60)
    try:
        succeeded = back_up(zk, login.rpartition(":")[0], state)
    finally:
        zk.stop()
    sys.exit(0 if succeeded else 1)


if __name__ == "__main__":
    main()
