"""The record of a plan's calls, and the judgment of what its users have read.

A byte is private if its file was surely closed to the reader from before the write, and from before
the reader's `open`, until after the read. Whatever is in doubt counts as permitted:

* A descriptor has the rights of its opener, in any process and after any `fchmod`.
* An owner may read, because it may change the mode.
* A call takes effect at any moment until it returns, and perhaps also if it fails.
* An `fchmod` beside a draft can be part of that draft, and so take effect late or never.
* `backup` and a znode keep their permissions when they are replaced. So a user who may read a file
  may publish it that way.
"""

import math
from dataclasses import dataclass, field

from actor import Inode, Reply
from plan import Call, Place

OTHERS_READ = 0o004


@dataclass(eq=False)
class Event:
    """A call that was started. Times count the starts and ends of calls."""

    call: Call
    user: int
    start: int
    # The description in the call's slot.
    description: "Description | None" = None
    # Whether a draft may have existed during the call, other than that of `description`.
    is_beside_draft: bool = False
    end: float = math.inf
    reply: Reply | None = None
    has_waited: bool = False

    @property
    def has_succeeded(self) -> bool:
        return self.reply is not None and self.reply.error is None

    @property
    def may_have_acted(self) -> bool:
        return self.reply is None or self.reply.error not in ("EBADF", "EPERM", "EACCES", "ENOENT")

    def __str__(self) -> str:
        notes = ["waits"] * self.has_waited
        if self.reply is None:
            notes.append("no reply")
        elif self.reply != Reply():
            notes.append(self.reply.error or str(self.reply.value))
        return f"{self.call!s:48} # {', '.join(notes)}" if notes else str(self.call)


@dataclass(eq=False)
class Description:
    """An open file description, which `dup` and `fork` share."""

    opening: Event
    opener_pid: int
    inode: Inode
    may_be_locked: bool = False


def may_begin_draft(call: Call) -> bool:
    return call.verb == "open" and not {"CREAT", "TRUNC"}.isdisjoint(call.arguments[2].split("|"))


@dataclass
class History:
    place: Place
    events: list[Event] = field(default_factory=list)
    # The descriptions of each inode, by its number and in order.
    sightings: dict[int, list[Description]] = field(default_factory=dict)

    def private_bytes(self, read: Event) -> str | None:
        """Returns what is wrong with the bytes that a read has just returned, if anything."""
        reader = read.description
        writes = {it.call.arguments[1]: it for it in self.of_verb("write") if it.description}

        for letter in read.reply.value.replace(b"\0", b"").decode("latin-1"):
            write = writes.get(letter)
            if write is None:
                return f"`{read.call}` returns {letter!r}, which was never written here"
            if not self.may_read(reader, write):
                return (
                    f"`{read.call}` gives user {reader.opening.user} the bytes of `{write.call}`, "
                    "which were never in a file that this user may read"
                )
        return None

    def may_read(self, reader: Description, write: Event) -> bool:
        is_same_file = reader.inode.number == write.description.inode.number
        since = min(reader.opening.start, write.start) if is_same_file else write.start
        if not self.was_closed(write, reader.opening.user, since):
            return True

        if self.place is Place.NODE:
            return not is_same_file and self.was_renamed_by_reader(write)
        if self.place is Place.ZK:
            return self.was_renamed_by_reader(write) or self.may_replace_znode(write.description)
        return False

    def was_renamed_by_reader(self, write: Event) -> bool:
        """Returns whether a user who may read the file of a write may have renamed it."""
        renames = [it for it in self.of_verb("rename") if it.may_have_acted]
        return not all(
            self.was_closed(write, it.user, min(it.start, write.start)) for it in renames
        )

    def may_replace_znode(self, description: Description) -> bool:
        """Returns whether the file was created after an `unlink` of its name, as by `install`."""
        creation = self.sightings[description.inode.number][0].opening
        return any(
            it.call.process == creation.call.process
            and it.call.arguments[0] == creation.call.arguments[1]
            and it.start < creation.start
            for it in self.of_verb("unlink")
        )

    def was_closed(self, write: Event, user: int, since: int) -> bool:
        """Returns whether the file of a write has surely been closed to the user since a time."""
        number = write.description.inode.number
        sightings = self.sightings[number]
        if any(it.inode.owner == user for it in sightings):
            return False

        changes = [
            it for it in self.of_verb("fchmod")
            if it.description and it.description.inode.number == number and it.may_have_acted
        ]
        grants = [it for it in changes if int(it.call.arguments[1], 8) & OTHERS_READ]
        if not grants and not sightings[0].inode.mode & OTHERS_READ:
            return True

        return any(
            denial not in grants
            and denial.has_succeeded
            and denial.end < since
            and self.governs(denial, write)
            and all(grant.end < denial.start for grant in grants)
            for denial in changes
        )

    def governs(self, fchmod: Event, write: Event) -> bool:
        """Returns whether a change of mode surely applies to the version that a write is in."""
        if not self.place.has_drafts:
            return True
        if fchmod.is_beside_draft:
            return False

        opening = fchmod.description.opening
        is_by_opener = fchmod.call.process == opening.call.process
        return not may_begin_draft(opening.call) or (
            is_by_opener and fchmod.description is write.description
        )

    def of_verb(self, verb: str) -> list[Event]:
        return [it for it in self.events if it.call.verb == verb]
