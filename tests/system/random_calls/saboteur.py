"""The actor that ends a daemon at a chosen step of its request thread.

A *step* is the entry to a system call on the FUSE device, or the return from it. So a fault can
come before a request is read, before it is handled, and before or after its reply.
"""

import ctypes
import os
import select
import signal
import time
from pathlib import Path

from actor import LIBC, Actor

PTRACE_DETACH = 17
PTRACE_SYSCALL = 24
PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207
PTRACE_O_TRACESYSGOOD = 1
WAIT_ALL = 0x40000000
SYSCALL_STOP = signal.SIGTRAP | 0x80


class Saboteur(Actor):
    def hold(self, daemon: int) -> None:
        """Stops the daemon's request thread."""
        self.daemon = daemon
        tasks = Path(f"/proc/{daemon}/task").iterdir()
        [self.thread] = [int(it.name) for it in tasks if name_of(it).startswith("fuser")]

        self.trace(PTRACE_SEIZE, PTRACE_O_TRACESYSGOOD)
        self.trace(PTRACE_INTERRUPT)
        self.signal_to_pass = 0
        self.wait_for_stop()

    def strike(self, name: str, steps: str, milliseconds: str) -> None:
        """Lets the thread take some steps, and sends a signal. Returns when the daemon is gone.

        In the `milliseconds` before the signal, other threads can answer what has been read.
        """
        remaining = int(steps)
        while remaining:
            self.trace(PTRACE_SYSCALL, self.signal_to_pass)
            remaining -= self.wait_for_stop() and self.is_at_device()
        time.sleep(int(milliseconds) / 1000)

        pidfd = os.pidfd_open(self.daemon)
        signal.pidfd_send_signal(pidfd, signal.Signals["SIG" + name])
        if name == "KILL":
            os.waitpid(self.thread, WAIT_ALL)
        else:
            self.trace(PTRACE_DETACH, self.signal_to_pass)
        select.select([pidfd], [], [])
        os.close(pidfd)

    def wait_for_stop(self) -> bool:
        """Returns whether the thread has stopped at a system call."""
        _, status = os.waitpid(self.thread, WAIT_ALL)
        cause = os.WSTOPSIG(status)
        self.signal_to_pass = 0 if cause in (SYSCALL_STOP, signal.SIGTRAP) else cause
        return cause == SYSCALL_STOP

    def is_at_device(self) -> bool:
        first_argument = int(Path(f"/proc/{self.thread}/syscall").read_text().split()[1], 16)
        try:
            return os.readlink(f"/proc/{self.daemon}/fd/{first_argument}") == "/dev/fuse"
        except FileNotFoundError:
            return False

    def trace(self, request: int, data: int = 0) -> None:
        if LIBC.ptrace(request, self.thread, None, ctypes.c_long(data)) != 0:
            raise OSError(ctypes.get_errno(), "ptrace")


def name_of(task: Path) -> str:
    try:
        return (task / "comm").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""
