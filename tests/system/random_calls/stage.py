"""Runs the calls of a plan in real processes, and checks that each returns."""

import itertools
import os
import pickle
import select
import signal
import socket
import struct
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from actor import ADDRESS, MESSAGE_MAX, Actor, Reply
from history import Description, Event, History, may_begin_draft
from inspector import Inspector
from plan import DRIVER, USERS, Call, Place

# The verbs whose first argument is a slot that must be in use.
USES_SLOT = {"write", "read", "ftruncate", "flock", "fchmod", "fsync", "fstat", "dup", "close"}


class Violation(Exception):
    """An invariant does not hold."""


class Link:
    """The driver's end of the connection to an actor."""

    def __init__(self, listener: socket.socket):
        self.connection, _ = listener.accept()
        credentials = self.connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        self.pid = struct.unpack("iII", credentials)[0]
        self.pidfd = os.pidfd_open(self.pid)

    def send(self, verb: str, arguments: tuple) -> None:
        self.connection.send(pickle.dumps((verb, arguments)))

    def receive(self) -> Reply:
        message = self.connection.recv(MESSAGE_MAX)
        if not message:
            raise Violation(f"the process with pid {self.pid} has died by itself")
        return pickle.loads(message)

    def close(self) -> None:
        self.connection.close()
        os.close(self.pidfd)


class Cluster:
    """The two hosts, and the means to start actors on them and to wait for those."""

    HOSTS = ("h", "o")

    def __init__(self, patience: float):
        # The seconds after which a call counts as hung.
        self.patience = patience
        self.daemons: dict[str, int] = {}
        self.daemon_of_pidfd: dict[int, str] = {}

        os.umask(0)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        self.listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.listener.bind(ADDRESS)
        self.listener.listen()

        Inspector("").fork("", "root", "h", "inspector")
        self.inspector = self.accept()
        for host in self.HOSTS:
            self.daemons[host] = self.ask("pid", host)
            self.daemon_of_pidfd[os.pidfd_open(self.daemons[host])] = host

    def accept(self) -> Link:
        if not self.is_ready(self.listener, self.patience):
            raise Violation("a new process does not start")
        return Link(self.listener)

    def ask(self, verb: str, *arguments):
        """Returns the result of a method of the inspector."""
        self.inspector.send(verb, arguments)
        if not self.is_ready(self.inspector.connection, self.patience):
            raise Violation(f"the inspector's {verb}{arguments} does not return")

        reply = self.inspector.receive()
        if reply.error:
            raise Violation(f"the inspector's {verb}{arguments} fails with {reply.error}")
        return reply.value

    def is_ready(self, source: socket.socket | int, seconds: float) -> bool:
        """Waits until `source` is readable. Fails as soon as a daemon has died."""
        ready, _, _ = select.select([source, *self.daemon_of_pidfd], [], [], seconds)
        for pidfd, host in self.daemon_of_pidfd.items():
            if pidfd in ready:
                raise Violation(f"the daemon of {host} has died")
        return bool(ready)

    def pauses(self) -> Iterator[float]:
        """Yields growing pauses for a poll, until the patience is used up."""
        end = time.monotonic() + self.patience
        pause = 0.002
        while time.monotonic() < end:
            yield pause
            pause = min(pause * 2, 0.25)


@dataclass
class Process:
    link: Link
    user: int
    host: str
    slots: dict[str, Description] = field(default_factory=dict)
    pending: Event | None = None

    @property
    def is_ending(self) -> bool:
        return self.pending is not None and self.pending.call.verb in ("exit", "kill")


