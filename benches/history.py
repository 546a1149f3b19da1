#!/usr/bin/env python3
"""Measures what the history costs, and how fast a past file is read.

Usage: benches/history.py KEEPFS [FILES]

Runs two single replicas in $TMPDIR, one with the history and one without. Both get a tree of FILES
files, a million by default, and then take turns under the same writes. A third replica
lists, reads and undoes one file after FILES other changes in its directory.
"""

import contextlib
import json
import multiprocessing
import os
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import scratch

WRITERS = 16
ROUNDS = 9
ROUND_SECONDS = 1
DIRECTORY_FILES = 10_000


class Replica:
    def __init__(self, program: str, directory: Path, history: str):
        self.program, self.mount = program, directory / "mount"
        self.environment = os.environ | {
            "KEEPFS_NOTIFY": "off",
            "KEEPFS_HISTORY": history,
            "KEEPFS_RUN": str(directory / "run"),
            "KEEPFS_LOG": "error",
            "KEEPFS_TREE_BACKUP": "0s",
        }
        self.command = [program, "up", self.mount, "--data", directory / "data"]
        self.start()

    def start(self) -> None:
        quiet = subprocess.DEVNULL
        self.process = subprocess.Popen(self.command, env=self.environment, stdout=quiet)

    def restart(self) -> None:
        self.close()
        self.start()
        self.wait_until_ready()
        (self.mount / "restarted").touch()

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()

    def status(self) -> dict:
        return json.loads((self.mount / ".keepfs/status.json").read_text())

    def wait_until_ready(self) -> None:
        while not (self.mount / ".keepfs").exists() or self.status()["level"] < 3:
            if self.process.poll() is not None:
                sys.exit("the replica did not start")
            time.sleep(0.1)

    def fill(self, files: int) -> None:
        self.wait_until_ready()
        first = self.mount / "0"
        first.mkdir()
        for number in range(100):
            (first / str(number)).write_bytes(b"x" * 100)
        self.copy(first, [self.mount / f"1/{n}" for n in range(DIRECTORY_FILES // 100)])
        copies = range(2, files // DIRECTORY_FILES + 1)
        self.copy(self.mount / "1", [self.mount / str(n) for n in copies])

    def copy(self, source: Path, targets: list[Path]) -> None:
        """Copies by save and restore, which is much faster than the mount."""
        saved = self.tree_command("save", "-", "--path", source)
        for target in targets:
            target.mkdir(parents=True)
            self.tree_command("restore", "-", target, data=saved)

    def zxid(self) -> int:
        return int(os.getxattr(self.mount, "user.keepfs.zxid"))

    def run(self, *arguments) -> None:
        command = [self.program, *arguments]
        subprocess.run(command, env=self.environment, stdout=subprocess.DEVNULL, check=True)

    def tree_command(self, *arguments, data: bytes = b"") -> bytes:
        command = [self.program, "tree", *arguments]
        ran = subprocess.run(command, env=self.environment, input=data, capture_output=True)
        return ran.stdout if ran.returncode == 0 else sys.exit(ran.stderr.decode())

    def write_rate(self, size: int) -> float:
        jobs = [(self.mount / f"0/{number}", size) for number in range(WRITERS)]
        with multiprocessing.Pool(WRITERS) as pool:
            return sum(pool.starmap(overwrite, jobs, 1)) / ROUND_SECONDS

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def megabytes(self) -> float:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def overwrite(path: Path, size: int) -> int:
    """Overwrites a file for one round, and returns the number of writes."""
    versions, count, end = [b"a" * size, b"b" * size], 0, time.monotonic() + ROUND_SECONDS
    with open(path, "r+b", buffering=0) as file:
        while time.monotonic() < end:
            os.pwrite(file.fileno(), versions[count % 2], 0)
            count += 1
    return count


def rewrite(path: Path, changes: int) -> None:
    with open(path, "wb", buffering=0) as file:
        for _ in range(changes):
            os.pwrite(file.fileno(), b"x" * 100, 0)


def create_and_remove(path: Path, changes: int) -> None:
    for number in range(changes // 2):
        os.mknod(f"{path}-{number}")
        os.unlink(f"{path}-{number}")


def time_one_file(program: str, changes: int, what: str, change) -> None:
    """Times the first use of each way back to a file that `changes` other changes have followed."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(scratch.directory()))
        replica = Replica(program, directory, "1d")
        stack.callback(replica.close)
        replica.wait_until_ready()

        file = replica.mount / "conf"
        file.write_bytes(b"good")
        then = replica.zxid()
        # Another process, so that the undo reverts only this write.
        subprocess.run(["sh", "-c", 'printf bad > "$0"', file], check=True)
        jobs = [(replica.mount / str(number), changes // WRITERS) for number in range(WRITERS)]
        with multiprocessing.Pool(WRITERS) as pool:
            pool.starmap(change, jobs, 1)

        past = replica.mount / f".keepfs/history/{then}/conf"
        steps = {
            "history": lambda: replica.run("history", file),
            "past": past.read_bytes,
            "undo": lambda: replica.run("undo", file),
        }
        for name, step in steps.items():
            start = time.monotonic()
            step()
            seconds = time.monotonic() - start
            print(f"one file's {name} after {changes} {what}: {seconds:.3f} s", flush=True)
        assert file.read_bytes() == past.read_bytes() == b"good"


def report(what: str, off: float, on: float) -> None:
    print(f"{what}: {off:.0f} without, {on:.0f} with the history ({on / off - 1:+.1%})", flush=True)


def compare_writes(replicas: list[Replica], size: int, rounds: int) -> None:
    before = [replica.cpu_seconds() for replica in replicas]
    rates = [[replica.write_rate(size) for replica in replicas] for _ in range(rounds)]
    report(f"writes of {size} bytes per second", *map(statistics.median, zip(*rates)))

    spent = [replica.cpu_seconds() - start for replica, start in zip(replicas, before)]
    writes = [sum(own) * ROUND_SECONDS for own in zip(*rates)]
    report("  CPU µs per write", *(1e6 * cpu / count for cpu, count in zip(spent, writes)))


def main(program: str, files: str = "1000000") -> None:
    with contextlib.ExitStack() as stack:
        replicas = []
        for history in ["0s", "1d"]:
            directory = Path(stack.enter_context(scratch.directory()))
            replicas.append(Replica(program, directory, history))
            stack.callback(replicas[-1].close)

        # Both at once: a replica that waited for the other would return its free memory meanwhile.
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda replica: replica.fill(int(files)), replicas))
            report("resident MB after the restores", *map(Replica.megabytes, replicas))
            # Each restore leaves free memory in one of the allocator's arenas, and chance decides
            # in how many.
            list(pool.map(Replica.restart, replicas))

        recording = replicas[1]
        then = recording.zxid()
        compare_writes(replicas, 100, ROUNDS)
        report("resident MB after a restart and those writes", *map(Replica.megabytes, replicas))
        changes, start = recording.status()["applied"] - then, time.monotonic()
        assert (recording.mount / f".keepfs/history/{then}/0/0").read_bytes() == b"x" * 100
        print(f"a file of {changes} changes ago: {time.monotonic() - start:.3f} s")
        compare_writes(replicas, 65536, ROUNDS // 3)

    time_one_file(program, int(files), "writes to other files", rewrite)
    time_one_file(program, int(files), "creations and removals", create_and_remove)


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) in (2, 3) else sys.exit(__doc__)
