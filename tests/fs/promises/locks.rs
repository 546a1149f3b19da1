//! The L promises of `docs/reference/semantics.md`: `flock` and `fcntl` locks across mounts.

use super::HOST;
use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::{can_mount, eventually, has_programs};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// The limit for what must not wait for a timeout of [`LONG_TIMEOUTS`].
const PROMPTLY: Duration = Duration::from_secs(8);

/// Waits until `.keepfs/locks` on host `a` lists `count` waiters.
fn wait_for_waiters(cluster: &Cluster, count: usize) {
    let script = "awk 'NR>1 && $2!=\"holder\"' $a/.keepfs/locks | wc -l";
    eventually(&format!("there are {count} waiters"), SOON, || {
        cluster.sh(script) == count.to_string()
    });
}

/// Returns the number of holders that `.keepfs/locks` on host `a` lists, as text.
fn holders(cluster: &Cluster) -> String {
    cluster.sh("awk '$2==\"holder\"' $a/.keepfs/locks | wc -l")
}

/// L1, L5: a lock excludes other hosts, and is granted in request order.
#[test]
fn a_lock_is_granted_across_hosts_in_request_order() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("touch $a/f $a/order");
    let _holder =
        cluster.background("export a; flock $a/f -c 'while [ ! -e $a/go ]; do sleep 0.02; done'");
    eventually("a holds the lock", SOON, || holders(&cluster) == "1");
    let mut queue = Vec::new();
    for (position, host) in ["b", "a", "b", "a"].into_iter().enumerate() {
        let script = format!("export a b; flock ${host}/f -c 'echo {position} >> ${host}/order'");
        queue.push(cluster.background(&script));
        wait_for_waiters(&cluster, position + 1);
    }
    assert_eq!(cluster.sh("cat $b/order"), "");
    cluster.sh("touch $a/go");
    eventually("every waiter has held the lock", SOON, || {
        cluster.sh("cat $b/order") == "0\n1\n2\n3"
    });
    eventually("the lock is free", SOON, || holders(&cluster) == "0");
}

/// An uncontended lock and unlock cost one commit each, and waiting costs none. The bounds allow
/// for the daemon's own commits.
#[test]
fn a_free_lock_takes_two_commits_and_waiting_takes_none() {
    if !can_mount() || !has_programs(&["flock", "awk", "getfattr"]) {
        return;
    }
    let cluster = HOST.cluster(1);
    let zxid = "getfattr --only-values -n user.keepfs.zxid $a";
    let applied = || cluster.sh(zxid).parse::<u64>().unwrap();
    let file = std::fs::File::create(cluster.path(0, "f")).unwrap();
    let before = applied();
    for _ in 0..100 {
        file.lock().unwrap();
        file.unlock().unwrap();
    }
    let commits = applied() - before;
    assert!((190..220).contains(&commits), "{commits}");

    file.lock().unwrap();
    let _waiting: Vec<_> = (0..20).map(|_| cluster.background("flock $a/f true")).collect();
    wait_for_waiters(&cluster, 20);
    let before = applied();
    std::thread::sleep(Duration::from_secs(2));
    assert!(applied() - before < 10);
}

/// L2: `flock -n` fails at once and `flock -w` after its timeout. Both succeed on a free lock.
#[test]
fn a_nonblocking_lock_fails_at_once_and_a_timed_wait_times_out() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    let cluster = HOST.cluster_with(2, LONG_TIMEOUTS);
    cluster.sh("touch $a/f; for i in $(seq 50); do flock -n $b/f true; done");
    let holder = cluster.background("flock $a/f sleep 60");
    eventually("a holds the lock", SOON, || holders(&cluster) == "1");
    let nonblocking = cluster.try_sh("flock -n -E 9 $b/f true", SOON);
    assert_eq!(nonblocking.code, Some(9), "{nonblocking:?}");
    let timed = cluster.try_sh("flock -w 0.5 -E 9 $b/f true", SOON);
    assert_eq!(timed.code, Some(9), "{timed:?}");
    assert!(timed.took > Duration::from_millis(450) && timed.took < PROMPTLY, "{timed:?}");
    wait_for_waiters(&cluster, 0);
    drop(holder);
    cluster.sh("flock -w 10 $b/f true");
}

