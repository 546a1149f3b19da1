"""The processes that make the calls.

Only they touch a mount, so the driver can report any hang. Each has a connection to the driver,
on which it gets one request at a time.
"""

import ctypes
import errno
import fcntl
import functools
import operator
import os
import pickle
import signal
import socket
import struct
import traceback
from dataclasses import dataclass
from typing import NoReturn

from plan import USERS

# In the abstract namespace of the test's own network.
ADDRESS = "\0random-calls"
MESSAGE_MAX = 1 << 17
READ_BYTES = 1 << 17

LIBC = ctypes.CDLL(None, use_errno=True)
PR_SET_NAME = 15
AT_EMPTY_PATH = 0x1000
AT_STATX_DONT_SYNC = 0x4000
STATX_BASIC_STATS = 0x7FF


@dataclass(frozen=True)
class Inode:
    number: int
    owner: int
    mode: int

    @staticmethod
    def cached(descriptor: int) -> "Inode":
        """Returns what the kernel knows. `fstat` would ask the daemon, and change its state."""
        buffer = ctypes.create_string_buffer(256)
        flags = AT_EMPTY_PATH | AT_STATX_DONT_SYNC
        if LIBC.statx(descriptor, b"", flags, STATX_BASIC_STATS, buffer) != 0:
            raise OSError(ctypes.get_errno(), "statx")

        owner, _group, mode, number = struct.unpack_from("=IIH2xQ", buffer, 20)
        return Inode(number, owner, mode & 0o777)

    def __str__(self) -> str:
        return f"inode {self.number}, user {self.owner}, mode {self.mode:03o}"


@dataclass(frozen=True)
class Reply:
    value: object = None
    # The name of an errno.
    error: str | None = None


def error_name(error: OSError) -> str:
    return errno.errorcode[error.errno]


def flags_of(module: object, prefix: str, names: str) -> int:
    return functools.reduce(operator.or_, (getattr(module, prefix + it) for it in names.split("|")))


class Actor:
    """Each public method is a request. A *slot* names a descriptor, as a number does in a shell."""

    def __init__(self, directory: str):
        # The plan's directory, relative to a mount.
        self.directory = directory
        self.host = "h"
        self.slots: dict[str, int] = {}
        self.pipe_ends: tuple[int, ...] = ()
        self.connection: socket.socket | None = None

    def _serve(self) -> NoReturn:
        try:
            self.connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            self.connection.connect(ADDRESS)
            while request := self.connection.recv(MESSAGE_MAX):
                verb, arguments = pickle.loads(request)
                try:
                    reply = Reply(value=getattr(self, verb)(*arguments))
                except OSError as error:
                    reply = Reply(error=error_name(error))
                self.connection.send(pickle.dumps(reply))
        except ConnectionError:
            pass
        except BaseException:
            traceback.print_exc()
        os._exit(1)

    def _path(self, name: str) -> str:
        return f"{self.host}/{self.directory}/{name}"

    def _descriptor(self, slot: str) -> int:
        if slot not in self.slots:
            raise OSError(errno.EBADF, "the slot is empty")
        return self.slots[slot]

    def fork(self, _number: str, user: str, host: str, program: str) -> None:
        """Starts a child, which connects to the driver. The saved uid lets it change its user."""
        if os.fork() != 0:
            return

        if self.connection:
            self.connection.close()
        uid = USERS.get(user, 0)
        os.setresuid(0, 0, 0)
        os.setgroups([])
        os.setresgid(uid, uid, uid)
        os.setresuid(uid, uid, 0)

        LIBC.prctl(PR_SET_NAME, program.encode())
        self.host = host
        self._serve()

    def exit(self, code: str) -> NoReturn:
        os._exit(int(code))

    def pipe(self) -> None:
        """Makes the pipe of a pipeline. As in a shell, its commands keep their exit status."""
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self.pipe_ends = os.pipe()

    def connect(self, *standard: str) -> None:
        """Closes the pipe, except as the standard input (`0`) or output (`1`)."""
        for number in map(int, standard):
            os.dup2(self.pipe_ends[number], number)
        for end in self.pipe_ends:
            os.close(end)

    def open(self, slot: str, name: str, flags: str, mode: str) -> Inode:
        """Opens a file. If the slot is in use, replaces its descriptor as `exec 3>file` does."""
        descriptor = os.open(self._path(name), flags_of(os, "O_", flags), int(mode, 8))
        inode = Inode.cached(descriptor)

        if self.slots.setdefault(slot, descriptor) != descriptor:
            os.dup2(descriptor, self.slots[slot])
            LIBC.close(descriptor)
        return inode

    def dup(self, slot: str, copy: str) -> None:
        if copy in self.slots:
            os.dup2(self._descriptor(slot), self.slots[copy])
        else:
            self.slots[copy] = os.dup(self._descriptor(slot))

    def close(self, slot: str) -> None:
        descriptor = self._descriptor(slot)
        del self.slots[slot]
        os.close(descriptor)

    def write(self, slot: str, letter: str, size: str) -> int:
        return os.write(self._descriptor(slot), letter.encode() * int(size))

    def read(self, slot: str, position: str) -> bytes:
        """Reads from the `start` or further `on`, and returns each byte value that it got."""
        descriptor = self._descriptor(slot)
        if position == "start":
            return distinct(os.pread(descriptor, READ_BYTES, 0))
        return distinct(os.read(descriptor, READ_BYTES))

    def truncate(self, name: str, length: str) -> None:
        os.truncate(self._path(name), int(length))

    def ftruncate(self, slot: str, length: str) -> None:
        os.ftruncate(self._descriptor(slot), int(length))

    def flock(self, slot: str, operation: str) -> None:
        fcntl.flock(self._descriptor(slot), flags_of(fcntl, "LOCK_", operation))

    def fchmod(self, slot: str, mode: str) -> None:
        os.fchmod(self._descriptor(slot), int(mode, 8))

    def fsync(self, slot: str) -> None:
        os.fsync(self._descriptor(slot))

    def fstat(self, slot: str) -> int:
        return os.fstat(self._descriptor(slot)).st_size

    def rename(self, name: str, new_name: str) -> None:
        os.rename(self._path(name), self._path(new_name))

    def unlink(self, name: str) -> None:
        os.unlink(self._path(name))


def distinct(data: bytes) -> bytes:
    """Returns each value in `data` once."""
    values = b""
    while data:
        values += data[:1]
        data = data.translate(None, data[:1])
    return values
