"""Each way to write a file, with each fate, against each way to read it.

Every writer runs on `h` under strace, and is stopped after its first write of the new contents.
The daemon is then restarted. Afterwards, the writer finishes, is killed, or loses its host's session.

With $RENAMED as their PATH, the writers have unknown names. They may then fail, or show half a file.
"""

import itertools
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kazoo.client import KazooClient

WRITERS = {
    "echo": 'echo "$(cat f)" >$F',
    "loop": "for line in 1 2 3; do sed -n ${line}p f; done >$F",
    "dash": "dash -c 'awk 1 f >$F; :'",
    "pipeline": "cat f | sort >$F",
    "cp": "cp -p f $F",
    "mv": "mv $(t=$(mktemp -p .); cp -p f $t; echo $t) $F",
    "install": "install -m 644 f $F",
    "tee": "tee $F <f >/dev/null",
    "sed": "sed -i s/=old/=newer/ $F",
    "rsync": "rsync -aI f $F",
    "tar": "tar -xf f.tar -C ${F%/f}",
    "vim": "vim -N -u NONE -i NONE -es --cmd 'set backupskip=' -c %s/=old/=newer/ -c wq $F",
    "python": "/usr/bin/python3 -Sc 'import sys; open(sys.argv[1], \"w\").writelines(open(\"f\"))' $F",
}
EDITORS = ["sed", "vim"]
# Under any name, these exit with 0 after a failed write or close.
CARELESS = ["dash", "python"]
FATES = ["finished", "killed", "cut"]
RENAMED = os.environ.get("RENAMED")
PLACES = ["own", "zk/own"]
OLD, NEW = (b"".join(b"v%d=%s #%s\n" % (n, v, b"." * 7000) for n in range(3)) for v in (b"old", b"newer"))


def version(data):
    return {OLD: "old", NEW: "new", None: "none"}.get(data) or f"{len(data)} bytes"


def read(path):
    try:
        return version(Path(path).read_bytes())
    except FileNotFoundError:
        return "none"


def wait_for(what, holds):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, what
        time.sleep(0.1)


class Cell:
    def __init__(self, writer, fate, before, place):
        self.writer, self.fate, self.before = writer, fate, before
        self.after = "new" if fate == "finished" else before
        self.path = f"{place}/{writer}.{fate}.{before}/f"
        self.znode = self.path[2:] if place.startswith("zk") else None
        # The versions that each reader has met.
        self.seen = {reader: set() for reader in ["cat", "source", "inotify", "watch", "client"]}
        self.children = set()

    def prepare(self):
        Path("o", self.path).parent.mkdir()
        if self.before == "old" and self.znode:
            zk.create(self.znode, OLD)
        elif self.before == "old":
            Path("o", self.path).write_bytes(OLD)

        if self.znode:
            zk.ChildrenWatch(self.znode[:-2], self.children.update)
        if self.znode and self.before == "old":
            self.acl = zk.get_acls(self.znode)[0]
            zk.DataWatch(self.znode, lambda data, stat: self.seen["client"].add(version(data)))
        elif self.znode:
            fetch = lambda event: self.seen["client"].add(version(zk.get(self.znode)[0]))
            zk.exists(self.znode, fetch)

    def start(self):
        trace, output = os.pipe()
        strace = f"strace -fyqq -e trace=write -e inject=write:signal=STOP -o /dev/fd/{output}"
        self.process = subprocess.Popen(
            [*strace.split(), "bash", "-c", WRITERS[self.writer]],
            env=os.environ | {"F": f"h/{self.path}", "PATH": RENAMED or os.environ["PATH"]},
            stdin=subprocess.DEVNULL,
            stderr=None if self.fate == "finished" else subprocess.DEVNULL,
            pass_fds=[output],
            start_new_session=True,
        )
        os.close(output)
        self.trace = open(trace)

        self.stopped = self.follow(lambda line: self.path[:-1] in line and '"v0=newer' in line)
        assert self.stopped, f"{self.path}: nothing was written"

    def follow(self, is_last):
        """Lets the processes go on after each write, up to the last. Returns who made that."""
        last = None
        for line in self.trace:
            pid = int(line.split()[0])
            if is_last(line):
                last = pid
            elif "stopped by SIGSTOP" in line and pid == last:
                return pid
            elif "stopped by SIGSTOP" in line:
                os.kill(pid, signal.SIGCONT)

    def end(self):
        if self.fate == "killed":
            os.killpg(self.process.pid, signal.SIGKILL)
        else:
            os.kill(self.stopped, signal.SIGCONT)
            self.follow(lambda line: False)

        code = self.process.wait()
        if RENAMED:
            is_known = self.fate == "finished" or self.writer not in CARELESS
            self.after = "new" if code == 0 and is_known else None
            return

        assert code == 0 or self.fate != "finished", f"{self.path}: exit code {code}"
        self.expect(self.after)

    def expect(self, wanted):
        found = [read(f"{host}/{self.path}") for host in "oh"]
        assert found == [wanted] * 2, f"{self.path}: {found}, expected {wanted}"

    def check_success(self):
        if self.after:
            self.expect(self.after)
        if self.after and self.znode:
            assert zk.get(self.znode)[0] == NEW, self.path

    def check(self):
        self.expect(self.after)
        for reader, seen in self.seen.items():
            if self.after == "new" and (self.znode or reader != "client"):
                wait_for(f"{self.path}: {reader} has met only {seen}", lambda: "new" in seen)
            assert seen <= {self.before, self.after}, f"{self.path}: {reader} has met {seen}"

        assert self.children <= {"f"}, f"{self.path}: a client has seen {self.children}"
        if self.znode and self.after == "new":
            acl, stat = zk.get_acls(self.znode)
            assert stat.version == (self.before == "old"), f"{self.path}: {stat}"
            assert self.before == "none" or acl == self.acl, f"{self.path}: {acl}"


