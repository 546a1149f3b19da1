# What readers and watchers get in an atomic directory.
mkdir o/d
keepfs role o/d --atomic

/usr/bin/python3 - <<'PY'
import errno, mmap, os, shutil, subprocess, tempfile
from pathlib import Path

def sh(script): return subprocess.check_output(script, shell=True)
def copied(copy): return lambda path: (copy(path, "h/d/copy"), Path("o/d/copy").read_bytes())[1]
def mapped(path):
    with open(path) as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
        return pages[:]

# A script reads its own open file in every way. Only a way through the page cache publishes it.
private = [Path.read_bytes, lambda it: sh(f"cat {it}"), lambda it: sh(f"tail -c 9000 {it}"),
           copied(lambda one, other: sh(f"cp {one} {other}"))]
for number, read in enumerate(private + [copied(shutil.copyfile), mapped]):
    for old in None, b"", b"old", b"o" * 20000:
        path, remote = Path("h/d/own"), Path("o/d/own")
        path.unlink(missing_ok=True)
        if old is not None:
            path.write_bytes(old)
            shutil.copyfile(path, "cached")

        with open(path, "wb", 0) as file:
            file.write(b"new" * 3000)
            assert read(path) == b"new" * 3000, (number, old and len(old))
            assert read not in private or old == (remote.read_bytes() if remote.exists() else None)

with tempfile.NamedTemporaryFile(dir="h/d") as file:
    Path(file.name).write_text("by name")
    assert Path(file.name).read_bytes() == file.read() == b"by name"

# A child that is older than the draft is any other reader.
worker = subprocess.Popen("read go; cat h/d/copy", shell=True, stdin=-1, stdout=-1)
with open("h/d/copy", "wb", 0) as file:
    file.write(b"half")
    assert worker.communicate()[0] == b"new" * 3000

# copy_file_range copies the version whose size was seen, or tells the program to read instead.
for size in 80000, 99000:
    Path("o/d/f").write_bytes(b"1" * 90000)
    with open("h/d/f", "rb") as source, open("h/d/copy", "wb") as target:
        assert os.copy_file_range(source.fileno(), target.fileno(), 5) == 5
        Path("o/d/f").write_bytes(b"2" * size)
        sh("cat h/d/f")
        try:
            while os.copy_file_range(source.fileno(), target.fileno(), 1 << 30):
                pass
        except OSError as error:
            assert (error.errno, size) == (errno.EINVAL, 80000)
            target.write(source.read())
    assert Path("o/d/copy").read_bytes() == b"1" * 90000

# A script may remove the directory of its open file.
os.mkdir("h/d/gone")
with open("h/d/gone/f", "wb", 0) as file:
    shutil.rmtree("h/d/gone")
    file.write(b"late")
PY

for n in 1 2 3; do head -c $((80000 + 7000 * n)) /dev/urandom >v$n; done
cp v1 o/d/f
until [ -e copied ]; do for n in 1 2 3; do cp v$n o/d/f; done; done & replacer=$!
for round in {1..30}; do
    for copy in copy h/d/copy; do
        cp h/d/f $copy
        cmp -s $copy v1 || cmp -s $copy v2 || cmp -s $copy v3 || fail "$copy is damaged in round $round"
    done
done
touch copied; wait $replacer

printf 'b\na\n' >h/d/f
dash -c 'sort h/d/f >h/d/f; :'; holds o/d/f ''

exec 4<h/d/f; echo new >h/d/f; equal "$(cat <&4)" new
mkdir h/d/sub; exec 4>h/d/sub/f
fails_with 'not empty' rmdir h/d/sub
exec 4>&-

# The largest files are each published in one entry.
keepfs limits --at o.data --file-size 16MiB
head -c 16M /dev/urandom >largest
cp largest h/d/one & cp largest h/d/two; wait $!
cmp largest o/d/one; cmp largest o/d/two

# A watcher on the writer's host ends with the new version, and hears of one close for each.
node -e 'const load = () => fs.readFile("h/d/w", (error, it) => error || fs.writeFileSync("loaded", it));
    fs.watch("h/d", load); console.log("watching")' >said &
inotifywait -m -e close_write,delete --format '%e %f' h/d >events 2>/dev/null &
soon grep watching said
soon sh -c 'mkdir o/d/probe; rmdir o/d/probe; grep probe events'
for round in {1..5}; do
    { echo $round; sleep 0.2; } >h/d/w
    soon holds loaded $round
done
rm o/d/w; soon grep 'DELETE w' events
equal "$(grep -c 'CLOSE.* w' events)" 5
