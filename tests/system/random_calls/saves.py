"""Makes plans in which two scripts each save a file of their own, as common commands do.

Unlike those of plan.py, such a plan leaves each file with one version that counts as new.
"""

import random
from collections.abc import Iterator

from plan import LETTERS, Call, Place, Plan

# The file that each shell saves.
NAMES = {10: "a", 20: "b"}
OLD_SIZE = 20
CREATE = "WRONLY|CREAT|TRUNC 644"


def name_of(call: Call) -> str | None:
    """Returns the file that a call helps to save. The commands of shell 10 are 11, 12 and so on."""
    return NAMES.get(call.process // 10 * 10)


class Saves:
    def __init__(self, seed: int):
        self.dice = random.Random(seed)
        self.place = self.dice.choice([Place.ATOMIC, Place.ATOMIC, Place.PLAIN, Place.ZK])
        self.letters = iter(LETTERS)
        names = NAMES.values()
        self.old = {it: next(self.letters) * OLD_SIZE for it in names if self.dice.random() < 0.9}
        self.commands = dict(zip(names, self.dice.sample([
            self.redirect, self.redirect, self.redirect, self.empty, self.pipeline, self.install,
            self.rename, self.append,
        ], len(names))))
        self.plan = self.make_plan()

    def remains(self, name: str) -> list[str | None]:
        """Returns what a save that has not finished may leave. `None` is a missing file."""
        old, command = self.old.get(name), self.commands[name]
        versions = [old] + [None] * (command == self.install)
        if command == self.rename or self.place.has_drafts and command != self.append:
            return versions

        # The others write in place. A new file is empty at first, but a truncated one is not (F2).
        text = old if old and command == self.append else ""
        versions += [""] * (None in versions)
        for call in self.plan.calls:
            if call.verb == "write" and name_of(call) == name:
                text += call.arguments[1] * int(call.arguments[2])
                versions.append(text)
        return versions

    def make_plan(self) -> Plan:
        """Returns the calls that make the old files, and then those of the scripts, interleaved."""
        lines = ["0 fork 1 ann o bash"]
        for name, old in self.old.items():
            lines += [f"1 open 3 {name} {CREATE}", f"1 write 3 {old[0]} {OLD_SIZE}", "1 close 3"]
        lines.append("1 exit 0")

        scripts = [
            [f"0 fork {n} ann h bash", *self.commands[name](n, name), f"{n} exit 0"]
            for n, name in NAMES.items()
        ]
        while scripts := [it for it in scripts if it]:
            lines.append(self.dice.choice(scripts).pop(0))
        return Plan(self.place, [Call.parse(it) for it in lines])

    def writes(self, process: int) -> Iterator[str]:
        for _ in range(self.dice.choice([1, 2, 3])):
            yield f"{process} write 3 {next(self.letters)} {self.dice.choice([8, 8, 5000])}"

    def redirect(self, shell: int, name: str) -> Iterator[str]:
        """`echo new > f`, or `{ command; } > f`."""
        yield f"{shell} open 3 {name} {CREATE}"
        if self.dice.random() < 0.5:
            yield from self.writes(shell)
        else:
            yield f"{shell} fork {shell + 1} ann h cat"
            yield from self.writes(shell + 1)
            yield f"{shell + 1} exit 0"
        yield f"{shell} close 3"

    def empty(self, shell: int, name: str) -> Iterator[str]:
        """`command > f`, where the command prints nothing."""
        yield f"{shell} open 3 {name} {CREATE}"
        yield f"{shell} fork {shell + 1} ann h cat"
        yield f"{shell + 1} exit 0"
        yield f"{shell} close 3"

    def pipeline(self, shell: int, name: str) -> Iterator[str]:
        """`generate | cat > f`, where `generate` is often killed."""
        producer, writer = shell + 1, shell + 2
        yield f"{shell} pipe"
        yield f"{shell} fork {producer} ann h generate"
        yield f"{shell} fork {writer} ann h cat"
        yield from (f"{producer} connect 1", f"{writer} connect 0", f"{shell} connect")
        yield f"{writer} open 3 {name} {CREATE}"
        yield from self.writes(writer)
        yield f"{producer} {self.dice.choice(['kill KILL', 'kill KILL', 'exit 0'])}"
        yield f"{writer} exit 0"

    def install(self, shell: int, name: str) -> Iterator[str]:
        tool = shell + 1
        yield f"{shell} fork {tool} ann h install"
        if name in self.old:
            yield f"{tool} unlink {name}"
        yield f"{tool} open 3 {name} WRONLY|CREAT|EXCL 600"
        yield from self.writes(tool)
        yield from (f"{tool} fchmod 3 644", f"{tool} close 3", f"{tool} exit 0")

    def rename(self, shell: int, name: str) -> Iterator[str]:
        """`echo new > temporary && mv temporary f`."""
        temporary = self.place.names[-1]
        yield f"{shell} open 3 {temporary} WRONLY|CREAT|EXCL 644"
        yield from self.writes(shell)
        yield from (f"{shell} close 3", f"{shell} rename {temporary} {name}")

    def append(self, shell: int, name: str) -> Iterator[str]:
        yield f"{shell} open 3 {name} WRONLY|CREAT|APPEND 644"
        yield from self.writes(shell)
        yield f"{shell} close 3"
