//! Tests that a slow or stuck observer does not hold up the other hosts.

use crate::support::cluster::{Cluster, Replica, Settings};
use crate::support::needs::needs;
use crate::support::system::load_pages;
use crate::support::threads::{StoppedThread, thread_id};
use crate::support::zookeeper::{Client, Mode, start_cluster_as};
use crate::support::{KEEPFS, can_mount, eventually};
use rustix::fs::Dir;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the slow observer stands still at a time.
const PAUSE: Duration = Duration::from_millis(400);

/// A write that waits for a stopped observer does not return until it continues.
const PATIENT: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_VISIBILITY_TIMEOUT", "10s"),
];

fn times_logged(host: &Replica, text: &str) -> usize {
    fs::read_to_string(host.log()).unwrap().matches(text).count()
}

/// Returns whether `work` finishes while `host` is stopped for [`PAUSE`]. Waits for it either way.
fn finishes_without(host: &Replica, work: impl FnOnce() + Send) -> bool {
    let (running, finished) = crossbeam_channel::bounded(1);
    host.signal(libc::SIGSTOP);
    thread::scope(|scope| {
        scope.spawn(|| {
            work();
            running.send(()).unwrap();
        });
        let has_finished = finished.recv_timeout(PAUSE).is_ok();
        host.signal(libc::SIGCONT);
        has_finished
    })
}

fn number_in(file: &File) -> u64 {
    let mut digits = [0; 4];
    file.read_exact_at(&mut digits, 0).unwrap();
    str::from_utf8(&digits).unwrap().parse().unwrap()
}

/// Writes the next number to a file, a znode and a name, and returns it.
fn write_next(cluster: &Cluster, client: &mut Client) -> u64 {
    let number = number_in(&File::open(cluster.path(0, "f")).unwrap()) + 1;
    let name = |number| cluster.path(0, &format!("d/{number}"));
    fs::write(cluster.path(0, "f"), number.to_string()).unwrap();
    client.set("/x", number.to_string().as_bytes());
    fs::rename(name(number - 1), name(number)).unwrap();
    number
}

/// C1, C2: writers stop waiting for an observer that stays slow, yet every kind of read on it is
/// current. It caches again by itself.
#[test]
fn a_slow_observer_pays_with_its_own_reads() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster_as(Path::new(KEEPFS), 1, PATIENT);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/x", b"1000", Mode::Persistent);
    cluster.sh("printf 1000 > $a/f; mkdir $a/d; touch $a/d/1000");
    cluster.add_observer(None, Vec::new());

    let observer = &cluster.replicas[1];
    let open = |path: &str| File::open(cluster.path(1, path)).unwrap();
    let exists = |number: u64| cluster.path(1, &format!("d/{number}")).exists();
    let file = open("f");
    let mut directory = Dir::new(open("d")).unwrap();
    let mut reads: [&mut dyn FnMut(u64); 5] = [
        &mut |number| assert_eq!(number_in(&open("zk/x")), number),
        &mut |number| assert!(exists(number) && !exists(number - 1) && !exists(number + 1)),
        &mut |_| {
            let expected = fs::metadata(cluster.path(0, "f")).unwrap().modified().unwrap();
            assert_eq!(file.metadata().unwrap().modified().unwrap(), expected);
        },
        &mut |number| assert_eq!(number_in(&file), number),
        &mut |number| {
            directory.rewind();
            let last = directory.by_ref().last().unwrap().unwrap();
            assert_eq!(last.file_name().to_str().unwrap(), number.to_string());
        },
    ];
    reads.iter_mut().for_each(|read| read(1000));
    assert!(!finishes_without(observer, || _ = write_next(&cluster, &mut client)));

    // One kind at a time, because any read that catches up would cover for the others.
    for read in &mut reads {
        eventually("writes do not wait for the observer", TIMEOUT, || {
            finishes_without(observer, || _ = write_next(&cluster, &mut client))
        });
        (0..10).for_each(|_| read(write_next(&cluster, &mut client)));
    }
    assert_eq!(times_logged(observer, "stops caching"), 1);
    let is_unawaited = finishes_without(observer, || _ = write_next(&cluster, &mut client));
    assert!(!is_unawaited, "the kernel has cached the last listing");

    eventually("the observer caches again", TIMEOUT, || times_logged(observer, "caches again") > 0);
    let mut client = Client::connect(cluster.zookeeper(0));
    reads.iter_mut().for_each(|read| read(write_next(&cluster, &mut client)));
    eventually("the kernel answers without the daemon", TIMEOUT, || {
        finishes_without(observer, || assert!(!exists(0)))
    });
    assert!(!finishes_without(observer, || _ = client.set("/x", b"")));
}

/// Opening a FIFO for writing blocks, like any write to a hung disk.
#[test]
fn an_observer_whose_cache_hangs_keeps_working() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_with(1, PATIENT);
    let cache = cluster.dir.path().join("cache").display().to_string();
    cluster.add_observer(None, vec!["--cache".into(), cache.clone()]);

    cluster.sh(&format!("mkfifo {cache}/fifo; mv {cache}/fifo {cache}/current"));
    let wchan = format!("/proc/{}/wchan", thread_id(&cluster.replicas[1], "cache"));
    eventually("the cache's writer hangs", TIMEOUT, || {
        matches!(&*fs::read_to_string(&wchan).unwrap(), "wait_for_partner" | "fifo_open")
    });

    let script = "echo 1 > $a/f; flock $b/f cat $b/f; echo 2 > $b/f; flock $a/f cat $a/f";
    assert_eq!(cluster.sh(script), "1\n2");
}

/// C6: an observer that cannot deliver a grant loses its place in the queue, and rejoins by itself.
#[test]
fn an_observer_that_shows_no_changes_holds_no_queue() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_observer(None, Vec::new());
    cluster.sh("touch $a/held; echo 1 > $a/f");
    load_pages(&cluster.path(1, "f"));
    let held = File::open(cluster.path(0, "held")).unwrap();
    held.lock().unwrap();
    let _waiter = cluster.background("flock $b/held true");
    eventually("the observer waits for the lock", TIMEOUT, || {
        cluster.sh("grep -c ^/held $a/.keepfs/locks") == "2"
    });

    let invalidator = StoppedThread::new(thread_id(&cluster.replicas[1], "mount-notify"));
    if !needs("ptrace", invalidator.is_some()) {
        return;
    }
    let _writer = cluster.background("echo 2 > $a/f");
    invalidator.iter().for_each(StoppedThread::run_to_writev);
    held.unlock().unwrap();
    eventually("the lock is free", TIMEOUT, || held.try_lock().is_ok());
    assert_eq!(times_logged(&cluster.replicas[1], "stops renewing its session"), 1);

    drop(invalidator);
    cluster.replicas[1].wait_ready();
    assert_eq!(cluster.sh("flock $b/f cat $b/f"), "2");
}
