"""Makes a plan of calls from a seed. A plan does not depend on what its calls return.

As text, a plan has the name of its place and then one call in each line:

    atomic
    0 fork 1 ann h bash
    1 open 3 a WRONLY|TRUNC 644
    1 write 3 A 8 &

The first word is the process, and 0 is the driver. The second is a method of `actor.Actor`, or
`kill`. A `&` lets the next call start before this one has returned, and `#` begins a comment.
"""

import random
import string
from dataclasses import dataclass, field
from enum import Enum

DRIVER = 0
USERS = {"ann": 1001, "bob": 1002}
# Each write has its own letter, so every byte that is read names its write.
LETTERS = string.ascii_letters
PROCESSES_MAX = 6

# keepfs treats some programs in their own way.
PROGRAMS = ["python3", "bash", "bash", "bash", "cp", "mv", "install", "tar", "rsync"]
MODES = ["600", "600", "600", "644", "666", "666", "622", "400", "000"]
COMMON_FLAGS = [
    "RDONLY", "RDONLY", "WRONLY|CREAT|TRUNC", "WRONLY|CREAT|TRUNC", "WRONLY|CREAT|TRUNC",
    "RDWR|CREAT|TRUNC", "WRONLY|CREAT|APPEND", "RDWR|CREAT", "RDWR|CREAT|EXCL",
]
# The probability of each flag in an uncommon `open`.
FLAGS = {
    "CREAT": 0.5, "TRUNC": 0.4, "EXCL": 0.15, "APPEND": 0.2, "NONBLOCK": 0.2, "SYNC": 0.1,
    "DSYNC": 0.1, "DIRECT": 0.1, "NOFOLLOW": 0.1, "NOATIME": 0.05, "NOCTTY": 0.05, "PATH": 0.03,
    "DIRECTORY": 0.02, "TMPFILE": 0.02,
}
# The largest exceeds the limit on a file in the tree.
SIZES = {1: 4, 8: 20, 5000: 4, 70_000: 1, 1_100_000: 0.3}
WEIGHTS = {
    "open": 8, "write": 5, "fork": 4, "close": 3, "cat": 1, "fchmod": 3, "flock": 3, "read": 2,
    "dup": 3, "exit": 1, "kill": 1, "rename": 1, "unlink": 1, "truncate": 0.5, "ftruncate": 0.5,
    "fsync": 0.5, "fstat": 0.5,
}
# No seed omits these.
ESSENTIAL = ("open", "write")
# What tends to follow an `open`, in this order, with the probabilities that a seed chooses from.
HABITS = {
    "dup": [0, 0.6], "flock": [0, 0, 0.5], "fchmod": [0, 0.4, 0.9], "write": [0, 0.3, 0.9],
    "cat": [0, 0.3, 0.9],
}


class Place(Enum):
    """The kind of directory in which a plan runs."""

    PLAIN = "plain"
    ATOMIC = "atomic"
    LOCK = "lock"
    ZK = "zk"
    NODE = "node"

    @property
    def names(self) -> list[str]:
        """Returns the names that plans use. The last is one that `mkstemp` could choose."""
        return ["backup" if self is Place.NODE else "a", "b", "tmpAb3d9z"]

    @property
    def has_drafts(self) -> bool:
        return self in (Place.ATOMIC, Place.ZK)


# Seeds take these in turn. Atomic directories have the most states.
PLACES = [
    Place.ATOMIC, Place.PLAIN, Place.ZK, Place.LOCK, Place.ATOMIC, Place.NODE, Place.ZK,
    Place.ATOMIC,
]


@dataclass(frozen=True)
class Call:
    process: int
    verb: str
    arguments: tuple[str, ...] = ()
    is_concurrent: bool = False

    @staticmethod
    def parse(line: str) -> "Call":
        process, verb, *arguments = line.removesuffix("&").split()
        return Call(int(process), verb, tuple(arguments), line.endswith("&"))

    def __str__(self) -> str:
        words = [str(self.process), self.verb, *self.arguments]
        return " ".join(words + ["&"] * self.is_concurrent)


@dataclass(frozen=True)
class Plan:
    place: Place
    calls: list[Call]

    @staticmethod
    def parse(text: str) -> "Plan":
        lines = (line.partition("#")[0].strip() for line in text.splitlines())
        place, *calls = filter(None, lines)
        return Plan(Place(place), [Call.parse(call) for call in calls])


@dataclass
class Process:
    """What the generator expects of a process, if all its calls succeed."""

    number: int
    user: str
    host: str
    # The flags of the descriptor in each slot, with the newest last.
    slots: dict[str, str] = field(default_factory=dict)


