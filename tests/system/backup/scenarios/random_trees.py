"""Property tests of restores and undos: `random_trees.py restores|undos SEED`.

It runs in the working directory of a scenario, where the hosts `o` and `h` are mounted.
"""

import os
import random
import shlex
import shutil
import stat
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

SEED = int(sys.argv[2])
BACKUP = "keepfs backup --at o.data"
ENDPOINTS = {stat.S_IFIFO, stat.S_IFSOCK}
KINDS = ["directory", "file", "file", "sparse", "symlink", "link", "link", "pipe", "socket", "device"]
rng = random.Random(SEED)


@dataclass(frozen=True)
class Entry:
    kind: int
    mode: int
    owner: tuple
    mtime: int
    content: object
    xattrs: tuple
    # The first name of the same file.
    first: str


def sh(command):
    result = subprocess.run(["bash", "-eo", "pipefail", "-c", command], capture_output=True)
    assert result.returncode == 0, f"KEEPFS_SEED={SEED}: {command}: {result}"


def names(top):
    walk = os.walk(top)
    return sorted(os.path.relpath(Path(at, it), top) for at, below, files in walk for it in below + files)


def scan(top):
    entries = {}
    firsts = {}
    for name in names(top):
        path = top / name
        found = path.lstat()
        kind = stat.S_IFMT(found.st_mode)
        read = {stat.S_IFREG: lambda: hash(path.read_bytes()), stat.S_IFLNK: path.readlink}
        keys = sorted(it for it in os.listxattr(path, follow_symlinks=False) if "note" in it)

        entries[name] = Entry(
            kind=kind,
            mode=stat.S_IMODE(found.st_mode),
            owner=(found.st_uid, found.st_gid),
            mtime=found.st_mtime_ns,
            content=read[kind]() if kind in read else found.st_rdev,
            xattrs=tuple(os.getxattr(path, it) for it in keys),
            first=firsts.setdefault((found.st_dev, found.st_ino), name),
        )
    return entries


def compare(what, actual, expected, **ignored):
    for name in sorted({*actual, *expected}):
        got, wanted = (it.get(name) and replace(it[name], **ignored) for it in (actual, expected))
        assert got == wanted, f"KEEPFS_SEED={SEED}: {what}: {name!r}:\n{got}, expected\n{wanted}"


def grow(top, kinds):
    """Adds one entry of each kind, at random places."""
    for kind in kinds:
        paths = [top] + [top / name for name in names(top)]
        directories = [it for it in paths if stat.S_ISDIR(it.lstat().st_mode)]
        others = [it for it in paths if it not in directories]
        path = rng.choice(directories) / f"{rng.getrandbits(32):x}{rng.choice(['', ' é', '*'])}"

        if kind == "link":
            near = [it for it in others if it.lstat().st_dev == path.parent.stat().st_dev]
            if near:
                os.link(rng.choice(near), path, follow_symlinks=False)
            continue
        create(path, kind)

        os.chown(path, rng.choice([0, 1000]), rng.choice([0, 2000]), follow_symlinks=False)
        if kind != "symlink":
            path.chmod(rng.choice([0o600, 0o644, 0o755, 0o2750]))
        if kind in ["file", "directory"] and rng.random() < 0.5:
            os.setxattr(path, "user.note", rng.randbytes(8))
        os.utime(path, ns=(0, rng.randrange(10**18, 15 * 10**17)), follow_symlinks=False)


def create(path, kind):
    special = {"pipe": stat.S_IFIFO, "socket": stat.S_IFSOCK, "device": stat.S_IFCHR}
    if kind in special:
        os.mknod(path, special[kind], os.makedev(1, 3) if kind == "device" else 0)
    elif kind == "symlink":
        path.symlink_to(rng.choice([".", "absent"]))
    elif kind in ["directory", "volume"]:
        path.mkdir()
    else:
        path.write_bytes(rng.randbytes(rng.choice([0, 10, 5000])))

    if kind == "sparse":
        os.truncate(path, 300_000)
    if kind == "volume":
        sh(f"mount -t tmpfs none {shlex.quote(str(path))}")


def damage(top, ways):
    for name in names(top):
        path = top / name
        if not os.path.lexists(path) or os.path.ismount(path) or rng.random() < 0.6:
            continue

        way = rng.choice(ways)
        kind = stat.S_IFMT(path.lstat().st_mode)
        if way == "remove":
            (shutil.rmtree if kind == stat.S_IFDIR else os.unlink)(path)
        elif way == "chown":
            os.chown(path, 7, 7, follow_symlinks=False)
        elif way == "write" and kind == stat.S_IFREG:
            path.write_text("damaged")
        elif way == "separate" and kind == stat.S_IFREG:
            sh("cp -a {0} {0}~; mv {0}~ {0}".format(shlex.quote(str(path))))
        elif way == "retype" and kind not in {stat.S_IFDIR, *ENDPOINTS}:
            path.unlink()
            path.symlink_to("elsewhere")


