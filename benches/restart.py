#!/usr/bin/env python3
"""Measures how long programs on a persistent mount pause when its daemon is restarted.

Usage: benches/restart.py KEEPFS [FILES...]

Runs a cluster in $TMPDIR for each number of FILES, 10,000 and a million by default. Each kind of
host gets SIGTERM three times, and is started again as soon as it has exited. Meanwhile a reader and
a writer use its mount. A pause is the longest time between two of their successful calls.
Exits with 1 if a call fails.
"""

import contextlib
import json
import multiprocessing
import os
import signal
import socket
import statistics
import subprocess
import sys
import time
from pathlib import Path

import scratch

RESTARTS = 3
DIRECTORY_FILES = 10_000
CALL_INTERVAL = 0.005
SETTLE_SECONDS = 1
WAIT_SECONDS = 120


class Host:
    def __init__(self, program: str, directory: Path):
        self.program = Path(program).resolve()
        self.name = directory.name
        self.mount = directory / "mount"
        self.data = directory / "data"
        self.environment = {"KEEPFS_LOG": "error"} | os.environ | {
            "KEEPFS_NOTIFY": "off",
            "KEEPFS_PERSISTENT_MOUNT": "true",
            "KEEPFS_RUN": str(directory / "run"),
            "KEEPFS_TREE_BACKUP": "0s",
        }
        self.mount.mkdir(parents=True)

    def serve(self, address: str, *options):
        paths = ["--data", self.data, "--mount", self.mount]
        return self.running("serve", "--listen", address, *paths, *options)

    def observe(self, replica: "Host", *options):
        token = replica.run("token", "--role", "mount").decode().split()[0]
        return self.running("mount", token, self.mount, "--state", self.data, *options)

    @contextlib.contextmanager
    def running(self, *arguments):
        self.command = [self.program, *arguments, "--name", self.name]
        try:
            self.start()
            yield self
        finally:
            self.stop(signal.SIGINT)

    def start(self) -> None:
        quiet = subprocess.DEVNULL
        self.process = subprocess.Popen(self.command, env=self.environment, stdout=quiet)
        self.wait_until(lambda status: status["session"] and status["level"] >= 3)

    def stop(self, number: int) -> None:
        self.process.send_signal(number)
        self.process.wait()

    def status(self) -> dict:
        return json.loads((self.mount / ".keepfs/status.json").read_text())

    def wait_until(self, holds) -> None:
        deadline = time.monotonic() + WAIT_SECONDS
        while not (self.mount / ".keepfs").exists() or not holds(self.status()):
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{self.name} did not become ready")
            time.sleep(0.05)

    def run(self, *arguments, data: bytes = b"") -> bytes:
        command = [self.program, *arguments]
        ran = subprocess.run(
            command, cwd=self.mount, env=self.environment, input=data, capture_output=True
        )
        return ran.stdout if ran.returncode == 0 else sys.exit(ran.stderr.decode())

    def fill(self, files: int) -> None:
        first = self.mount / "0"
        first.mkdir()
        for number in range(100):
            (first / str(number)).write_bytes(b"x" * 100)

        self.copy(first, [self.mount / f"1/{n}" for n in range(DIRECTORY_FILES // 100)])
        copies = range(2, files // DIRECTORY_FILES + 1)
        self.copy(self.mount / "1", [self.mount / str(n) for n in copies])

    def copy(self, source: Path, targets: list[Path]) -> None:
        """Copies by save and restore, which is much faster than the mount."""
        saved = self.run("tree", "save", "-", "--path", source)
        for target in targets:
            target.mkdir(parents=True)
            self.run("tree", "restore", "-", target, data=saved)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Caller(multiprocessing.Process):
    """Repeats a call until it is told to finish."""

    def __init__(self, call):
        super().__init__(daemon=True)
        self.call = call
        self.finishing = multiprocessing.Event()
        self.pause = multiprocessing.Value("d")
        self.errors = multiprocessing.Value("i")
        self.start()

    def run(self) -> None:
        last = time.monotonic()
        while not self.finishing.wait(CALL_INTERVAL):
            try:
                self.call()
            except OSError:
                self.errors.value += 1
                continue
            self.pause.value = max(self.pause.value, time.monotonic() - last)
            last = time.monotonic()

    def finish(self) -> None:
        self.finishing.set()
        self.join()


def restart(host: Host) -> list[Caller]:
    """Restarts a host, and returns its reader and its writer."""
    reader = Caller((host.mount / "0/0").read_bytes)
    writer = Caller(lambda: (host.mount / "0/1").write_bytes(b"y" * 100))
    time.sleep(SETTLE_SECONDS)

    host.stop(signal.SIGTERM)
    host.start()
    time.sleep(SETTLE_SECONDS)

    reader.finish()
    writer.finish()
    return [reader, writer]


def measure(files: int, kind: str, choose) -> int:
    """Prints a row for the hosts that `choose` returns. Returns the number of failed calls."""
    readers, writers = zip(*(restart(choose()) for _ in range(RESTARTS)))
    errors = sum(caller.errors.value for caller in readers + writers)
    print(f"| {files:,} | {kind} | {pauses(readers)} | {pauses(writers)} | {errors} |", flush=True)
    return errors


def pauses(callers: list[Caller]) -> str:
    seconds = [caller.pause.value for caller in callers]
    return f"{statistics.median(seconds):.2f} ({max(seconds):.2f})"


def measure_cluster(program: str, files: int) -> int:
    """Grows a cluster from one replica to three. Returns the number of failed calls."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(scratch.directory()))
        replicas = [Host(program, directory / name) for name in "abc"]
        first = replicas[0]
        address = free_address()
        key = directory / "key"
        key.touch(0o600)
        key.write_bytes(first.run("key"))

        stack.enter_context(first.serve(address, "--key", key, "--bootstrap", f"a={address}"))
        first.fill(files)
        errors = measure(files, "Single replica", lambda: first)

        with Host(program, directory / "d").observe(first) as host:
            errors += measure(files, "Observer", lambda: host)
        with Host(program, directory / "e").observe(first, "--cache", directory / "cache") as host:
            errors += measure(files, "Observer with `--cache`", lambda: host)

        for replica in replicas[1:]:
            stack.enter_context(replica.serve(free_address(), "--key", key, "--join", address))
        first.wait_until(lambda status: not any(it["learner"] for it in status["members"]))
        for role in ["follower", "leader"]:
            errors += measure(files, role.title(), lambda: with_role(replicas, role))
        return errors


def with_role(replicas: list[Host], role: str) -> Host:
    return next(replica for replica in replicas if replica.status()["role"] == role)


def main(program: str, *sizes: str) -> None:
    multiprocessing.set_start_method("fork")
    print("| Files | Host | Reader's pause, s: median (longest) | Writer's pause | Failed calls |")
    print("|---:|---|---:|---:|---:|", flush=True)
    errors = sum(measure_cluster(program, int(files)) for files in sizes or [10_000, 1_000_000])
    sys.exit(1 if errors else 0)


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) > 1 else sys.exit(__doc__)