class Generator:
    """Each seed has its own weights, and omits some calls, so that rare sequences become likely."""

    def __init__(self, seed: int):
        self.dice = random.Random(seed)
        self.place = PLACES[seed % len(PLACES)]
        self.names = self.place.names[: self.dice.choice([1, 1, 1, 2, 3])]
        self.slots = self.dice.choice(["34", "34", "3456"])
        self.hosts = self.dice.choice(["h", "h", "h", "ho"])
        self.concurrency = self.dice.choice([0, 0, 0, 0.3, 0.8])
        self.flags = [flags for flags in COMMON_FLAGS if self.chance(0.6)] or COMMON_FLAGS
        self.weights = {
            verb: weight * self.dice.choice([1, 3] if verb in ESSENTIAL else [0, 0, 1, 3])
            for verb, weight in WEIGHTS.items()
        }
        self.habits = {verb: self.dice.choice(odds) for verb, odds in HABITS.items()}

        self.calls: list[Call] = []
        self.letters = iter(LETTERS)
        self.living: list[Process] = []
        self.forks = 0

    def plan(self) -> Plan:
        self.make_old_files()

        process = self.fork(None)
        for _ in range(self.dice.choice([20, 40])):
            if not self.living or self.chance(0.04) and len(self.living) < PROCESSES_MAX:
                process = self.fork(None)
            elif process not in self.living or self.chance(0.25):
                process = self.dice.choice(self.living)
            process = self.step(process)

        return Plan(self.place, self.calls)

    def make_old_files(self) -> None:
        maker = self.fork(None)
        for name in self.names:
            if self.place is not Place.LOCK and self.chance(0.75):
                mode = self.dice.choice(["666", "666", "644", "600"])
                self.emit(maker, "open", "3", name, "WRONLY|CREAT|TRUNC", mode)
                self.emit(maker, "write", "3", next(self.letters), "8")
                self.emit(maker, "close", "3")
        self.end(maker, "exit", "0")

    def step(self, process: Process) -> Process:
        """Adds one call or command, and returns the process that is likely to go on."""
        verb = self.weighted(self.weights)
        pick = self.dice.choice

        match verb:
            case "open":
                self.open(process)
            case "fork" if len(self.living) < PROCESSES_MAX:
                return self.fork(process)
            case "cat":
                self.cat(process, pick(self.names))
            case "exit":
                self.end(process, verb, pick("001"))
            case "kill":
                self.end(process, verb, pick(["KILL", "TERM"]))
            case "rename":
                self.emit(process, verb, pick(self.names), pick(self.names + ["b"]))
            case "unlink":
                self.emit(process, verb, pick(self.names))
            case "truncate":
                self.emit(process, verb, pick(self.names), self.length())
            case _ if process.slots:
                self.use_descriptor(process, verb)
        return process

    def use_descriptor(self, process: Process, verb: str, is_newest: bool = False) -> None:
        pick = self.dice.choice
        useless = {"write": "RDONLY", "ftruncate": "RDONLY", "read": "WRONLY"}.get(verb)
        slots = [slot for slot, flags in process.slots.items() if useless not in flags.split("|")]
        if not slots:
            return
        slot = slots[-1] if is_newest or self.chance(0.3) else pick(slots)

        match verb:
            case "write" if letter := next(self.letters, None):
                self.emit(process, verb, slot, letter, str(self.weighted(SIZES)))
            case "read":
                self.emit(process, verb, slot, pick(["start", "on"]))
            case "ftruncate":
                self.emit(process, verb, slot, self.length())
            case "fchmod":
                self.emit(process, verb, slot, pick(MODES))
            case "flock":
                self.emit(process, verb, slot, pick(["EX", "EX", "SH", "EX|NB", "SH|NB", "UN"]))
            case "fsync" | "fstat":
                self.emit(process, verb, slot)
            case "dup":
                copy = pick(self.slots.replace(slot, ""))
                process.slots[copy] = process.slots[slot]
                self.emit(process, verb, slot, copy)
            case "close":
                del process.slots[slot]
                self.emit(process, verb, slot)

    def open(self, process: Process) -> None:
        flags = self.dice.choice(self.flags)
        if self.chance(0.25):
            access = self.dice.choice(["RDONLY", "WRONLY", "RDWR"])
            flags = "|".join([access] + [flag for flag, odds in FLAGS.items() if self.chance(odds)])

        slot = self.dice.choice(self.slots)
        process.slots.pop(slot, None)
        process.slots[slot] = flags
        name = self.dice.choice(self.names)
        self.emit(process, "open", slot, name, flags, self.dice.choice(MODES))

        for verb in [verb for verb, odds in self.habits.items() if self.chance(odds)]:
            if verb == "cat":
                self.cat(process, name)
            else:
                self.use_descriptor(process, verb, is_newest=True)

    def fork(self, parent: Process | None, keeps_user: float = 0.75) -> Process:
        self.forks += 1
        user = "ann" if self.chance(0.75) else "bob"
        if parent:
            other = next(it for it in USERS if it != parent.user)
            user = parent.user if self.chance(keeps_user) else other

        host = parent.host if parent else self.dice.choice(self.hosts)
        child = Process(self.forks, user, host, dict(parent.slots) if parent else {})
        self.living.append(child)

        arguments = (str(child.number), user, host, self.dice.choice(PROGRAMS))
        self.calls.append(Call(parent.number if parent else DRIVER, "fork", arguments))
        return child

    def cat(self, parent: Process, name: str) -> None:
        """Adds a command that reads a file, most often as the other user."""
        reader = self.fork(parent, keeps_user=0.25)
        self.emit(reader, "open", "7", name, "RDONLY", "000")
        self.emit(reader, "read", "7", "on")
        self.end(reader, "exit", "0")

    def end(self, process: Process, verb: str, argument: str) -> None:
        self.living.remove(process)
        self.emit(process, verb, argument)

    def emit(self, process: Process, verb: str, *arguments: str) -> None:
        self.calls.append(Call(process.number, verb, arguments, self.chance(self.concurrency)))

    def length(self) -> str:
        return self.dice.choice(["0", "0", "4", "9000"])

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def weighted(self, weights: dict):
        return self.dice.choices(list(weights), list(weights.values()))[0]
