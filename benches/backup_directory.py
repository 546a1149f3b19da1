#!/usr/bin/env python3
"""Measures the snapshots of a `backup` directory, beside restic and borg on a local copy.

Usage, as root: benches/backup_directory.py KEEPFS [--rows ROW...] [--rounds N] [--scale FACTOR]

  changed  The CPU time of a snapshot after 1% of 20,000 files have changed. For keepfs it is that
           of all daemons, from `commit` until a second after it has returned. The report also has
           it with the writes of those files, and what an idle second takes.
  added    The time of `cp` of one file and `commit`, in directories of 10,000 and of 1,000 files.
  busy     Whether snapshots are stored while a directory of 1 GiB gets a write every three seconds.
           The writes begin before its first snapshot, and nothing commits.
  rsync    The time until 3,000 new small files are stored: `rsync` and `commit`, against `rsync` to
           the local disk and then a backup.

Runs three replicas on loopback, with their data in $TMPDIR, which must be on a disk. Needs rsync,
restic and borg (Debian: borgbackup). All three programs encrypt, and compress with zstd. They take
turns, and the first round only warms up. Prints the medians as Markdown, and exits with 1 if a
target is missed.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import random
import resource
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import scratch

SMALL_FILE_BYTES = 4096
FILES_PER_DIRECTORY = 100
WRITE_INTERVAL_SECONDS = 3
# The daemons go on working after a commit has returned, on the status and on the last copy.
SETTLE_SECONDS = 1
WAIT_SECONDS = 300


@dataclasses.dataclass
class Line:
    """One line of the report. `is_met` is None if it has no target."""

    what: str
    keepfs: str
    other: str = ""
    ratio: str = ""
    target: str = ""
    is_met: bool | None = None

    def __str__(self) -> str:
        verdict = {True: "yes", False: "**no**", None: ""}[self.is_met]
        cells = [self.what, self.keepfs, self.other, self.ratio, self.target, verdict]
        return f"| {' | '.join(cells)} |"


def compare(what: str, own: float, name: str, other: float, target: float | None) -> Line:
    """Returns the line for two times in seconds, whose ratio should be at most `target`."""
    line = Line(what, f"{own:.3f} s", f"{name}: {other:.3f} s", f"{own / other:.2f}")
    if target is not None:
        line.target, line.is_met = f"at most {target:g}", own / other <= target
    return line


def run(*command: str | Path, cwd: Path | None = None, env: dict[str, str] | None = None) -> bytes:
    """Runs a command in a session of its own, as cron does, and returns its output."""
    ran = subprocess.run(
        command,
        cwd=cwd,
        env=os.environ | (env or {}),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        start_new_session=True,
    )
    if ran.returncode != 0:
        sys.exit(f"{' '.join(map(str, command))[:200]} has failed: {ran.stderr.decode()}")
    return ran.stdout


def rsync(source: Path, target: Path) -> None:
    run("rsync", "-a", f"{source}/", f"{target}/")


@contextlib.contextmanager
def measuring(clock: Callable[[], float], results: list[float]) -> Iterator[None]:
    start = clock()
    yield
    results.append(clock() - start)


def median(results: list[float]) -> float:
    """Returns the median without the round that warms up."""
    return statistics.median(results[1:])


def cpu_seconds_of_commands() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def cpu_seconds_of_process(pid: int) -> float:
    """Returns the CPU time of a process and of its running descendants."""
    # The id that clock_getcpuclockid(3) returns. /proc counts only in steps of 10 ms.
    seconds = time.clock_gettime(~pid << 3 | 2)
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):
            children = (thread / "children").read_text().split()
            seconds += sum(cpu_seconds_of_process(int(child)) for child in children)
    return seconds


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [f"127.0.0.1:{stack.enter_context(it).getsockname()[1]}" for it in listeners]


class Node:
    """A backup node whose `backup` is a directory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.backup = path / "backup"
        self.backup.mkdir(parents=True)

    def commit(self) -> None:
        run("sh", "-c", "echo > commit", cwd=self.path)

    def add(self, file: Path) -> None:
        run("sh", "-c", 'cp "$0" backup/ && echo > commit', file, cwd=self.path)

    def good_snapshots(self) -> int:
        manifests = (json.loads(it.read_text()) for it in self.path.glob("snapshots/2*/manifest"))
        return sum(it.get("state", "complete") == "complete" for it in manifests)


