//! The kernel's cache of a listing that races with a change on another host.

use crate::support::cluster::{Cluster, quoted};
use crate::support::{can_mount, has_programs};

/// Holds up one listing after its first reply, across a removal and the start of another listing.
/// Its buffer is a page of a file whose daemon is paused.
const RACE: &str = r#"
import ctypes, mmap, os, signal, sys, threading, time
there, here, page, page_daemon, own_daemon = sys.argv[1:]
getdents = ctypes.CDLL(None).getdents64

def read_to_end(fd, buffer):
    while getdents(fd, buffer, 4096) > 0:
        pass

def wait_for_state(thread, state):
    while f"State:\t{state}" not in open(f"/proc/{thread}/status").read():
        time.sleep(0.01)

def pause(daemon):
    os.kill(int(daemon), signal.SIGSTOP)
    wait_for_state(daemon, "T")

# No name in such a directory is invalidated, which would wait for the first listing.
os.mkdir(there)
os.setxattr(there, "user.keepfs.role", b"sequential")
open(f"{there}/job", "w").close()
page = mmap.mmap(os.open(page, os.O_RDONLY), 4096, flags=mmap.MAP_PRIVATE)

pause(page_daemon)
first = os.fork()
if first == 0:
    read_to_end(os.open(here, os.O_RDONLY), ctypes.byref(ctypes.c_char.from_buffer(page)))
    os._exit(0)
wait_for_state(first, "D")

[job] = os.listdir(here)
os.unlink(f"{there}/{job}")
second = os.open(here, os.O_RDONLY)
buffer = ctypes.create_string_buffer(4096)
getdents(second, buffer, 4096)

os.kill(int(page_daemon), signal.SIGCONT)
os.waitpid(first, 0)
read_to_end(second, buffer)
print([os.listdir(here) for _ in range(3)])

def is_listed_without_the_daemon():
    os.stat(here)
    pause(own_daemon)
    os.lseek(second, 0, os.SEEK_SET)
    reader = threading.Thread(target=read_to_end, args=(second, buffer))
    reader.start()
    reader.join(1)

    is_done = not reader.is_alive()
    os.kill(int(own_daemon), signal.SIGCONT)
    reader.join()
    return is_done

# A read lease may end in any one attempt.
assert any(is_listed_without_the_daemon() for _ in range(20))
"#;

/// C1, C2: the removed name is not listed, and the kernel then caches the listing again.
#[test]
fn a_delayed_listing_does_not_bring_back_a_removed_name() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let cluster = Cluster::start(2);
    let buffers = Cluster::start(1);
    buffers.sh("head -c 8192 /dev/zero > $a/page");

    let listed = cluster.sh(&format!(
        "python3 -c '{RACE}' $a/jobs $b/jobs {} {} {}",
        quoted(&buffers.path(0, "page")),
        buffers.replicas[0].pid(),
        cluster.replicas[1].pid(),
    ));
    assert_eq!(listed, "[[], [], []]");
}
