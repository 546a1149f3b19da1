# A mapping hides no store from a copy, and erases no append of another host.
/usr/bin/python3 - <<'PY'
import mmap, os, subprocess
from pathlib import Path

def sh(script): subprocess.run(script, shell=True, check=True)
def has_holes(file): return os.fstat(file).st_blocks == 0 == os.lseek(file, 0, os.SEEK_HOLE)

SIZE = 512 << 10
COPIERS = ["cp h/state copy", "install h/state copy", "tar -Sc -C h state | tar -xO >copy"]
for copier in COPIERS:
    for before in ":", "cat h/state >/dev/null":
        sh(f"rm -f h/state; truncate -s {SIZE} h/state; {before}")
        # A child that closes the file would write the stores back.
        copy = subprocess.Popen(f"read go; {copier}", shell=True, stdin=subprocess.PIPE)
        file = os.open("h/state", os.O_RDWR)
        assert has_holes(file)

        with mmap.mmap(file, SIZE) as state:
            state[:5] = b"first"
            state[300000:300006] = b"second"
            copy.communicate()
            assert Path("copy").read_bytes() == state[:], (copier, before)
        os.close(file)

def mapped_log(name):
    Path("o", name).write_text("header\n")
    file = os.open(f"h/{name}", os.O_RDWR)
    return file, mmap.mmap(file, 7)

# The kernel learns of the new size late, or between two stores.
for turn in range(10):
    file, page = mapped_log(f"log{turn}")
    script = f"for n in $(seq 100); do echo line; /bin/true; done >>o/log{turn}"
    appender = subprocess.Popen(script, shell=True)
    count = 0
    while appender.poll() is None:
        count += 1
        page[0] = 65 + count % 26
        count % 2 and page.flush()
        count % 3 or os.fstat(file)
    page.flush()
    assert Path(f"o/log{turn}").read_bytes()[1:] == b"eader\n" + b"line\n" * 100

# A program can still store zeros over what another host has just appended.
sh("echo header >o/queue")
file = os.open("h/queue", os.O_RDWR)
for turn in range(1, 11):
    sh("echo job >>o/queue")
    with mmap.mmap(file, os.path.getsize("h/queue")) as queue:
        queue[-4:] = bytes(4)
        queue.flush()
    assert Path("o/queue").read_bytes() == b"header\n" + bytes(4 * turn)
PY
