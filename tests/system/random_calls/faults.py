"""Plays random calls while the daemon of `h` is restarted, or crashes, at random requests.

The invariants of driver.py must hold, except for those that concern only an idle daemon, and:

* With restarts, each call returns what it does without them, and the files end the same (K1).
  This is not checked in a lock directory.
* After a crash, a saved file is new, or its writer got an error, or the status names it (K5).
  An error of `close` does not count, because a shell ignores it.
* A crash leaves no other version than the old, the new, or one that a write in place has made.

Odd seeds play saves.py, and even ones plan.py. To run it against any binary, as root:

    CALLS='crash --first 1 --count 100' bash tests/system/restarts/host.sh \\
        KEEPFS observer ../random_calls/faults

A fault is a line of the plan, such as `0 fault KILL 7 10`, with the arguments of `Saboteur.strike`.
It comes during the calls that follow. A seed fixes its step, but not what other threads have done.
"""

import argparse
import os
import random
import sys
from dataclasses import replace

from actor import Reply
from driver import Driver
from history import Event
from inspector import summary
from plan import DRIVER, Call, Generator, Place, Plan
from saboteur import Saboteur
from saves import NAMES, Saves, name_of
from stage import Cluster, Violation

# The seconds after which a call counts as hung.
PATIENCE = 30
RESTARTS_PER_PLAN = 3
# Some results depend on timing, as the kernel releases a file after `close` has returned. So a
# difference counts if it shows in this many rounds in a row.
ROUNDS = 3
MISSING = "missing"


class FaultyCluster(Cluster):
    def __init__(self):
        self.is_armed = False
        super().__init__(PATIENCE)
        Saboteur("").fork("", "root", "h", "saboteur")
        self.saboteur = self.accept()

    def arm(self, fault: Call) -> None:
        self.await_fault()
        [pidfd] = [it for it, host in self.daemon_of_pidfd.items() if host == "h"]
        del self.daemon_of_pidfd[pidfd]
        os.close(pidfd)

        self.saboteur.send("hold", (self.daemons["h"],))
        self.hear_saboteur()
        self.saboteur.send("strike", fault.arguments)
        self.is_armed = True

    def await_fault(self) -> None:
        """Makes requests until the pending fault has come, and waits for the next daemon."""
        if not self.is_armed:
            return

        for pause in self.pauses():
            if self.is_ready(self.saboteur.connection, pause):
                break
            self.ask("pid", "h")
        self.hear_saboteur()
        self.is_armed = False

        self.daemons["h"] = self.ask("pid", "h")
        self.daemon_of_pidfd[os.pidfd_open(self.daemons["h"])] = "h"

    def hear_saboteur(self) -> None:
        if not self.is_ready(self.saboteur.connection, self.patience):
            raise Violation("the daemon of h does not stop")
        if error := self.saboteur.receive().error:
            raise Violation(f"the saboteur fails with {error}")

    def ask(self, verb: str, *arguments):
        """Asks once more if the pending fault may have failed the question."""
        try:
            return super().ask(verb, *arguments)
        except Violation as violation:
            if not self.is_armed or " fails with " not in str(violation):
                raise
            return super().ask(verb, *arguments)


