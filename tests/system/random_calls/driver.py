"""Plays random calls of several processes and two users, and checks what must always hold:

1. The daemons live, and are idle afterward. Their threads, handles, drafts and holds return to
   where they began.
2. Every call returns unless it waits for a lock that is held, and every killed process dies.
3. No user reads bytes that were never in a file that the user may read.
4. At the end, both hosts read the same.

A failure prints its seed and its calls, in the form that `--replay` takes. To run it against any
binary, as root:

    CALLS='--first 1 --seconds 3600' bash tests/system/restarts/host.sh \\
        KEEPFS replica ../random_calls/scenario

`--first SEED` replays one seed, and `--replay FILE` plays printed calls, which you can shorten.
Concurrent calls may need several rounds (`--count`). A binary without the feature `testing` needs
`--released`.
"""

import argparse
import itertools
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from inspector import is_spilled
from plan import DRIVER, USERS, WEIGHTS, Call, Generator, Place, Plan
from stage import Cluster, Stage, Violation

PARENTS = {Place.ZK: "zk/", Place.NODE: "backup/node/"}
# These take some seconds to go, so they are counted only after the last plan.
LINGERING = ("keepfs_tree_orphans", "threads `mount-blocking`")
# Hosts connect to each other on demand, and keep a few connections. Each has a thread.
CONNECTIONS_KEPT = Counter({f"threads `from-peer` of {host}": 4 for host in Cluster.HOSTS})
# The share of a core that an idle daemon may use.
IDLE_LOAD_MAX = 0.2
# It makes the daemons start the threads that they keep.
WARM_UP = """
    0 fork 1 ann h bash
    1 open 3 {name} WRONLY|CREAT|TRUNC 666
    1 write 3 A 8
    1 flock 3 EX
"""


class Driver:
    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.stage: Stage | None = None
        self.plans_played = 0
        # How often each verb has succeeded, and how often calls have waited or were denied.
        self.coverage: Counter[str] = Counter()

        self.baseline = self.open_resources()
        for place in Place:
            self.play(Plan.parse(place.value + WARM_UP.format(name=place.names[0])))
        self.threads = without_lingering(self.count_threads()) + CONNECTIONS_KEPT

    def play(self, plan: Plan) -> None:
        with self.playing(plan):
            pass

    @contextmanager
    def playing(self, plan: Plan) -> Iterator[str]:
        """Plays a plan, and yields its directory before that is removed."""
        self.plans_played += 1
        directory = f"{PARENTS.get(plan.place, '')}calls{self.plans_played}"
        self.stage = Stage(self.cluster, plan.place, directory)
        self.cluster.ask("make", directory, plan.place)

        self.perform(plan)
        self.count_coverage()

        self.eventually(lambda: self.difference_of_hosts(directory, plan.place))
        self.read_as_each_user(plan.place)
        yield directory

        self.cluster.ask("remove", directory, plan.place)
        self.eventually(lambda: excess(without_lingering(self.open_resources()), self.baseline))

    def perform(self, plan: Plan) -> None:
        for call in plan.calls:
            self.stage.run(call)
        self.stage.end_all()

    def read_as_each_user(self, place: Place) -> None:
        """Has each user try every name, so that a wrong final mode is found too."""
        first = max(int(it.call.arguments[0]) for it in self.stage.history.of_verb("fork")) + 1
        for number, user in enumerate(USERS, first):
            self.stage.run(Call(DRIVER, "fork", (str(number), user, "h", "cat")))
            for slot, name in zip("345", place.names):
                self.stage.run(Call(number, "open", (slot, name, "RDONLY", "000")))
                self.stage.run(Call(number, "read", (slot, "on")))
        self.stage.end_all()

    def count_coverage(self) -> None:
        for event in self.stage.history.events:
            self.coverage[event.call.verb] += event.has_succeeded
            self.coverage["waited"] += event.has_waited
            self.coverage["denied"] += event.reply is not None and event.reply.error == "EACCES"

    def difference_of_hosts(self, directory: str, place: Place) -> str | None:
        here, there = (self.cluster.ask("look", host, directory, place) for host in Cluster.HOSTS)
        if place is Place.NODE:
            for name in place.names[1:]:
                if is_spilled(here[name], there[name]) or is_spilled(there[name], here[name]):
                    del here[name], there[name]

        return None if here == there else f"the hosts differ:\n#   h: {here}\n#   o: {there}"

    def open_resources(self) -> Counter[str]:
        return Counter({
            f"{name} of {host}": count
            for question in ("open_counts", "gauges")
            for host in Cluster.HOSTS
            for name, count in self.cluster.ask(question, host).items()
        })

    def count_threads(self) -> Counter[str]:
        threads: Counter[str] = Counter()
        for host, pid in self.cluster.daemons.items():
            for task in Path(f"/proc/{pid}/task").iterdir():
                try:
                    threads[f"threads `{(task / 'comm').read_text().strip()}` of {host}"] += 1
                except (FileNotFoundError, ProcessLookupError):
                    pass
        return threads

    def busy_daemon(self) -> str | None:
        """Measures the daemons' load for a second."""
        before = {host: cpu_seconds(pid) for host, pid in self.cluster.daemons.items()}
        time.sleep(1)

        for host, pid in self.cluster.daemons.items():
            if (load := cpu_seconds(pid) - before[host]) > IDLE_LOAD_MAX:
                return f"the daemon of {host} still uses {load:.0%} of a core"
        return None

    def check_idle(self) -> None:
        self.eventually(self.busy_daemon)
        self.eventually(lambda: excess(self.open_resources(), self.baseline))
        self.eventually(lambda: excess(self.count_threads(), self.threads))

    def eventually(self, complain: Callable[[], str | None]) -> None:
        """Waits until there is no complaint. The kernel releases a file after `close` returns."""
        for pause in self.cluster.pauses():
            complaint = complain()
            if complaint is None:
                return
            time.sleep(pause)
        raise Violation(complaint)