class Cluster:
    def __init__(self, program: Path, directory: Path) -> None:
        self.program, self.directory = program, directory
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, replicas: int) -> None:
        key = self.directory / "key"
        key.touch(0o600)
        key.write_bytes(run(self.program, "key"))

        addresses = dict(zip("abcde", free_addresses(replicas)))
        members = ",".join(f"{name}={address}" for name, address in addresses.items())
        for name, address in addresses.items():
            self.serve(name, "--listen", address, "--key", key, "--bootstrap", members)

        deadline = time.monotonic() + WAIT_SECONDS
        while not all(map(self.is_ready, self.daemons)):
            has_ended = any(daemon.poll() is not None for daemon in self.daemons.values())
            if has_ended or time.monotonic() > deadline:
                sys.exit("the cluster did not start")
            time.sleep(0.1)

    def serve(self, name: str, *options: str | Path) -> None:
        home = self.directory / name
        self.mount(name).mkdir(parents=True)
        inherited = {key: it for key, it in os.environ.items() if not key.startswith("KEEPFS_")}
        environment = inherited | {
            "KEEPFS_NOTIFY": "off",
            "KEEPFS_LOG": "error",
            "KEEPFS_RUN": str(home / "run"),
            "KEEPFS_TREE_BACKUP": "0s",
        }
        command: list[str | Path] = [self.program, "serve", "--config", "/dev/null", "--name", name]
        command += ["--data", home / "data", "--mount", self.mount(name), *options]
        self.daemons[name] = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)

    def close(self) -> None:
        for daemon in self.daemons.values():
            daemon.send_signal(signal.SIGINT)
        for name, daemon in self.daemons.items():
            daemon.wait()

    def mount(self, name: str) -> Path:
        return self.directory / name / "mount"

    def status(self, name: str) -> dict[str, object]:
        try:
            return dict(json.loads((self.mount(name) / ".keepfs/status.json").read_text()))
        except OSError:
            return {}

    def is_ready(self, name: str) -> bool:
        return bool(self.status(name).get("session"))

    def new_node(self, name: str) -> Node:
        """Makes a node on a follower, if there is one, because most hosts are not the leader."""
        host = min(self.daemons, key=lambda it: self.status(it).get("role") == "leader")
        return Node(self.mount(host) / "backup/node" / name)

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds_of_process(daemon.pid) for daemon in self.daemons.values())


class Restic:
    name = "restic"

    def __init__(self, home: Path) -> None:
        self.environment = {
            "RESTIC_REPOSITORY": str(home / "restic"),
            "RESTIC_CACHE_DIR": str(home / "restic-cache"),
            "RESTIC_PASSWORD": "bench",
        }
        run("restic", "init", "--repository-version", "2", env=self.environment)

    def back_up(self, source: Path) -> None:
        run("restic", "backup", "--quiet", source, env=self.environment)


class Borg:
    name = "borg"

    def __init__(self, home: Path) -> None:
        self.environment = {
            "BORG_REPO": str(home / "borg"),
            "BORG_BASE_DIR": str(home / "borg-cache"),
            "BORG_PASSPHRASE": "bench",
        }
        run("borg", "init", "--encryption", "repokey", env=self.environment)

    def back_up(self, source: Path) -> None:
        archive = f"::{time.time_ns()}"
        run("borg", "create", "--compression", "zstd,1", archive, source, env=self.environment)


def new_peers(home: Path) -> list[Restic | Borg]:
    home.mkdir()
    return [Restic(home), Borg(home)]


