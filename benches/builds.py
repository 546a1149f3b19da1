#!/usr/bin/env python3
"""Compares builds of keepfs at the write and the backup of the README's tour. Run it as root.

    benches/builds.py target/dist/keepfs target/debug/keepfs

Each build runs a playground, and they take turns. The first round warms up. Times are medians, and
ratios are to the first build.
"""

import contextlib
import statistics
import subprocess
import sys
import time

import scratch

ROUNDS = 3
WORKLOADS = {
    "1,000 times echo x > f": "for _ in {1..1000}; do echo x > a/f; done",
    "the tour's backup": "mkdir a/backup/node/n$$; tar -C /usr/share -c doc > a/backup/node/n$$/backup",
}


@contextlib.contextmanager
def playground(program):
    with scratch.directory() as directory:
        command = [program, "playground", directory]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                if "ready\n" not in process.stdout:
                    sys.exit(f"the playground of {program} did not start")
                yield directory
            finally:
                process.terminate()


def seconds(script, directory):
    start = time.monotonic()
    subprocess.run(["bash", "-ec", script], cwd=directory, check=True)
    return time.monotonic() - start


def main(programs):
    with contextlib.ExitStack() as stack:
        directories = [stack.enter_context(playground(program)) for program in programs]

        for name, script in WORKLOADS.items():
            rounds = [[seconds(script, it) for it in directories] for _ in range(1 + ROUNDS)]
            medians = [statistics.median(times) for times in zip(*rounds[1:])]
            for program, median in zip(programs, medians):
                print(f"{name}: {median:.2f} s, ratio {median / medians[0]:.2f}, {program}")


if __name__ == "__main__":
    main(sys.argv[1:]) if sys.argv[2:] else sys.exit(__doc__)
