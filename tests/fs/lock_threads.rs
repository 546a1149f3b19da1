//! Concurrent lock requests from threads of one process, while paused followers delay all commits.

use crate::support::cluster::{Cluster, LONG_TIMEOUTS, quoted};
use crate::support::{can_mount, has_programs};
use std::time::Duration;

/// Python helpers for the scripts. `here` and `there` are the same file on the leader's mount and
/// on a follower's.
const PRELUDE: &str = "
import fcntl, os, signal, sys, threading, time
here, there, *followers = sys.argv[1:]
def is_stopped(pid): return '(stopped)' in open(f'/proc/{pid}/status').read()
def signal_followers(number):
    for pid in followers: os.kill(int(pid), number)
    # Threads keep running until one of them has taken the signal.
    while number == signal.SIGSTOP and not all(map(is_stopped, followers)): time.sleep(0.01)
def opened(path): return os.open(path, os.O_RDWR | os.O_CREAT)
def in_thread(*call):
    thread = threading.Thread(target=call[0], args=call[1:])
    thread.start()
    time.sleep(0.1)
    return thread
";

/// Runs a Python script against a new cluster, and asserts that it succeeds.
fn run_script(script: &str) {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let cluster = Cluster::start_with(3, LONG_TIMEOUTS);
    let leader = cluster.leader(0);
    let [here, one, other] = [0, 1, 2].map(|next| &cluster.replicas[(leader + next) % 3]);
    let script = quoted(format!("{PRELUDE}{script}").as_ref());
    let (files, pids) = (format!("${}/f ${}/f", here.name, one.name), [one.pid(), other.pid()]);
    let command = format!("python3 -c {script} {files} {} {}", pids[0], pids[1]);
    let result = cluster.try_sh(&command, Duration::from_secs(90));
    assert_eq!(result.code, Some(0), "{result:?}");
}

/// L1, L9: an interrupted thread does not release the lock that another thread was granted.
///
/// The log orders the first thread's grant, then the second thread's, then the first thread's
/// cancellation.
#[test]
fn an_interrupted_thread_does_not_release_the_lock_of_another_thread() {
    run_script(
        "
holder, own = opened(here), opened(here)
fcntl.flock(holder, fcntl.LOCK_EX)
def interfere():
    locks = os.path.dirname(here) + '/.keepfs/locks'
    while open(locks).read().count('\\n/f ') < 2: time.sleep(0.05)
    time.sleep(0.5)
    signal_followers(signal.SIGSTOP)
    in_thread(fcntl.flock, holder, fcntl.LOCK_UN)
    second = in_thread(fcntl.lockf, own, fcntl.LOCK_EX)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    time.sleep(0.5)
    signal_followers(signal.SIGCONT)
    second.join()
signal.signal(signal.SIGINT, signal.default_int_handler)
others = in_thread(interfere)
try: fcntl.lockf(own, fcntl.LOCK_EX)
except KeyboardInterrupt: others.join()
os.write(own, b'after all that')
try: fcntl.lockf(opened(there), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError: sys.exit(0)
sys.exit('two hosts hold the lock')
",
    );
}

/// E6: a process can be killed while its threads' lock requests are queued behind each other.
#[test]
fn threads_with_queued_lock_requests_can_be_killed() {
    run_script(
        "
own = opened(here)
signal_followers(signal.SIGSTOP)
asked, tell = os.pipe()
if not (child := os.fork()):
    for byte in range(8): in_thread(fcntl.lockf, own, fcntl.LOCK_EX, 1, 2 * byte)
    os.write(tell, b'x')
    time.sleep(100)
os.read(asked, 1)
os.kill(child, signal.SIGKILL)
killed = time.monotonic()
os.wait()
took = time.monotonic() - killed
signal_followers(signal.SIGCONT)
assert took < 5, took
",
    );
}

/// L1: a child closes the last copy of a formerly locked descriptor while the parent's request on
/// another descriptor is pending. The parent keeps its lock.
#[test]
fn a_late_close_by_a_child_does_not_release_the_lock_of_its_parent() {
    run_script(
        "
os.write(opened(there), b'text')
inherited = os.open(here, os.O_RDONLY)
for how in fcntl.LOCK_SH, fcntl.LOCK_UN: fcntl.lockf(inherited, how, 1)
if not (child := os.fork()): time.sleep(100)
os.close(inherited)
own = opened(here)
signal_followers(signal.SIGSTOP)
request = in_thread(fcntl.lockf, own, fcntl.LOCK_EX)
os.kill(child, signal.SIGKILL)
time.sleep(0.2)
signal_followers(signal.SIGCONT)
request.join()
os.write(own, b'after all that')
try: fcntl.lockf(opened(there), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError: sys.exit(0)
sys.exit('two hosts hold the lock')
",
    );
}
