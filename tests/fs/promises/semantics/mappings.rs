//! Writable shared mappings (F10).
//!
//! The mappings live in child processes, because a page fault in this process could deadlock with
//! the in-process daemon.

use super::{Hosts, hosts};
use crate::support::seeds;
use crate::support::shell::try_sh;
use std::fs;
use std::time::Duration;

/// Runs a Python program that must succeed. Its arguments are the paths of `f` on two hosts, and
/// `argument`.
fn python(hosts: &Hosts, program: &str, argument: u64) {
    let [a, b] = [&hosts.a, &hosts.b].map(|host| host.join("f"));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, program).unwrap();
    let script = file.path().display();
    let script = format!("python3 {script} {} {} {argument}", a.display(), b.display());
    let result = try_sh(&script, Duration::from_secs(150));
    assert_eq!(result.code, Some(0), "{result:#?}");
}

/// **F10** A store changes only the stored bytes. Writes to other bytes of the same page, from any
/// host, are kept.
#[test]
fn f10_writes_to_a_mapped_page_are_kept() {
    let Some(hosts) = hosts("f10-beside") else { return };
    python(&hosts, CONCURRENT_WRITERS, 0);
}

/// One process stores into each page through a mapping, while a local and a remote process write to
/// the same page.
const CONCURRENT_WRITERS: &str = r#"
import mmap, os, sys
here, there = sys.argv[1:3]
PAGE, PAGES = 4096, 128
def writer(path, byte, offset, go):
    if os.fork() == 0:
        os.read(go, 1)
        f = os.open(path, os.O_WRONLY)
        for page in range(PAGES):
            assert os.pwrite(f, byte * 8, page * PAGE + offset) == 8
        os._exit(0)
