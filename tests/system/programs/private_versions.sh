# No user reads a version of a file whose own mode forbids that.
mkdir o/{plain,atomic}
keepfs role o/atomic --atomic

/usr/bin/python3 - <<'PY'
import os, subprocess
from pathlib import Path

USER, GROUP = 1001, 500
ATOMIC, PLAIN = Path("h/atomic/f"), Path("h/plain/f")
OTHER = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
MEMBER = OTHER[:3] + [f"--groups={GROUP}"]
BACKUP_TOOL = OTHER + ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
DENIED = "denied"

def start(user, script, path):
    command = user + ["sh", "-c", script, "sh", path]
    return subprocess.Popen(command, stdin=-1, stdout=-1, stderr=subprocess.STDOUT, text=True)

def finish(process):
    output = process.communicate("\n")[0].strip()
    return DENIED if output.endswith("Permission denied") else output

def run(user, script, path=ATOMIC):
    return finish(start(user, script, path))

def waiting(user, before, after, path=ATOMIC):
    """Starts a script that runs `after` when it is finished."""
    process = start(user, f"{before}; echo; read go; {after}", path)
    process.stdout.readline()
    return process

def create(text, mode, path=ATOMIC):
    path.unlink(missing_ok=True)
    path.write_text(text)
    path.chmod(mode)

def replace(old, old_mode, path=ATOMIC):
    create(old, old_mode, path)
    return open(path, "wb", 0)

def expect(found, expected):
    assert found == expected, (found, expected)

# The commands of a script read its draft if the draft's mode lets them.
for mode, readers in (0o600, [BACKUP_TOOL]), (0o640, [BACKUP_TOOL, MEMBER]):
    with replace("public", 0o666) as file:
        os.fchown(file.fileno(), 0, GROUP)
        os.fchmod(file.fileno(), mode)
        expect(run(OTHER, "exec 3>$1"), DENIED)
        file.write(b"secret")
        expect(run(OTHER, "cat <>$1"), DENIED)
        for user in OTHER, MEMBER, BACKUP_TOOL:
            expect(run(user, "cat $1"), "secret" if user in readers else DENIED)
    for user in OTHER, MEMBER, BACKUP_TOOL:
        expect(run(user, "cat $1"), "secret" if user in readers else DENIED)

# Others read the old version meanwhile. Their descriptors lead only to a version for them.
for path in ATOMIC, Path("o/atomic/f"):
    for opening in "exec 3<$1", "exec 3<>$1":
        for user, expected in (OTHER, DENIED), (MEMBER, "secret"):
            create("public", 0o666)
            # The process that has opened the file is gone when its child reads.
            script = f"read go; {opening} 4<&0; cat $1; {{ read go <&4; head -c 6 <&3; }} &"
            reader = start(user, script, path)
            with open(ATOMIC, "wb", 0) as file:
                os.fchown(file.fileno(), 0, GROUP)
                os.fchmod(file.fileno(), 0o640)
                file.write(b"secret")
                # A draft's write does not wait until `o` has learned of it. This change does.
                PLAIN.touch()
                print(file=reader.stdin, flush=True)
                expect(reader.stdout.read(6), "public")
                reader.wait()
            expect(finish(reader), expected)

# A reader of the old version does not open the new one under the old mode.
create("a public text", 0o644)
holder = start(OTHER, """exec /usr/bin/python3 -c 'import os, sys
os.read(os.open(sys.argv[1], os.O_RDONLY), 1); print(flush=True); input()
try: print(open(sys.argv[1]).read())
except OSError as error: print(error.strerror)' $1""", ATOMIC)
holder.stdout.readline()
with open("o/atomic/f", "wb", 0) as file:
    os.fchmod(file.fileno(), 0o600)
    file.write(b"secret")
expect(finish(holder), DENIED)

# A descriptor that was not opened beside such a draft keeps its rights, as on a local disk.
for script, expected in (":", "public"), ("truncate -s 2 $1", "pu"), ("echo new >$1", "new"):
    create("public", 0o644)
    reader = waiting(OTHER, "exec 3<$1", "cat <&3")
    run([], f"chmod 600 $1; {script}")
    expect(finish(reader), expected)

# A mode for the new contents does not reveal the old ones.
for path, expected in (ATOMIC, DENIED), (PLAIN, ""):
    for widen in lambda: path.chmod(0o644), lambda: os.chown(path, USER, 0):
        reader = waiting(OTHER, ":", "cat $1", path)
        with replace("secret", 0o600, path) as file:
            widen()
            if path == ATOMIC:
                file.write(b"public")
                expect(path.read_text(), "public")
                path.stat()
            expect(finish(reader), expected)
        expect(run(OTHER, "cat $1", path), "public" if path == ATOMIC else "")

# The commands of a script build on each other's changes of mode.
create("old", 0o640)
run([], f"{{ chown {USER} $1; chmod g-r $1; chmod u+x $1; echo secret; }} >$1")
expect(ATOMIC.stat().st_mode & 0o777, 0o700)

# A chmod through the first of two descriptors counts, however the second ends.
for signal in 0, 9:
    with replace("public", 0o644) as file:
        inner = waiting([], "exec 3>$1", ":")
        os.fchmod(file.fileno(), 0o600)
        if signal:
            inner.send_signal(signal)
            inner.wait()
        file.write(b"secret")
        finish(inner)
    expect(run(OTHER, "cat $1"), DENIED)
PY
