#!/usr/bin/python3
"""Measures how fast the console's API reads a large directory.

Usage: benches/listing.py KEEPFS [ENTRIES]

Runs one replica in $TMPDIR, and fills a directory with ENTRIES znodes, 300,000 by default. Needs
kazoo.
"""

import http.client
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time

from kazoo.client import KazooClient

BATCH = 1000
ROUNDS = 7
REQUESTS = {
    "first page": "list?path=/zk/big",
    "middle page": "list?path=/zk/big&from=job-0150000",
    "filter": "list?path=/zk/big&filter=2999",
    "search": "search?path=/&text=299999",
}


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def fill(address: str, entries: int) -> None:
    client = KazooClient(address, timeout=40)
    client.start(60)
    client.create("/big")
    for start in range(0, entries, BATCH):
        batch = client.transaction()
        for number in range(start, min(start + BATCH, entries)):
            batch.create(f"/big/job-{number:07}")
        batch.commit()
    if client.exists("/big").numChildren != entries:
        sys.exit("the directory is incomplete")
    client.stop()


def seconds_for(address: str, token: str, request: str) -> float:
    connection, start = http.client.HTTPConnection(address), time.monotonic()
    connection.request("GET", f"/api/v1/tree/{request}", None, {"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    body, seconds = response.read(), time.monotonic() - start
    # The console throttles a client that never pauses.
    time.sleep(seconds)
    return seconds if response.status == 200 else sys.exit(body.decode())


def main(program: str, entries: str = "300000") -> None:
    console, zookeeper = free_address(), free_address()
    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(KEEPFS_RUN=f"{directory}/run", KEEPFS_TREE_BACKUP="0s")
        options = ["--data", f"{directory}/data", "--http", console, "--zookeeper", zookeeper]
        with subprocess.Popen([program, "up", f"{directory}/mount", *options]) as replica:
            try:
                fill(zookeeper, int(entries))
                login = [program, "console", "login", "--at", f"{directory}/data"]
                link = subprocess.check_output(login, text=True)
                token = link.strip().partition("#token=")[2]
                for name, request in REQUESTS.items():
                    times = [seconds_for(console, token, request) for _ in range(ROUNDS)]
                    print(f"{name}: {1000 * statistics.median(times):.0f} ms", flush=True)
            finally:
                replica.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) in (2, 3) else sys.exit(__doc__)
