#!/usr/bin/env python3
"""Measures one keepfs binary, and writes the tables and the chart of docs/performance.md.

Run it as root on an idle machine. It needs Debian's libzookeeper-java, default-jdk-headless,
etcd-server, restic and borgbackup. For other versions, put the programs first in PATH, and set
KEEPFS_TEST_ZOOKEEPER to a class path that ends with zookeeper.jar.

The output of each stage is kept as a text file.
"""

import argparse
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True

import page

ROOT = Path(__file__).resolve().parents[2]
STAGES = ["peers", "link", "frozen", "history", "memory", "backup"]
CLASS_PATH = os.environ.get("KEEPFS_TEST_ZOOKEEPER", "/usr/share/java/zookeeper.jar")
LINK = "--round-trip-us 1000 --only replace-1,replace-16,lock"
WORKLOADS = """replace-1 replace-16 create-16 overwrite-64 lock replace-slow-sync replace-slow-disk
    plain bash write-1 write-16 write-64 write-256 read mix watch write-slow-sync write-slow-disk"""


def parse_options() -> argparse.Namespace:
    def existing(text: str) -> Path:
        return Path(text).resolve() if Path(text).exists() else parser.error(f"no such file: {text}")

    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("keepfs", type=existing, help="the binary to measure")
    add("--release", type=existing, help="a `release` build to measure too, if the first is `dist`")
    add("--programs", type=existing, help="a directory of built benchmarks, to use without cargo")
    add("--output", type=Path, default=ROOT / "target/report", help="where stages keep their output")
    add("--page", type=existing, default=ROOT / "docs/performance.md", help="the page to update")
    add("--stages", nargs="*", choices=STAGES, default=STAGES, help="reuse the others' kept output")
    return parser.parse_args()


def stage_commands(options: argparse.Namespace) -> dict[str, list]:
    def bench(name: str, arguments: str = "") -> list:
        cargo = ["cargo", "bench", "--quiet", "--profile", "release", "--bench", name, "--"]
        return ([options.programs / name] if options.programs else cargo) + arguments.split()

    keepfs = ["--keepfs", options.keepfs]
    release = ["--keepfs", options.release] if options.release else []
    only = ["--only", ",".join(WORKLOADS.split())]
    return {
        "peers": bench("peers", "9 3 --turn-ms 500 --warm-up-limit 150") + only + keepfs + release,
        "link": bench("peers", f"9 0 --turn-ms 500 --warm-up-limit 150 {LINK}") + keepfs + release,
        "frozen": bench("failover", "0 11 0"),
        "history": [ROOT / "benches/history.py", options.keepfs],
        "memory": bench("peers", "0 --protocol") + keepfs,
        "backup": bench("backup"),
    }


def describe_machine(keepfs: Path) -> str:
    def output(*command) -> str:
        return subprocess.check_output(command, text=True).strip()

    def version(*command) -> str:
        return re.search(r"\d+\.\d+\.\d+", output(*command))[0]

    cpu = Path("/proc/cpuinfo").read_text()
    model = re.search(r"model name\s*: (.*)", cpu)
    kind = "virtual cores" if " hypervisor" in cpu else "cores"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    filesystem = output("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    linux = re.match(r"\d+\.\d+", platform.release())[0]
    java = " ".join(output("java", "--version").split()[:2])
    zookeeper = version("java", "-cp", CLASS_PATH, "org.apache.zookeeper.version.VersionInfoMain")
    etcd = version("etcd", "--version")
    restic = version("restic", "version")
    borg = version("borg", "--version")

    return (
        f"Hardware: {len(os.sched_getaffinity(0))} {kind} "
        f"({model[1] if model else platform.machine()}), {memory:.0f} GiB of memory and one "
        f"{filesystem} disk. Software: Linux {linux}, {output(keepfs, '--version')}, "
        f"ZooKeeper {zookeeper} on {java}, etcd {etcd}, restic {restic} and borg {borg}."
    )


def run_stage(stage: str, options: argparse.Namespace) -> bool:
    """Runs a stage, keeps and prints its output, and returns whether it succeeded."""
    command = stage_commands(options)[stage]
    environment = os.environ | {"KEEPFS_TEST_PROGRAM": str(options.keepfs)}
    kept = options.output / f"{stage}.txt"
    start = time.monotonic()

    with kept.open("w") as file:
        code = subprocess.run(command, env=environment, cwd=ROOT, stdout=file).returncode

    seconds = time.monotonic() - start
    print(f"{kept.read_text()}\n=== {stage}: exit code {code} after {seconds:.0f} s", flush=True)
    return code == 0


def main() -> None:
    options = parse_options()
    machine = describe_machine(options.keepfs)
    options.output.mkdir(parents=True, exist_ok=True)

    failed = [stage for stage in options.stages if not run_stage(stage, options)]
    kept = {stage: options.output / f"{stage}.txt" for stage in STAGES}
    missing = [stage for stage in STAGES if stage in failed or not kept[stage].exists()]
    if missing:
        sys.exit(f"the page is unchanged: run again with --stages {' '.join(missing)}")

    page.update(options.page, machine, {stage: path.read_text() for stage, path in kept.items()})
    print(f"updated {options.page} and its chart")


if __name__ == "__main__":
    main()