class Bench:
    def __init__(self, cluster: Cluster, directory: Path, rounds: int, scale: float) -> None:
        self.cluster, self.directory, self.scale = cluster, directory, scale
        self.rounds = rounds
        self.random = random.Random(0)

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def turns(self) -> range:
        """Returns the rounds, with one more to warm up."""
        return range(self.rounds + 1)

    def write_files(self, root: Path, names: list[str], size: int = SMALL_FILE_BYTES) -> Path:
        """Gives the files new contents, which compress to about half. Returns `root`."""
        for name in names:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(self.random.randbytes(size // 2).hex())
        return root

    def nested_names(self, count: int) -> list[str]:
        return [f"{n // FILES_PER_DIRECTORY}/{n}" for n in range(self.scaled(count))]

    def changed(self) -> Iterator[Line]:
        names = self.nested_names(20_000)
        local = self.write_files(self.directory / "changed", names)
        node, peers = self.cluster.new_node("changed"), new_peers(self.directory / "changed-peers")
        rsync(local, node.backup)
        node.commit()
        for peer in peers:
            peer.back_up(local)

        idle: list[float] = []
        snapshot: list[float] = []
        with_writes: list[float] = []
        others: dict[str, list[float]] = {peer.name: [] for peer in peers}
        for _ in self.turns():
            some = self.random.sample(names, max(1, len(names) // 100))
            self.write_files(local, some)
            with measuring(self.cluster.cpu_seconds, with_writes):
                run("cp", "--parents", *some, node.backup, cwd=local)
                with measuring(self.cluster.cpu_seconds, snapshot):
                    node.commit()
                    time.sleep(SETTLE_SECONDS)
            for peer in peers:
                with measuring(cpu_seconds_of_commands, others[peer.name]):
                    peer.back_up(local)
            with measuring(self.cluster.cpu_seconds, idle):
                time.sleep(SETTLE_SECONDS)
        run("diff", "-r", local, node.path / "snapshots/latest/files")

        what = f"CPU time of a snapshot after 1% of {len(names):,} files have changed"
        for name, times in others.items():
            yield compare(what, median(snapshot), name, median(times), 0.5)
        for name, times in others.items():
            yield compare("With their writes", median(with_writes), name, median(times), None)
        yield Line("Of that, an idle second", f"{median(idle):.3f} s")

    def added(self) -> Iterator[Line]:
        counts = [self.scaled(10_000), self.scaled(1_000)]
        nodes = [self.cluster.new_node(name) for name in ["many", "few"]]
        for node, count in zip(nodes, counts):
            # All in one directory, like the archive of a database's log.
            names = [f"{number:024}" for number in range(count)]
            rsync(self.write_files(self.directory / node.path.name, names), node.backup)
            node.commit()

        times: list[list[float]] = [[] for _ in nodes]
        for turn in self.turns():
            for node, own in zip(nodes, times):
                name = f"new-{turn}"
                self.write_files(self.directory, [name])
                os.sync()
                time.sleep(SETTLE_SECONDS)
                with measuring(time.monotonic, own):
                    node.add(self.directory / name)

        what = f"One file added to {counts[0]:,}"
        yield compare(what, median(times[0]), f"to {counts[1]:,}", median(times[1]), 3)

    def busy(self) -> Iterator[Line]:
        files, size = 64, self.scaled(16 << 20)
        local = self.write_files(self.directory / "busy", list(map(str, range(files))), size)
        node = self.cluster.new_node("busy")
        rsync(local, node.backup)

        # The number of good snapshots at the end of each write's interval.
        counts = [0]
        start = time.monotonic()
        while counts[-1] <= self.rounds and time.monotonic() < start + WAIT_SECONDS:
            run("sh", "-c", "date >> log", cwd=node.backup)
            time.sleep(max(0, start + len(counts) * WRITE_INTERVAL_SECONDS - time.monotonic()))
            counts.append(node.good_snapshots())

        result = f"{counts[-1]} snapshots in {len(counts) - 1} writes"
        if counts[-1]:
            result += f", the first within {counts.count(0) * WRITE_INTERVAL_SECONDS} s"
        what = f"{files * size / 2**20:,.0f} MiB with a write every {WRITE_INTERVAL_SECONDS} s"
        yield Line(what, result, target="snapshots are stored", is_met=counts[-1] > self.rounds)

        # No snapshot of this row may run into the next one.
        node.commit()

    def rsync(self) -> Iterator[Line]:
        names = self.nested_names(3_000)
        source = self.write_files(self.directory / "source", names)

        own: list[float] = []
        others: dict[str, list[float]] = {}
        for turn in self.turns():
            node, home = self.cluster.new_node(f"rsync-{turn}"), self.directory / f"rsync-{turn}"
            peers = new_peers(home)
            os.sync()
            with measuring(time.monotonic, own):
                rsync(source, node.backup)
                node.commit()
            time.sleep(SETTLE_SECONDS)

            for peer in peers:
                copy = home / f"{peer.name}-copy"
                os.sync()
                with measuring(time.monotonic, others.setdefault(peer.name, [])):
                    rsync(source, copy)
                    peer.back_up(copy)
        run("diff", "-r", source, node.path / "snapshots/latest/files")

        what = f"`rsync` of {len(names):,} small files, until they are stored"
        for name, times in others.items():
            target = 1 if name == Borg.name else None
            yield compare(what, median(own), f"`rsync` and {name}", median(times), target)


ROWS = {"changed": Bench.changed, "added": Bench.added, "busy": Bench.busy, "rsync": Bench.rsync}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("keepfs", type=Path, help="the path of the program")
    add("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="default: all")
    add("--rounds", type=int, default=5, help="default: 5")
    add("--replicas", type=int, choices=[1, 3, 5], default=3, help="default: 3")
    add("--scale", type=float, default=1, help="a factor for all sizes, such as 0.01 for a trial")

    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    program = arguments.keepfs.resolve()
    for needed in [str(program), "rsync", "restic", "borg"]:
        if not shutil.which(needed):
            sys.exit(f"cannot find the program {needed}")
    if run("stat", "--file-system", "--format=%T", tempfile.gettempdir()).strip() == b"tmpfs":
        sys.exit(f"{tempfile.gettempdir()} is in memory: set TMPDIR to a directory on a disk")

    is_missed = False
    with (
        scratch.directory() as directory,
        contextlib.closing(Cluster(program, Path(directory))) as cluster,
    ):
        cluster.start(arguments.replicas)
        bench = Bench(cluster, Path(directory), arguments.rounds, arguments.scale)

        print("| Measured | keepfs | Against | Ratio | Target | Met |")
        print("|---|---:|---:|---:|---|---|", flush=True)
        for row in dict.fromkeys(arguments.rows):
            for line in ROWS[row](bench):
                print(line, flush=True)
                is_missed |= line.is_met is False
    sys.exit(1 if is_missed else 0)


if __name__ == "__main__":
    main()
