"""Plays a user's service manager, which mounts `u` with the token in its argument."""

import ctypes
import os
import subprocess
import sys
import time

PR_SET_CHILD_SUBREAPER = 36
MOUNT = f"keepfs mount --persistent-mount --name u --state state {sys.argv[1]} {os.getcwd()}/u"


def start(delay: int = 0) -> subprocess.Popen:
    return subprocess.Popen(f"sleep {delay}; exec {MOUNT}", shell=True, stdout=subprocess.DEVNULL)


def stop(daemon: subprocess.Popen) -> None:
    deadline = time.monotonic() + 60
    while not os.path.exists("u/.keepfs/status"):
        assert time.monotonic() < deadline, "it does not mount"
        time.sleep(0.05)

    assert "newer" not in os.listdir("u") and not os.path.exists("u/newer")
    daemon.terminate()
    daemon.wait()


assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0

# No daemon comes until the manager has its answer. Other callers wait, and can be killed.
stop(start())
assert os.stat("u").st_mode == 0o40777
maker = subprocess.Popen(["mkdir", "u/made"])
for _ in range(2):
    assert subprocess.run(["timeout", "1", "cat", "u/conf"]).returncode == 124
daemon = start()
assert maker.wait() == 0

# The answer leads the manager to no cached name or listing.
for finds in (lambda: os.path.exists("u/newer"), lambda: "newer" in os.listdir("u")):
    stop(daemon)
    open("../o/newer", "w").close()
    daemon = start(delay=1)
    assert finds()
    os.remove("../o/newer")