/// L3, L4: an interrupted or killed waiter leaves the queue, and a killed holder's lock goes to the
/// next waiter.
#[test]
fn a_killed_process_leaves_the_queue_and_releases_its_lock() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    let cluster = HOST.cluster_with(2, LONG_TIMEOUTS);
    cluster.sh("touch $a/f");
    // The holder never unlocks, so only the signal can end a wait.
    let holder = cluster.background("exec flock $a/f sleep infinity");
    eventually("a holds the lock", SOON, || holders(&cluster) == "1");
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGKILL] {
        let mut waiter = cluster.background("exec env --default-signal=INT flock $b/f true");
        wait_for_waiters(&cluster, 1);
        let elapsed = waiter.signal_and_wait(signal, SOON);
        assert!(elapsed < PROMPTLY, "signal {signal}: {elapsed:?}");
        wait_for_waiters(&cluster, 0);
    }
    let next = cluster.background("flock $b/f sleep 60");
    wait_for_waiters(&cluster, 1);
    drop(holder);
    wait_for_waiters(&cluster, 0);
    eventually("b holds the lock", SOON, || holders(&cluster) == "1");
    drop(next);
    eventually("the lock is free", SOON, || holders(&cluster) == "0");
}

/// L4: a lock belongs to the open file description, and is held until its last descriptor is
/// closed.
#[test]
fn a_lock_stays_with_every_copy_of_the_descriptor() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("touch $a/f");
    let copy =
        cluster.background("exec 9<$a/f; flock 9; sleep 60 & exec 9<&-; : > $a/closed; wait");
    // A release would be committed before this file.
    eventually("one copy is closed", SOON, || cluster.path(1, "closed").exists());
    assert_eq!(cluster.try_sh("flock -n -E 9 $b/f true", SOON).code, Some(9));
    drop(copy);
    cluster.sh("flock -w 10 $b/f true");
}

const FCNTL: &str = r#"
import fcntl, os, sys, time
a, b = sys.argv[1:]
fa, fb = os.open(a, os.O_RDWR), os.open(b, os.O_RDWR)
def try_in_child(fd, start, length):
    "Tries to lock the range in a child. Returns 0 on success, and 7 on a conflict."
    child = os.fork()
    if child == 0:
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)
            os._exit(0)
        except BlockingIOError:
            os._exit(7)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
fcntl.lockf(fa, fcntl.LOCK_EX, 10, 0)
assert try_in_child(fb, 5, 1) == 7, 'bytes 0-9 are taken'
assert try_in_child(fb, 10, 5) == 0, 'bytes 10-14 are free'
assert try_in_child(fa, 9, 2) == 7, 'on the same host too'
fcntl.lockf(fa, fcntl.LOCK_UN, 5, 0)
assert try_in_child(fb, 0, 5) == 0, 'the first half was unlocked'
assert try_in_child(fb, 5, 5) == 7, 'the second half is still locked'
fcntl.lockf(fa, fcntl.LOCK_SH, 10, 0)
child = os.fork()
if child == 0:
    fcntl.lockf(fb, fcntl.LOCK_SH | fcntl.LOCK_NB, 10, 0)
    os._exit(0)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0, 'shared locks are compatible'
# POSIX rule: closing any descriptor of a file releases all of the process's locks on it.
os.close(os.open(a, os.O_RDWR))
assert try_in_child(fb, 0, 10) == 0, 'close must release the locks'
# A lock taken through a read-only descriptor is released when that descriptor is closed.
fr = os.open(a, os.O_RDONLY)
fcntl.lockf(fr, fcntl.LOCK_SH, 10, 0)
assert try_in_child(fb, 0, 10) == 7
os.close(fr)
for _ in range(100):
    if try_in_child(fb, 0, 10) == 0: break
    time.sleep(0.05)
else:
    raise AssertionError('closing the reader did not release the lock')
# Closing a reader also releases the locks if FUSE does not report that close.
os.unlink(a); os.mknod(a)
fr, fa, fb = os.open(a, os.O_RDONLY), os.open(a, os.O_RDWR), os.open(b, os.O_RDWR)
fcntl.lockf(fa, fcntl.LOCK_EX)
assert try_in_child(fb, 0, 10) == 7
os.close(fr)
assert any(try_in_child(fb, 0, 10) == 0 or time.sleep(0.05) for _ in range(100)), 'the close was missed'
"#;

/// L6: shared and exclusive byte-range locks work across hosts, and are released by partial unlocks
/// and by `close`.
#[test]
fn byte_ranges_are_locked_between_hosts() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh(&format!("touch $a/f; python3 - $a/f $b/f <<'END'{FCNTL}\nEND"));
}