class FaultyDriver(Driver):
    # The source of the current plan, if that is one of saves.py.
    saves: Saves | None = None

    def check(self, kind: str, seed: int) -> None:
        self.saves = Saves(seed) if seed % 2 else None
        plan = self.saves.plan if self.saves else Generator(seed // 2).plan()
        dice = random.Random(f"faults {seed}")

        if kind == "crash":
            self.check_crash(plan, dice)
        elif plan.place is not Place.NODE:  # A restart fails an open backup stream (K4).
            self.check_restarts(plan, dice)

    def check_restarts(self, plan: Plan, dice: random.Random) -> None:
        # Concurrent calls have no fixed result.
        plan = Plan(plan.place, [replace(it, is_concurrent=False) for it in plan.calls])
        faulty = with_faults(plan, dice, "TERM", RESTARTS_PER_PLAN)
        if plan.place is Place.LOCK:
            # A ticket outlasts its process for a moment, and a restart changes who still sees it.
            return self.play(faulty)

        for _ in range(ROUNDS):
            expected, got = self.results(plan), self.results(faulty)
            if got == expected:
                return
            self.coverage["repeated"] += 1

        without, within = next(it for it in zip(expected, got) if it[0] != it[1])
        raise Violation(f"restarts change a result\n#   without: {without}\n#   with:    {within}")

    def results(self, plan: Plan) -> list[str]:
        with self.playing(plan) as directory:
            files = self.cluster.ask("look", "o", directory, plan.place)
        calls = [result_of(it) for it in self.stage.history.events if it.call.verb != "fault"]
        return calls + [f"{name}: {file}" for name, file in files.items()]

    def check_crash(self, plan: Plan, dice: random.Random) -> None:
        faulty = with_faults(plan, dice, "KILL", 1)
        # A RELEASE that the daemon has read dies with it, and the successor keeps that handle if
        # it had a lock. The lock itself must go.
        self.baseline["handles of h"] += 1
        if not self.saves:
            return self.play(faulty)

        with self.playing(plan) as directory:
            new = self.contents(directory)
        with self.playing(faulty) as directory:
            for name, got in self.contents(directory).items():
                if got != new[name]:
                    self.check_unsaved(directory, name, got)

    def check_unsaved(self, directory: str, name: str, got: str) -> None:
        self.coverage["unsaved"] += 1
        if got not in map(describe, self.saves.remains(name)):
            raise Violation(f"`{name}` is neither old nor new, but {got}")

        if not self.has_failed(name):
            self.coverage["named"] += 1
            path = f"/{directory}/{name} "
            complaint = f"`{name}` is not saved, no call has failed, and the status lacks it"
            self.eventually(lambda: None if path in self.cluster.ask("status", "h") else complaint)

    def contents(self, directory: str) -> dict[str, str]:
        files = self.cluster.ask("look", "o", directory, self.saves.place)
        names = NAMES.values()
        return {it: MISSING if files[it] == "ENOENT" else files[it].contents for it in names}

    def perform(self, plan: Plan) -> None:
        """Runs the calls and the faults. A saving script ends at an error, as with `set -e`."""
        for call in plan.calls:
            if call.verb == "fault":
                self.stage.record(call, user=0).reply = Reply()
                self.cluster.arm(call)
            elif not (self.saves and self.has_failed(name_of(call))):
                self.stage.run(call)
        self.stage.end_all()
        self.cluster.await_fault()

    def has_failed(self, name: str | None) -> bool:
        events = [it for it in self.stage.history.events if name_of(it.call) == name]
        return any(it.reply.error and it.call.verb != "close" for it in events)


def with_faults(plan: Plan, dice: random.Random, signal: str, count: int) -> Plan:
    """Adds faults after the old files are made. An `open` has many requests, so it gets more."""
    calls = list(plan.calls)
    first = next(index for index, call in enumerate(calls) if call.verb == "exit") + 1
    weights = [{"open": 5, "fork": 0}.get(it.verb, 1) for it in calls[first:]]

    for index in sorted(dice.choices(range(first, len(calls)), weights, k=count), reverse=True):
        steps = dice.randint(0, 20 if calls[index].verb == "open" else 6)
        arguments = (signal, str(steps), dice.choice(["0", "20"]))
        calls.insert(index, Call(DRIVER, "fault", arguments))
    return Plan(plan.place, calls)


def describe(text: str | None) -> str:
    return MISSING if text is None else summary(text.encode())


def result_of(event: Event) -> str:
    """Returns a call with its reply, less the inode of an `open`, which comes from a cache."""
    reply = Reply() if event.call.verb == "open" and event.has_succeeded else event.reply
    return str(replace(event, reply=reply, has_waited=False))


def main() -> None:
    parser = argparse.ArgumentParser(description="Plays random calls with faults.")
    parser.add_argument("kind", choices=["restart", "crash"])
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="how many seeds to play")
    parser.add_argument("--also", type=int, nargs="+", default=[], help="further seeds")
    options = parser.parse_args()

    driver = FaultyDriver(FaultyCluster())
    seeds = range(options.first, options.first + options.count)
    for seed in [*options.also, *seeds]:
        try:
            driver.check(options.kind, seed)
        except Violation as violation:
            history = driver.stage.history
            lines = [f"# Seed {seed} fails: {violation}", history.place.value]
            sys.exit("\n".join(lines + [str(it) for it in history.events]))

    print(f"The seeds {seeds[0]} to {seeds[-1]} pass: {dict(driver.coverage)}")


if __name__ == "__main__":
    main()