def poll():
    script = 'source $0 && echo $v0 $v1 $v2'
    words = {b"old old old\n": "old", b"newer newer newer\n": "new"}
    for cell in itertools.cycle(cells.values()):
        cat = subprocess.run(["cat", f"o/{cell.path}"], capture_output=True)
        cell.seen["cat"].add("none" if cat.returncode else version(cat.stdout))
        bash = subprocess.run(["bash", "-c", script, f"o/{cell.path}"], capture_output=True)
        cell.seen["source"].add("none" if bash.returncode else words.get(bash.stdout, bash.stdout))
        time.sleep(0.02)


def listen(reader, command, is_ready):
    """Reads each file that `command` names at the end of a line."""
    lines = subprocess.Popen(command.split(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
    next(filter(is_ready, lines))

    def run():
        for path in (line.split()[-1] for line in lines):
            if cell := cells.get(path.partition("o/")[2]):
                cell.seen[reader].add(read(path))

    threading.Thread(target=run, daemon=True).start()


def each(action, fates=FATES):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(action, [cell for cell in cells.values() if cell.fate in fates]))


def hand_over(said, awaited):
    Path(said).touch()
    wait_for(awaited, Path(awaited).exists)


Path("f").write_bytes(NEW)
subprocess.run("tar -cf f.tar f".split(), check=True)
zk = KazooClient("127.0.0.1:2181", timeout=40)
zk.start(60)
os.chmod("o/zk/own", 0o777)
rows = itertools.product(WRITERS, FATES, ["old", "none"], PLACES)
cells = [Cell(*row) for row in rows if row[2] == "old" or row[0] not in EDITORS]
cells = {cell.path: cell for cell in cells if not (RENAMED and cell.fate == "killed")}

for cell in cells.values():
    os.umask(0 if cell.znode else 0o022)
    cell.prepare()
os.umask(0o022)
for place in PLACES:
    listen("watch", f"keepfs watch --recursive --initial o/{place}", bool)
    listen("inotify", f"inotifywait -rm -e close_write,moved_to --format %w%f o/{place}", lambda line: "established" in line)
threading.Thread(target=poll, daemon=True).start()

each(Cell.start)
each(lambda cell: RENAMED or cell.expect(cell.before))
hand_over("paused", "restarted")
each(Cell.end, ["finished", "killed"])
hand_over("ended", "healed")
each(Cell.end, ["cut"])
each(Cell.check_success if RENAMED else Cell.check)
assert any(cell.after == "new" for cell in cells.values()), "no writer has succeeded"
print(len(cells), "cells hold")
