#!/usr/bin/env python3
"""Runs each new or changed test many times, beside a busy process for each core.

    tests/run --changed [COMMIT] [--times N] [--list]

A test has changed if its text has, or that of a function or constant of its file that it uses, or
a script that it names. COMMIT defaults to the upstream branch, or else to the commit with which
this checkout began.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections import namedtuple
from pathlib import Path

# A function or constant as rustfmt lays it out: on one line, or up to a line with its indentation.
ITEM = re.compile(
    r"^(?P<attributes>(?: *#\[.*\n)*)(?P<indent> *)(?:pub\S* )?"
    r"(?:fn (?P<function>\w+)(?:.*[;}]$|[\s\S]*?^(?P=indent)\}$)"
    r"|(?:const|static) (?P<constant>[A-Z_0-9]+):[\s\S]*?;$(?=\n(?:\n|(?P=indent)\S|\Z)))",
    re.MULTILINE,
)

Item = namedtuple("Item", "name text is_test")
# `module` is one component of the test's path. `#[path]` can change the others.
Test = namedtuple("Test", "module name")


def output(*command, check=True):
    errors = None if check else subprocess.DEVNULL
    return subprocess.run(command, check=check, stdout=subprocess.PIPE, stderr=errors, text=True).stdout


def default_base():
    upstream = output("git", "merge-base", "HEAD", "@{upstream}", check=False).split()
    return (upstream or output("git", "reflog", "--format=%H").split() or ["HEAD"])[-1]


def changed_files(base):
    """Maps each new or changed file to its name in `base`."""
    lines = output("git", "diff", "--name-status", "-M", "--diff-filter=d", base, "--", "src", "tests")
    rows = [line.split("\t")[1:] for line in lines.splitlines()]
    new = output("git", "ls-files", "--others", "--exclude-standard", "src", "tests")
    return {Path(row[-1]): row[0] for row in rows + [[name] for name in new.splitlines()]}


def items(path, source):
    """Returns the items of a Rust file that belong to tests."""
    if "tests" not in str(path):
        source = source.partition("#[cfg(test)]")[2]
    return {
        Item(it["function"] or it["constant"], " ".join(it[0].split()), "#[test]" in it["attributes"])
        for it in ITEM.finditer(source)
    }


def tests_using(path, is_changed):
    """Returns the tests of a Rust file that are, or use, an item for which `is_changed` holds."""
    rest = items(path, path.read_text())
    found = set()
    added = set(filter(is_changed, rest))
    while added:
        found |= added
        names = {it.name for it in added}
        added = {it for it in rest - found if names & set(re.findall(r"\w+", it.text))}

    module = {"mod": path.parent.name, "main": "", "lib": ""}.get(path.stem, path.stem)
    return {Test(module, it.name) for it in found if it.is_test}


def tests_of(path, old_name, base):
    if path.suffix == ".rs":
        old = items(path, output("git", "show", f"{base}:{old_name}", check=False))
        return tests_using(path, lambda item: item not in old)
    if path.is_relative_to("tests/scripts"):
        return {Test("", path.stem)}

    mention = re.compile(rf'"{re.escape(path.stem)}"|\b{re.escape(path.name)}\b')
    users = (tests_using(it, lambda item: mention.search(item.text)) for it in path.parent.glob("*.rs"))
    # A macro can make a test of each script in a directory.
    return set().union(*users) or {Test(path.parent.name, path.stem)}


def programs():
    """Builds the test programs. Maps the path of each to the names of its tests."""
    build = ["cargo", "test", "--locked", "--profile=ci", "--no-run"]
    built = output(*build, "--message-format=json-render-diagnostics")
    messages = map(json.loads, built.splitlines())
    paths = [it["executable"] for it in messages if it.get("executable") and it["profile"]["test"]]
    return {path: re.findall(r"^(.*): test$", output(path, "--list"), re.MULTILINE) for path in paths}


def matches(test, name):
    *modules, last = re.split("::|/", name)
    return last == test.name and test.module in ["", *modules]


def run(program, names, times):
    """Returns whether every run has passed."""
    if Path(program).name.startswith("clusters-"):
        with tempfile.NamedTemporaryFile("w") as listed:
            print(*names * times, sep="\n", file=listed, flush=True)
            return subprocess.run([program], env=os.environ | {"TEST_LIST": listed.name}).returncode == 0

    return all(subprocess.run([program, "--exact", name]).returncode == 0 for name in names * times)


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("commit", nargs="?")
    parser.add_argument("--times", type=int, default=20)
    parser.add_argument("--list", action="store_true")
    arguments = parser.parse_args()
    if arguments.times < 1:
        sys.exit("--times must be at least 1")

    os.chdir(Path(__file__).resolve().parents[1])
    base = arguments.commit or default_base()
    files = changed_files(base)
    known = programs()

    selected = set()
    for path, old_name in files.items():
        tests = tests_of(path, old_name, base)
        found = {name for names in known.values() for name in names for it in tests if matches(it, name)}
        if not found and path.parts[0] == "tests":
            print(f"{path} selects no test; only `tests/run --all` covers it", file=sys.stderr)
        selected |= found

    print(*sorted(selected), f"{len(selected)} tests have changed since {base}", sep="\n", flush=True)
    if arguments.list:
        return

    # The load ends with this process, however that ends.
    spin = f"while kill -0 {os.getpid()} 2>/dev/null; do :; done"
    for _ in os.sched_getaffinity(0):
        subprocess.Popen(["sh", "-c", spin], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    chosen = {program: sorted(selected & set(names)) for program, names in known.items()}
    results = [run(program, names, arguments.times) for program, names in chosen.items() if names]
    sys.exit(not all(results))


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