/// L7: a grant is a barrier, so each holder reads what the previous holder wrote.
#[test]
fn the_next_holder_reads_what_the_last_one_wrote() {
    if !can_mount() || !has_programs(&["flock"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("echo 0 > $a/counter; touch $a/f; cat $b/counter");
    let add = |host: &str| {
        let script = format!(
            "export a b; for i in $(seq 40); do flock ${host}/f bash -c \
             'n=$(cat ${host}/counter); echo $((n+1)) > ${host}/counter'; done; \
             touch ${host}/{host}"
        );
        cluster.background(&script)
    };
    let _both = [add("a"), add("b")];
    let done = "[ -e $a/a ] && [ -e $a/b ]";
    eventually("both workers finish", Duration::from_secs(60), || {
        cluster.try_sh(done, SOON).code == Some(0)
    });
    assert_eq!(cluster.sh("cat $a/counter"), "80");
}

/// L8: when a session expires, another host gets its lock, and writes through the old descriptor
/// fail with EIO.
#[test]
fn a_lost_lock_fails_the_writes_it_protected() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    crate::support::system::let_former_holders_run();
    let cluster = HOST.cluster(3);
    let leader = cluster.leader(0);
    let (cut, other) = ((leader + 1) % 3, leader);
    let (cut, other) = (cluster.replicas[cut].name, cluster.replicas[other].name);
    let replica = cluster.replicas.iter().find(|replica| replica.name == cut).unwrap();
    let marker = cluster.dir.path().join("said");
    cluster.sh(&format!("touch ${cut}/f"));
    let _holder = cluster.background(&format!(
        "exec 9>>${cut}/f; flock 9; echo held > {marker}; \
         while [ ! -e {marker}.go ]; do sleep 0.05; done; \
         (echo late >&9) 2> {marker}.error || true; touch {marker}.done",
        marker = marker.display()
    ));
    eventually("the host holds the lock", SOON, || marker.exists());
    replica.signal(libc::SIGSTOP);
    let result = cluster.try_sh(&format!("flock -w 15 ${other}/f echo mine"), SOON);
    replica.signal(libc::SIGCONT);
    assert_eq!(result.out.trim(), "mine", "{result:?}");
    cluster.sh(&format!("touch {}.go", marker.display()));
    let done = marker.with_extension("done");
    eventually("the old holder has tried to write", SOON, || done.exists());
    let error = std::fs::read_to_string(marker.with_extension("error")).unwrap();
    assert!(error.contains("Input/output error"), "{error}");
    assert_eq!(cluster.sh(&format!("cat ${other}/f")), "");
}

/// A process that maps an uncached page of a file in the mount over its own command line. Reading
/// its `/proc/PID/cmdline` therefore sends a read request to the daemon.
const MAPPED_CMDLINE: &str = "
import ctypes, fcntl, os, sys
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p] + [ctypes.c_size_t] * 4 + [ctypes.c_long]
page = os.open(sys.argv[1] + '/page', os.O_RDONLY)
lock = os.open(sys.argv[1] + '/f', os.O_RDWR)
arguments = int(open('/proc/self/stat').read().rsplit(')', 1)[1].split()[45])
# MAP_PRIVATE and MAP_FIXED.
where = libc.mmap(arguments & ~4095, 4096, 1, 0x12, page, 0)
assert where == arguments & ~4095
fcntl.flock(lock, fcntl.LOCK_EX)
print(os.stat(sys.argv[1] + '/f').st_size, flush=True)
# Skip the normal exit, which may need data that the mapping has replaced.
os._exit(0)
";

/// The daemon reads a locker's command line for `.keepfs/locks`. No request may wait for that read,
/// which could deadlock.
#[test]
fn a_command_line_mapped_from_the_mount_blocks_no_request() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("echo x > $a/f; head -c 4096 /dev/zero | tr '\\0' m > $b/page; cat $a/f");
    let script = cluster.dir.path().join("described.py");
    std::fs::write(&script, MAPPED_CMDLINE).unwrap();

    // The pointers to the extra arguments fill a page, which keeps stack frames out of the mapping.
    let result = cluster.try_sh(&format!("python3 {} $a $(seq 600)", script.display()), SOON);
    assert_eq!((result.code, result.out.trim()), (Some(0), "2"), "{result:?}");
}

