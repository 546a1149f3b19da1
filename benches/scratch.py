"""The temporary directory of a benchmark."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator


@contextlib.contextmanager
def directory() -> Iterator[str]:
    """Makes a temporary directory, and removes it after its daemons have stopped."""
    with tempfile.TemporaryDirectory() as path:
        try:
            yield path
        finally:
            # A daemon that runs as root leaves its mount point immutable.
            empty = ["find", path, "-xdev", "-type", "d", "-empty"]
            subprocess.run([*empty, "-exec", "chattr", "-i", "{}", "+"], capture_output=True)