def endpoints(top):
    found = {name: (top / name).lstat() for name in names(top)}
    return {name: it.st_ino for name, it in found.items() if stat.S_IFMT(it.st_mode) in ENDPOINTS}


def check_route(route):
    node = f"{route}{SEED}"
    top = Path(node).absolute()
    top.mkdir()
    directory = f"o/backup/node/{node}"
    # tar stores no sockets, and no hard links between pipes or devices.
    kinds = [it for it in KINDS if route != "tar" or it not in ["socket", "pipe", "device"]]
    grow(top, ["volume", *kinds, *rng.choices(kinds, k=25), "pipe", "device"])
    saved = scan(top)

    sh(f"mkdir {directory}")
    if route == "tar":
        sh(f"echo stream expand=tar > {directory}/strategy")
        sh(f"tar -c --format=posix --xattrs --sparse {top} > {directory}/backup")
    else:
        sh(f"echo {route} > {directory}/host; echo full path={top} > {directory}/strategy")
        sh(f"{BACKUP} run {node}")
    sh(f"{BACKUP} restore {node}:{top} {top}.copy --verify")
    compare(f"a new copy from {route}", scan(Path(f"{top}.copy")), saved)

    for rule in ["never", "if-newer", "if-changed", "always"]:
        replaces = rule in ["always", "if-changed"]
        deletes = replaces and route != "tar"
        damage(top, ["remove", "chown", "write", "separate", "retype"] if replaces else ["remove"])
        if deletes:
            grow(top, ["directory", "file", "symlink"])
            os.mkfifo(top / "later")
        live = endpoints(top)

        flags = f"--in-place --allow-other-host --overwrite {rule} {'--delete' * deletes}"
        sh(f"{BACKUP} restore {node}:{top} {top} {flags}")
        assert live.items() <= endpoints(top).items(), f"KEEPFS_SEED={SEED}: {flags}"
        (top / "later").unlink(missing_ok=True)

        # A directory that a rule keeps has the time of its last change.
        actual = scan(top)
        for name, entry in saved.items():
            if entry.kind == stat.S_IFDIR and rule != "always":
                actual[name] = replace(actual[name], mtime=entry.mtime)
        compare(f"{flags} from {route}", actual, saved)


def make_in_tree(name):
    top = Path(f"h/{name}{SEED}").absolute()
    top.mkdir()
    grow(top, [*KINDS, *rng.choices(KINDS, k=15)])
    return top


def restores():
    for route in ["o", "h", "tar"]:
        check_route(route)

    top = make_in_tree("saved")
    saved = scan(top)
    sh(f"keepfs tree save {top.name}.tree --path $PWD/o/{top.name}")
    damage(top, ["remove", "chown", "write", "separate", "retype"])
    grow(top, KINDS)
    sh(f"keepfs tree restore {top.name}.tree $PWD/o/{top.name} --delete --allow-new-readers")
    compare("tree restore", scan(top), saved, mtime=0)


def undos():
    top = make_in_tree("undone")
    saved = scan(top)
    files = [name for name, it in saved.items() if it.kind == stat.S_IFREG]
    os.link(top / files[0], top / "twin")
    saved = scan(top)

    for command in [
        "sed -i 1d twin",
        "sed -i 1d {0} {1}",
        "rm {0} twin",
        "rm -r ./*",
        "mv {0} moved",
        "mv {0} {1}",
        "ln -f {0} {1}",
        "ln -sf absent {0}",
        "cp --remove-destination /etc/passwd {0}",
        "install /etc/passwd {0}",
        "zstd -qf --rm {0}",
        "echo more >> {0}",
        "truncate -s 3 {0} {1}",
        "chmod -R 711 .",
        "chown -hR 7:7 .",
        "find . -type f -delete",
        "find . -type f -print0 | xargs -0 -n 1 sed -i 1d",
        "tar -C /etc -c passwd group | tar -x",
    ]:
        one = rng.choice(files)
        other = rng.choice([it for it in files if saved[it].first != saved[one].first])
        command = command.format(shlex.quote(one), shlex.quote(other))

        sh(f"cd {top}; {command}")
        sh(f"keepfs undo {top}")
        compare(f"undo of {command}", scan(top), saved, mtime=0)


{"restores": restores, "undos": undos}[sys.argv[1]]()
