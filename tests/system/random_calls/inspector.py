"""The actor that prepares directories and looks at the hosts, as root."""

import errno
import json
import os
import subprocess
import zlib
from dataclasses import dataclass, replace
from pathlib import Path

from actor import Actor, distinct, error_name
from plan import Place

# These return to their values when nothing is open. Every release has them.
GAUGES = {
    "keepfs_locks", "keepfs_lock_waiters", "keepfs_tree_orphans", "keepfs_backup_streams_active",
}


@dataclass(frozen=True)
class File:
    """What a host shows under a name."""

    mode: str
    owner: int
    size: int
    # A summary of the bytes, or the error of the read.
    contents: str


class Inspector(Actor):
    def make(self, directory: str, place: Place) -> None:
        path = f"h/{directory}"
        os.mkdir(path)
        os.chmod(path, 0o777)

        if place is Place.ATOMIC:
            os.setxattr(path, "user.keepfs.atomic", b"1")
        elif place is Place.LOCK:
            os.setxattr(path, "user.keepfs.role", b"lock")

    def remove(self, directory: str, place: Place) -> None:
        """Removes a directory. A node stays for its snapshots, and loses only its other files."""
        path = Path("h", directory)
        for name in set(place.names) - {"backup"}:
            (path / name).unlink(missing_ok=True)

        if place is not Place.NODE:
            path.rmdir()

    def look(self, host: str, directory: str, place: Place) -> dict[str, object]:
        """Returns the listing, and the file or the error under each name."""
        path = Path(host, directory)
        found: dict[str, object] = {".": sorted(os.listdir(path))}

        for name in place.names:
            try:
                status = (path / name).stat()
            except OSError as error:
                found[name] = error_name(error)
            else:
                mode = f"{status.st_mode:o}"
                found[name] = File(mode, status.st_uid, status.st_size, summarize(path / name))
        return found

    def status(self, host: str) -> str:
        return subprocess.run(["keepfs", "status", host], capture_output=True, text=True).stdout

    def locks(self, host: str) -> list[dict]:
        return json.loads(Path(host, ".keepfs/locks.json").read_bytes())

    def pid(self, host: str) -> int:
        return json.loads(Path(host, ".keepfs/status.json").read_bytes())["pid"]

    def gauges(self, host: str) -> dict[str, int]:
        samples = map(str.split, Path(host, ".keepfs/metrics").read_text().splitlines())
        return {words[0]: int(words[1]) for words in samples if words and words[0] in GAUGES}

    def open_counts(self, host: str) -> dict[str, int]:
        """Returns the numbers of handles, drafts and holds, which only builds for tests tell."""
        try:
            return json.loads(os.getxattr(host, "user.keepfs.test.open"))
        except OSError as error:
            if error.errno != errno.ENODATA:
                raise
            return {}


def is_spilled(owned: object, other: object) -> bool:
    """Returns whether a node's file has outgrown the tree, so that only one host has its data."""
    return isinstance(owned, File) and other == replace(owned, size=0, contents="EBUSY") != owned


def summarize(path: Path) -> str:
    try:
        return summary(path.read_bytes())
    except OSError as error:
        return error_name(error)


def summary(data: bytes) -> str:
    return f"{len(data)} bytes of {distinct(data)}, CRC {zlib.crc32(data):x}"