/// L5: command lines may contain secrets, so only root and the same user see them. Concurrent
/// readers never get another user's listing.
#[test]
fn command_lines_are_shown_to_root_and_their_own_user() {
    if !can_mount() || !support::is_root() || !has_programs(&["flock", "setpriv"]) {
        return;
    }
    let cluster = HOST.cluster(1);
    cluster.sh("touch $a/root; mkdir -m 777 $a/d; chmod 711 $a/..");
    let nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups";
    let hold = |file: &str| format!("flock $a/{file} -c 'sleep 60 # secret-of-{file}'");
    let _root = cluster.background(&hold("root"));
    let _other = cluster.background(&format!("{nobody} sh -c \"{}\"", hold("d/nobody")));
    eventually("both locks are held", SOON, || holders(&cluster) == "2");
    let list = "grep -o 'secret-of-[a-z/]*\\|-$' $a/.keepfs/locks";
    let list_concurrently = |run_as: &str| {
        format!("for i in $(seq 20); do {run_as} {list} & done | sort | uniq -c | sort -k2 | xargs")
    };
    let as_root = cluster.sh(&format!("{list} | sort | xargs"));
    assert_eq!(as_root.trim(), "secret-of-d/nobody secret-of-root");
    for _ in 0..2 {
        assert_eq!(cluster.sh(&list_concurrently(nobody)).trim(), "20 - 20 secret-of-d/nobody");
    }
    assert_eq!(
        cluster.sh(&list_concurrently("")).trim(),
        "20 secret-of-d/nobody 20 secret-of-root"
    );
}

/// L10: only the host that holds a fence's lock can change the fenced subtree.
#[test]
fn a_fence_keeps_out_every_host_that_does_not_hold_the_lock() {
    if !can_mount() || !has_programs(&["flock", "setfattr", "getfattr"]) {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("mkdir -p $a/conf/d; echo old > $a/conf/d/f; touch $a/db");
    cluster.sh("setfattr -n user.keepfs.fence -v /db $a/conf");
    let fence = "getfattr --only-values -n user.keepfs.fence $b/conf 2> /dev/null";
    assert_eq!(cluster.sh(fence), "/db");
    let assert_fenced = |script: &str| {
        let result = cluster.try_sh(script, SOON);
        assert!(result.code != Some(0) && result.err.contains("No locks available"), "{result:?}");
    };
    assert_fenced("echo new > $a/conf/d/f");
    let holder = cluster.background("export a; flock $a/db sleep 60");
    eventually("a holds the lock", SOON, || holders(&cluster) == "1");
    cluster.sh("echo new > $a/conf/d/f; mkdir $a/conf/e");
    assert_fenced("echo late > $b/conf/d/f");
    assert_fenced("rm $b/conf/d/f");
    assert_fenced("mv $b/conf $b/away");
    cluster.sh("echo free > $b/f");
    drop(holder);
    cluster.sh("export b; flock $b/db sh -c 'cat $b/conf/d/f; echo last > $b/conf/d/f'");
    assert_fenced("echo late > $a/conf/d/f");
    cluster.sh("setfattr -x user.keepfs.fence $a/conf; echo anyone > $a/conf/d/f");
}

/// L9: `close` succeeds without a quorum, and the lock is released when the quorum returns.
#[test]
fn closing_without_a_quorum_releases_the_lock_later() {
    if !can_mount() || !has_programs(&["flock", "awk"]) {
        return;
    }
    let mut cluster = HOST.cluster(2);
    cluster.sh("touch $a/f");
    let script = "exec 9<$a/f; flock 9; while [ ! -e $a/../go ]; do sleep 0.05; done; \
                  exec 9<&-; touch $a/../closed; sleep 60";
    let _holder = cluster.background(script);
    eventually("a holds the lock", SOON, || holders(&cluster) == "1");
    cluster.voter(1).signal(libc::SIGSTOP);
    std::fs::write(cluster.dir.path().join("go"), "").unwrap();
    let closed = cluster.dir.path().join("closed");
    eventually("the descriptor is closed", SOON, || closed.exists());
    std::thread::sleep(support::cluster::op_timeout() + Duration::from_secs(2));
    cluster.voter(1).signal(libc::SIGCONT);
    cluster.wait_ready();
    cluster.sh("flock -w 20 $b/f true");
}

/// L10: a fence requires a lock on the whole file, and covers a file that has many hard links
/// outside it.
#[test]
fn a_partial_lock_or_hard_links_do_not_bypass_a_fence() {
    if !can_mount() || !has_programs(&["setfattr", "python3"]) {
        return;
    }
    let cluster = HOST.cluster(1);
    let script = r#"cd $a; mkdir conf; touch db f
        for i in $(seq 70); do ln f before$i; done; ln f conf/f
        for i in $(seq 70); do ln f after$i; done
        setfattr -n user.keepfs.fence -v /db conf
        echo x >>f || echo refused
        for bytes in 1 0; do
            python3 -c "import fcntl, os; db = open('db', 'a'); \
                fcntl.lockf(db, fcntl.LOCK_EX, $bytes); os.mkdir('conf/$bytes')" || true
        done; ls conf"#;
    assert_eq!(cluster.sh(script), "refused\n0\nf");
}
