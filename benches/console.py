#!/usr/bin/python3
"""Measures how fast the console's API reads a large directory, and what its clients cost a writer.

Usage: benches/console.py KEEPFS [ENTRIES]

Runs one replica in $TMPDIR, and fills a directory with ENTRIES znodes, 300,000 by default. Needs
kazoo.
"""

import dataclasses
import http.client
import multiprocessing
import os
import socket
import statistics
import subprocess
import sys
import threading
import time

from kazoo.client import KazooClient

import scratch

BATCH = 1000
ROUNDS = 7
ROUND_SECONDS = 2
CLIENTS = 100
READS = {
    "first page": "tree/list?path=/zk/big",
    "middle page": "tree/list?path=/zk/big&from=job-0150000",
    "filter": "tree/list?path=/zk/big&filter=2999",
    "search": "tree/search?path=/&text=299999",
}


@dataclasses.dataclass
class Api:
    address: str
    token: str

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.address)

    def get(self, connection: http.client.HTTPConnection, route: str) -> None:
        headers = {"Authorization": f"Bearer {self.token}"}
        connection.request("GET", f"/api/v1/{route}", None, headers)
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise RuntimeError(body.decode())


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


def read_seconds(api: Api, route: str) -> float:
    start = time.monotonic()
    api.get(api.connect(), route)
    seconds = time.monotonic() - start
    # The console throttles a client that never pauses.
    time.sleep(seconds)
    return seconds


def browse(api: Api, routes: list[str], stop) -> None:
    """Runs one client for each route. It polls and reloads as often as an open page does."""

    def client(route: str) -> None:
        connection = api.connect()
        while not stop.is_set():
            api.get(connection, "status")
            api.get(connection, route)
            time.sleep(0.5)

    for route in routes:
        threading.Thread(target=client, args=[route]).start()
        time.sleep(0.5 / len(routes))


def write_seconds(api: Api, routes: list[str], path: str) -> list[float]:
    """Returns the duration of each write of one round, with clients on `routes`."""
    stop = multiprocessing.Event()
    clients = multiprocessing.Process(target=browse, args=[api, routes, stop])
    clients.start()
    time.sleep(1)
    times, end = [], time.monotonic() + ROUND_SECONDS
    with open(path, "wb", buffering=0) as file:
        while (start := time.monotonic()) < end:
            os.pwrite(file.fileno(), b"%100d" % len(times), 0)
            times.append(time.monotonic() - start)
    stop.set()
    clients.join()
    return times


def compare_writes(api: Api, path: str) -> None:
    pages = ["overview", "tree/list?path=/", "locks", "backups"]
    loads = {
        "no client": [],
        f"{CLIENTS} clients on all pages": pages * (CLIENTS // len(pages)),
        f"{CLIENTS} clients in the large directory": [READS["first page"]] * CLIENTS,
    }
    times = {name: [] for name in loads}
    for _ in range(ROUNDS):
        for name, routes in loads.items():
            times[name] += write_seconds(api, routes, path)
    for name in loads:
        millis = [1000 * seconds for seconds in statistics.quantiles(times[name], n=100)]
        print(f"a write with {name}: p50 {millis[49]:.3f} ms, p99 {millis[98]:.3f} ms")


def main(program: str, entries: str = "300000") -> None:
    console, zookeeper = free_address(), free_address()
    with scratch.directory() as directory:
        os.environ.update(KEEPFS_RUN=f"{directory}/run", KEEPFS_TREE_BACKUP="0s")
        os.environ.update(KEEPFS_NOTIFY="off")
        data, mount = f"{directory}/data", f"{directory}/mount"
        options = ["--data", data, "--http", console, "--zookeeper", zookeeper]
        with subprocess.Popen([program, "up", mount, *options]) as replica:
            try:
                fill(zookeeper, int(entries))
                login = [program, "console", "login", "--token", "--at", data]
                api = Api(console, subprocess.check_output(login, text=True).strip())
                for name, route in READS.items():
                    times = [read_seconds(api, route) for _ in range(ROUNDS)]
                    print(f"{name}: {1000 * statistics.median(times):.0f} ms", flush=True)
                compare_writes(api, f"{mount}/file")
            finally:
                replica.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) in (2, 3) else sys.exit(__doc__)