for round in range(6):
    f = os.open(here, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    os.ftruncate(f, PAGES * PAGE)
    m = mmap.mmap(f, PAGES * PAGE)
    go, start = os.pipe()
    writer(here, b'W', 1024, go)
    writer(there, b'T', 2048, go)
    os.write(start, b'xx')
    for page in range(PAGES):
        m[page * PAGE + 3072:page * PAGE + 3080] = b'M' * 8
        # Stay roughly in step with the local writer.
        for _ in range(50):
            if page % 8 or os.pread(f, 1, page * PAGE + 1024) != b'\0': break
    for _ in range(2): assert os.wait()[1] == 0
    m.flush()
    for seen in m[:], open(here, 'rb').read(), open(there, 'rb').read():
        for page in range(PAGES):
            for byte, offset in (b'W', 1024), (b'T', 2048), (b'M', 3072):
                at = page * PAGE + offset
                assert seen[at:at + 8] == byte * 8, (round, page, byte, seen[at:at + 8])
    m.close(); os.close(f); os.close(go); os.close(start)
"#;

/// **F10** Two hosts that map one file and store to different bytes lose no store.
#[test]
fn f10_mappings_on_two_hosts() {
    let Some(hosts) = hosts("f10-two") else { return };
    fs::write(hosts.a.join("f"), [0; 4 * 4096]).unwrap();
    python(&hosts, TWO_HOSTS, 0);
}

const TWO_HOSTS: &str = r#"
import mmap, os, sys
SIZE = 4 * 4096
def host(path, first):
    f = os.open(path, os.O_RDWR)
    m = mmap.mmap(f, SIZE)
    for at in range(first, SIZE, 64):
        m[at] = first + 1
        if at % 1024 < 64: m.flush()
    m.flush()
    os._exit(0)
for first, path in enumerate(sys.argv[1:3]):
    if os.fork() == 0: host(path, first)
for _ in range(2): assert os.wait()[1] == 0
for path in sys.argv[1:3]:
    seen = open(path, 'rb').read()
    for at in range(SIZE):
        assert seen[at] == (at % 64 + 1 if at % 64 < 2 else 0), (path, at, seen[at])
"#;

/// **F10** Random stores, writes, truncations and punched holes match an in-memory model, on both
/// hosts.
#[test]
fn f10_a_mapping_is_coherent_with_other_operations() {
    let Some(hosts) = hosts("f10-model") else { return };
    seeds::each(1..=3, |seed| python(&hosts, MODEL, seed));
}

const MODEL: &str = r#"
import ctypes, mmap, os, random, sys
here, there, seed = sys.argv[1], sys.argv[2], int(sys.argv[3])
rng, SIZE = random.Random(seed), 6 * 4096 - 100
fallocate = ctypes.CDLL(None, use_errno=True).fallocate
fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long]
f = os.open(here, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
os.ftruncate(f, SIZE)
writer, elsewhere = os.open(here, os.O_WRONLY), os.open(there, os.O_WRONLY)
m, model, history = mmap.mmap(f, SIZE), bytearray(SIZE), []
for step in range(150):
    at = rng.randrange(SIZE)
    n = rng.choice([1, 8, 100, 5000])
    n = min(n, SIZE - at)
    data = bytes([rng.randrange(1, 256)]) * n
    op = rng.choice(['store', 'store', 'store', 'write', 'elsewhere', 'sync', 'cut', 'punch', 'read'])
    history.append((step, op, at, n, data[:1]))
    if op == 'store': m[at:at + n] = data
    elif op == 'write': os.pwrite(writer, data, at)
    elif op == 'elsewhere':
        m.flush()
        os.pwrite(elsewhere, data, at)
        os.stat(here)  # No lease covers the mapping itself (C1).
    elif op == 'sync': m.flush()
    elif op == 'cut':
        os.ftruncate(f, at)
        os.ftruncate(f, SIZE)
        model[at:] = bytes(SIZE - at)
    elif op == 'punch':
        assert fallocate(f, 3, at, n) == 0
        model[at:at + n] = bytes(n)
    if op in ('store', 'write', 'elsewhere'): model[at:at + n] = data
    if op == 'read':
        seen = os.pread(f, SIZE, 0)
    else:
        seen = m[:]
    wrong = [i for i in range(SIZE) if seen[i] != model[i]]
    assert not wrong, (wrong[0], len(wrong), history[-12:])
m.flush()
assert open(there, 'rb').read() == model
"#;

/// **F10** If stores cannot be written back, `msync` fails, and this host soon shows the committed
/// content again.
#[test]
fn f10_stores_are_discarded_after_a_failed_writeback() {
    let Some(hosts) = hosts("f10-refused") else { return };
    hosts.sh(FAILED_WRITEBACK);
}

const FAILED_WRITEBACK: &str = r#"echo old > $a/f; touch $a/lock; python3 - $a/f <<'END'
import mmap, os, sys, time
m = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 3)
os.setxattr(sys.argv[1], 'user.keepfs.fence', b'/f10-refused/lock')
m[:] = b'new'
try: m.flush(); sys.exit('msync succeeded')
except OSError: until = time.time() + 20
while open(sys.argv[1]).read() != 'old\n': assert time.time() < until
assert m[:] == b'old'
os.removexattr(sys.argv[1], 'user.keepfs.fence')
END"#;

/// **M3** A later `munmap` or `close` does not undo a timestamp or a truncation that followed a
/// store.
#[test]
fn m3_a_store_is_ordered_before_later_changes() {
    let Some(hosts) = hosts("m3-mapped") else { return };
    assert_eq!(hosts.sh(STORE_THEN_CHANGE), "new\n7\n0");
}

const STORE_THEN_CHANGE: &str = r#"cd $a; echo old | tee f > g; python3 - <<'END'
import mmap, os
for name, then in ('f', lambda: os.utime(f, (7, 7))), ('g', lambda: open('g', 'w').close()):
    f = os.open(name, os.O_RDWR); m = mmap.mmap(f, 3)
    m[:] = b'new'; then(); m.close(); os.close(f)
END
cat $b/f; stat -c %Y $b/f; stat -c %s $b/g"#;
