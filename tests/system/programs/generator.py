"""Runs random scripts in `local`, `h/plain` and `h/atomic`, and compares what they print and leave.

    generator.py FIRST_SEED COUNT

The files on keepfs are read through host `o`, as soon as the script has ended.
"""

import contextlib
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

OLD_FILES = "ab"
FILES = "abcd"
# These have found faults with nested redirections of one file, and with jobs that are left behind.
TELLING_SEEDS = {55, 1811, 2579, 2736, 3253, 4138, 5119, 7454, 8003, 8430, 8892, 9491}
Outcome = namedtuple("Outcome", "code output files")


class Generator:
    """Makes scripts without races.

    `unread` are the files that a surrounding redirection has truncated, and may not have written
    yet. In a plain directory, `stat` shows their old size, and `mv` moves their old contents.

    In the background, a job is killed only after something is written. keepfs cannot tell it from
    a command there, and would keep the old version.
    """

    def __init__(self, seed):
        self.dice = random.Random(seed)
        self.shell = self.dice.choice(["bash", "dash"])
        self.is_in_background = False

    def word(self):
        return self.dice.choice("klmn") * self.dice.randint(1, 4)

    def command(self, unread):
        file = self.dice.choice(FILES)
        word = self.word()
        commands = [
            f"echo {word}", f"/bin/echo {word}", f"threads {word}", f"threads {word} >&2", "true",
            "seq 3", "/bin/false", "{ yes | head -n 2; }", f"{{ threads {word} | cat; }}",
            f"sh -c 'sleep 60 & echo {word}'", f"{{ echo {word} | tee {file}; }}",
            f"{{ echo {word} >>{file}; }}", f"rm -f {file}",
        ]
        if readable := [it for it in FILES if it not in unread]:
            source = self.dice.choice(readable)
            commands += [
                f'echo "$(cat {source} | tr -d \'\\0\')"', f"sort {source}", f"wc -c {source}",
                f"cp {source} {file}", f"mv {source} {file}", f"{{ test -s {source}; echo $?; }}",
                f"sed -i s/k/K/ {source}",
            ]
        return self.dice.choice(commands)

    def statement(self, depth, unread):
        if depth == 0:
            return self.command(unread)

        file = self.dice.choice(FILES)
        errors = self.dice.choice(["", " 2>&1"])
        inner = lambda unread=unread: self.block(depth - 1, unread)
        unwritten = unread | {file}
        written = lambda: f"echo {self.word()}; {inner(unread - {file})}"

        forms = [
            lambda: self.command(unread),
            lambda: f"{self.command(unwritten)} >{file}{errors}",
            lambda: f"{{ {inner(unwritten)}; }} >{file}{errors}",
            lambda: f"{{ {inner(unwritten)}; }} 2>{file}",
            lambda: f"{{ {written()}; }} >{file}{errors}",
            lambda: f"{{ {inner()}; }} >>{file}{errors}",
            lambda: f"( exec >{file}{errors}; {written()} )",
            lambda: f"( exec 3>{file}; echo 3 >&3; {inner()}; echo 33 >&3 )",
            lambda: f"{self.shell} -c {shlex.quote(written())} >{file}{errors}",
            lambda: f"seq 20000 | head -n 2 >{file}",
            lambda: f'echo "$(threads {self.word()} >{file}; cat {file})"',
            lambda: f"{{ {self.in_background(inner)}; }} & wait $!",
            lambda: f'( {"echo job; " * self.is_in_background}sleep 60 & trap "kill $!" EXIT; {inner()} )',
            lambda: f"( trap 'echo {self.word()}' EXIT; {inner()} )",
        ]
        if self.shell == "bash":
            forms.append(lambda: f"sort < <(threads {self.word()}) >{file}")
        return self.dice.choice(forms)()

    def in_background(self, generate):
        before, self.is_in_background = self.is_in_background, True
        script = generate()
        self.is_in_background = before
        return script

    def block(self, depth, unread):
        return "; ".join(self.statement(depth, unread) for _ in range(self.dice.randint(1, 2)))


def run(command, here, there):
    here.mkdir()
    for name in OLD_FILES:
        (here / name).write_text(f"old {name}\n")

    with tempfile.TemporaryFile("a+b") as output:
        script = subprocess.Popen(
            command, cwd=here, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
        code = script.wait()
        files = {it.name: it.read_bytes() for it in sorted(there.iterdir())}
        output.seek(0)
        outcome = Outcome(code, output.read(), files)

    with contextlib.suppress(ProcessLookupError):
        os.killpg(script.pid, signal.SIGTERM)
    shutil.rmtree(here, ignore_errors=True)
    return outcome


def differs(seed):
    generator = Generator(seed)
    command = [generator.shell, "-c", generator.block(3, frozenset())]
    local = run(command, Path(f"local/{seed}"), Path(f"local/{seed}"))

    report = ""
    for place in "plain", "atomic":
        outcome = run(command, Path(f"h/{place}/{seed}"), Path(f"o/{place}/{seed}"))
        if outcome != local:
            report += f"\n  {place:6} {outcome}"
    if report:
        print(f"KEEPFS_SEED={seed}: {generator.shell}: {command[2]}\n  local  {local}{report}", flush=True)
    return bool(report)


first, count = map(int, sys.argv[1:])
seeds = sorted(TELLING_SEEDS.union(range(first, first + count)))
with ThreadPoolExecutor(3) as pool:
    failures = sum(pool.map(differs, seeds))
print(f"{failures} of {len(seeds)} scripts differ")
sys.exit(failures != 0)