class Stage:
    """The processes of one plan."""

    def __init__(self, cluster: Cluster, place: Place, directory: str):
        self.cluster = cluster
        self.directory = directory
        self.history = History(place)
        self.processes: dict[int, Process] = {}
        self.clock = itertools.count()

    def run(self, call: Call) -> None:
        """Starts a call, unless its process is gone or waits for a lock."""
        if call.process == DRIVER:
            self.record(call, user=0).reply = Reply()
            Actor(self.directory).fork(*call.arguments)
            return self.adopt(call, slots={})

        process = self.processes.get(call.process)
        if process is None:
            return
        interrupts = call.verb == "kill" and not process.is_ending
        if not interrupts and not self.settle(process) or call.process not in self.processes:
            return

        self.start(process, call)
        if call.verb == "fork":
            self.adopt(call, dict(process.slots))
        if not call.is_concurrent:
            self.settle(process)

    def end_all(self) -> None:
        """Lets each process exit. One is killed only if all that are left wait for locks."""
        while self.processes:
            newest_first = sorted(self.processes, reverse=True)
            free = next((it for it in newest_first if self.settle(self.processes[it])), None)
            if free is None:
                self.run(Call(newest_first[0], "kill", ("KILL",)))
            else:
                self.run(Call(free, "exit", ("0",)))

    def adopt(self, fork: Call, slots: dict[str, Description]) -> None:
        number, user, host, _program = fork.arguments
        self.processes[int(number)] = Process(self.cluster.accept(), USERS[user], host, slots)

    def record(self, call: Call, user: int) -> Event:
        event = Event(call, user, next(self.clock))
        self.history.events.append(event)
        return event

    def start(self, process: Process, call: Call) -> None:
        event = self.record(call, process.user)
        if call.verb in USES_SLOT:
            event.description = process.slots.get(call.arguments[0])
        if call.verb == "flock" and event.description:
            event.description.may_be_locked = True

        process.pending = event
        self.note_drafts()
        if call.verb == "kill":
            signal.pidfd_send_signal(process.link.pidfd, signal.Signals["SIG" + call.arguments[0]])
        else:
            process.link.send(call.verb, call.arguments)

    def note_drafts(self) -> None:
        """Marks each running `fchmod` beside which another description may have a draft."""
        running = [it.pending for it in self.processes.values() if it.pending]
        is_opening = any(may_begin_draft(it.call) for it in running)
        drafts = [it for it in self.descriptions() if may_begin_draft(it.opening.call)]

        for event in running:
            if event.call.verb == "fchmod" and (own := event.description):
                others = [it for it in drafts if it is not own]
                is_open = any(it.inode.number == own.inode.number for it in others)
                event.is_beside_draft |= is_opening or is_open

    def descriptions(self) -> list[Description]:
        return [it for process in self.processes.values() for it in process.slots.values()]

    def settle(self, process: Process) -> bool:
        """Waits for the end of a process's call. Returns `False` if it waits for a held lock."""
        event = process.pending
        if event is None:
            return True

        source = process.link.pidfd if process.is_ending else process.link.connection
        for pause in self.cluster.pauses():
            if self.cluster.is_ready(source, pause):
                self.finish(process)
                return True
            if self.waits_for_held_lock(process):
                event.has_waited = True
                return False

        if process.is_ending:
            raise Violation(f"the process does not die after `{event.call}`")
        raise Violation(f"`{event.call}` does not return, and waits for no lock that is held")

    def waits_for_held_lock(self, process: Process) -> bool:
        """Returns whether the cluster has queued the process behind a holder that can exist.

        A ticket can outlast its process. Any other lock needs an open description.
        """
        event = process.pending
        if self.history.place is Place.LOCK:
            may_wait = event.call.verb in ("open", "flock")
        else:
            may_wait = event.call.verb == "flock" and self.has_rival(event.description)
        if not may_wait:
            return False

        # The request of a child is listed under the script that has opened the file, or that has
        # made the ticket which the child opens. Those who wait on one description share a ticket.
        pids = [process.link.pid, event.description and event.description.opener_pid]
        if self.history.place is Place.LOCK and event.description:
            pids += [it.link.pid for it in self.callers_on(event.description)]
        ticket = (f"/{self.directory}", event.call.verb == "open" and event.call.arguments[1])
        locks = self.cluster.ask("locks", process.host)
        own = [it for it in locks if it["pid"] in pids or (it["path"], it["ticket"]) == ticket]
        awaited = {it["path"] for it in own if not it["holds"]}
        return any(it["holds"] and it["path"] in awaited for it in locks)

    def callers_on(self, description: Description) -> list[Process]:
        busy = [it for it in self.processes.values() if it.pending]
        return [it for it in busy if it.pending.description is description]

    def has_rival(self, own: Description | None) -> bool:
        rivals = [it for it in self.descriptions() if it.may_be_locked and it is not own]
        return own is not None and any(it.inode.number == own.inode.number for it in rivals)

    def finish(self, process: Process) -> None:
        """Takes the result of a call that has ended."""
        event = process.pending
        event.reply = Reply() if process.is_ending else process.link.receive()
        event.end = next(self.clock)
        process.pending = None

        arguments = event.call.arguments
        match event.call.verb:
            case "exit" | "kill":
                self.processes.pop(event.call.process).link.close()
            case "close":
                process.slots.pop(arguments[0], None)
            case "open" if event.has_succeeded:
                opened = Description(event, process.link.pid, event.reply.value)
                process.slots[arguments[0]] = opened
                self.history.sightings.setdefault(opened.inode.number, []).append(opened)
            case "dup" if event.has_succeeded:
                process.slots[arguments[1]] = event.description
            case "read" if event.has_succeeded:
                if complaint := self.history.private_bytes(event):
                    raise Violation(complaint)