def without_lingering(counts: Counter[str]) -> Counter[str]:
    return Counter({name: counts[name] for name in counts if not name.startswith(LINGERING)})


def excess(now: Counter[str], before: Counter[str]) -> str | None:
    grown = [f"{name}: {before[name]} before, {now[name]} now" for name in now - before]
    return "; ".join(grown) or None


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Plays random calls, in the directory of host.sh.")
    add = parser.add_argument
    add("--first", type=int, default=1, help="the first seed")
    add("--count", type=int, default=1, help="how many seeds to play")
    add("--also", type=int, nargs="+", default=[], help="further seeds, which are played before")
    add("--seconds", type=float, help="how long to play, in place of --count")
    add("--replay", type=Path, help="the absolute path of a plan to play in place of each seed's")
    add("--patience", type=float, default=30, help="the seconds after which a call counts as hung")
    add("--released", action="store_true", help="accept a binary that does not count its handles")
    add("--check-coverage", action="store_true", help="fail unless each kind of call has succeeded")
    return parser.parse_args()


def seeds(options: argparse.Namespace) -> Iterator[int]:
    if options.seconds is None:
        return iter(range(options.first, options.first + options.count))

    end = time.monotonic() + options.seconds
    return itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(options.first))


def main() -> None:
    options = parse_arguments()
    cluster = Cluster(options.patience)
    if not options.released and not cluster.ask("open_counts", "h"):
        sys.exit("this binary lacks the feature `testing`: pass --released")
    driver = Driver(cluster)

    for seed in itertools.chain(options.also, seeds(options)):
        plan = Plan.parse(options.replay.read_text()) if options.replay else Generator(seed).plan()
        try:
            driver.play(plan)
        except Violation as violation:
            lines = [f"# Seed {seed} fails: {violation}", plan.place.value]
            sys.exit("\n".join(lines + [str(it) for it in driver.stage.history.events]))

    try:
        driver.check_idle()
    except Violation as violation:
        sys.exit(f"# After the seeds {options.first} to {seed}: {violation}")

    print(f"The seeds {options.first} to {seed} pass: {dict(driver.coverage)}")
    expected = WEIGHTS.keys() - {"cat"} | {"waited", "denied"}
    if options.check_coverage and (missing := expected - set(+driver.coverage)):
        sys.exit(f"the seeds do not cover {sorted(missing)}")


if __name__ == "__main__":
    main()
