#!/usr/bin/env python3
"""Prints a backup script for a seed, node and night: nightly_script.py SEED NODE NIGHT.

The script writes into the current directory, and needs $DATE. Its files depend only on that and on
what earlier nights have left there. It calls `rest` for a pause, and fails in about every third
night but the first.
"""

import random
import sys

seed, node, night = sys.argv[1:]
rng = random.Random(f"{seed} {node} {night}")
files = []


def new_name():
    directory = rng.choice(["", "", "$DATE/", f"daily/{night}/"])
    name = rng.choice(["db", "db-$DATE", f"db{rng.randrange(9)}", f"n{rng.randrange(1 << 30):x}z"])
    return f"{directory}{name}.{len(files)}"


def dump():
    files.append(new_name())
    start = rng.randrange(10**6, 9 * 10**6)
    return f"mkdir -p $(dirname {files[-1]}); seq {start} {start + 9000} >{files[-1]}"


def rename():
    old = rng.choice(files)
    files[files.index(old)] = f"{old}.done"
    return f"mv {old} {old}.done"


STEPS = [
    dump,
    rename,
    lambda: "rest",
    lambda: f"echo step {rng.randrange(99)} >>log",
    lambda: f"seq {rng.randrange(99)} >>{rng.choice(files)}",
    lambda: f"sha256sum {' '.join(files)} >SUMS",
    lambda: f"cp {rng.choice(files)} scratch; wc scratch >>log; rm scratch",
    lambda: "mkdir -p weekly/$DATE",
    lambda: f"ln -f {rng.choice(files)} linked",
    lambda: f"ln -sfn {rng.choice(files)} latest",
    lambda: f"chmod {rng.choice([600, 640, 755])} {rng.choice(files)}",
    # These work on the files of earlier nights too.
    lambda: f"[ ! -e copy ] || mv copy copy.1; cp {rng.choice(files)} copy",
    lambda: f"echo $DATE | dd of=pages bs=1k seek={rng.randrange(9)} conv=notrunc status=none",
    lambda: f"truncate -s {rng.randrange(9999)} pages",
    lambda: "find . -type f -name 'db-*' ! -name \"db-$DATE*\" -delete",
]
FAULTS = ["exit 3", "false", "kill -9 $$", "rm -rf ./*; exit 0", "cat missing >half"]

steps = [dump()] + [rng.choice(STEPS)() for _ in range(rng.randrange(4, 12))]
steps.insert(rng.randrange(1, len(steps)), "rest")
if night != "1" and rng.random() < 1 / 3:
    steps.insert(rng.randrange(len(steps) + 1), rng.choice(FAULTS) + " # fault")

print("set -e", *steps, sep="\n")
