//! Bounds the work that a daemon does for a reader, in counts and not in time.
//!
//! On a busy machine, the kernel's cache expires more often during a round, so one round within the
//! bound suffices.

use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::probe::{Field, Probe};
use crate::support::{can_mount, eventually, has_programs};
use rustix::fs::{FlockOperation, fcntl_lock};
use std::fs::{self, File};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const CALLS: u64 = 100;

/// Repeats `round` until it raises `count` by at most `max`, but raises it.
fn assert_costs(max: u64, count: impl Fn() -> u64, round: impl Fn()) {
    eventually(&format!("a round costs at most {max}"), TIMEOUT, || {
        let before = count();
        round();

        let spent = count() - before;
        println!("a round costs {spent}");
        (1..=max).contains(&spent)
    });
}

/// Runs `setup` on a new replica, and bounds the FUSE requests of `script`.
fn assert_requests(max: u64, setup: &str, script: &str) {
    if !can_mount() || !has_programs(&["cc", "getfattr"]) {
        return;
    }
    let probe = Probe::counting();
    let cluster = Cluster::start_with(1, probe.added_to(LONG_TIMEOUTS));
    let scratch = cluster.dir.path().display();
    cluster.sh(&format!("s={scratch}/files; {setup}"));

    let count = || probe.sum(&[cluster.replicas[0].pid()], Field::FuseRequests);
    assert_costs(max, count, || drop(cluster.sh(&format!("s={scratch}/files; {script}"))));
}

#[test]
fn the_path_into_a_snapshot_is_not_looked_up_for_each_file() {
    let setup = "mkdir $s $a/backup/node/web; touch $s/f; cd $a/backup/node/web
        echo full path=$s > strategy; echo full > run";
    let script = format!(
        "for _ in {{1..{CALLS}}}; do test -f $a/backup/node/web/snapshots/latest/files$s/f; done"
    );
    assert_requests(CALLS / 2, setup, &script);
}

/// They are a GETATTR of the directory, LOOKUP, OPEN, READ and RELEASE.
#[test]
fn reading_a_file_in_the_history_takes_five_requests() {
    let setup = "echo text > $a/f; getfattr --only-values -n user.keepfs.zxid $a > $s";
    let script =
        format!("cd $a/.keepfs/history/$(cat $s); grep text{}", " f".repeat(CALLS as usize));
    assert_requests(5 * CALLS + CALLS / 2, setup, &script);
}

#[test]
fn a_shared_lock_does_not_read_about_the_other_open_files() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(1, LONG_TIMEOUTS);
    cluster.sh("touch $a/f $a/other");
    let open = |name| File::open(cluster.path(0, name)).unwrap();
    let _others = Vec::from_iter((0..CALLS).map(|_| open("other")));
    let file = open("f");

    let reads = || {
        let counts = fs::read_to_string(format!("/proc/{}/io", cluster.replicas[0].pid())).unwrap();
        counts.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok()).unwrap()
    };
    assert_costs(CALLS, reads, || fcntl_lock(&file, FlockOperation::LockShared).unwrap());
}
