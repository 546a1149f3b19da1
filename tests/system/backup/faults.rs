//! Tests of backup jobs under crashes, clock jumps and large inputs. Every snapshot that is listed
//! as complete must remain readable.

use super::fixture::BackupFixture;
use super::monitoring::peak_memory;
use crate::support::cluster::Cluster;
use crate::support::stepping::with_points;
use crate::support::{can_mount, detach, has_programs};
use std::fs;
use std::time::Duration;

const VERIFY_ALL: &str = r#"$k backup list --json --at $b | jq -r '.[] | select(.state == "complete").snapshot' |
    while read -r name; do $k backup verify web@$name --at $b; done"#;

/// B3, B11: a crash at any point of a job loses no snapshot and leaves no unreadable complete one.
#[test]
fn an_owner_is_killed_at_every_stage() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::on(Cluster::start_with(3, with_points()));
    let run = "head -c 4000000 /dev/urandom > $s/large; echo full > $a$n/run";
    runs.sh(&format!("echo full path=$s > $a$n/strategy; {run}"));

    for (point, added) in [
        ("RunBegun", 0),
        ("FileStaged", 0),
        ("SnapshotWritten", 0),
        ("SnapshotCopied", 0),
        ("SnapshotRecorded", 1),
        ("RunStored", 1),
    ] {
        runs.until("$k member transfer b --at $b");
        let before = runs.snapshots();
        runs.cluster.crash_at(0, point, &runs.script(run));

        assert_eq!(runs.snapshots(), before + added, "{point}");
        runs.sh(VERIFY_ALL);
        runs.cluster.run(&[0]);
        runs.cluster.wait_ready();
    }
    runs.sh(&format!("{run}; diff -r $s $c$n/snapshots/latest/files$s"));
}

/// B20, B11: clock jumps do not end a grace period, and an increment works without its parent.
#[test]
fn backups_survive_clock_jumps_and_a_missing_parent() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let (runs, offset) = BackupFixture::with_clock(3);
    let run = "date +%N > $s/one; echo increment > $b$n/run; echo yes > $b$n/prune";
    runs.sh(&format!("echo \"increment path=$s keep='last 2'\" > $a$n/strategy; {run}"));
    for jump in ["+3y", "-3y"] {
        fs::write(&offset, jump).unwrap();
        runs.sh(&format!("sleep 3; {run}; {VERIFY_ALL}"));
        runs.sh("cmp $s/one $c$n/snapshots/latest/files$s/one");
    }
    let kept = "ls $s/../data/a/backup/node/web/snapshots | wc -l";
    assert_eq!(runs.sh(kept), "3", "a clock jump ended a grace period");
    assert_eq!(runs.sh("ls $a$n/snapshots | cut -c1-4 | sort -u | wc -l"), "3");

    runs.sh("rm -f $s/../data/*/backup/node/web/{snapshots,pending}/*; echo increment > $b$n/run");
    runs.sh("$k backup restore web:$s $s.back --at $c; diff -r $s $s.back");
}

/// B21: `latest` follows the commit order of snapshots made within one second.
#[test]
fn the_last_snapshot_within_a_second_is_the_latest() {
    if !can_mount() {
        return;
    }
    BackupFixture::start().sh("for i in $(seq 20); do
            echo $i > $a$n/backup
            test $(cat $b$n/snapshots/latest/stream) = $i
            test $($k backup restore web - --at $c) = $i
        done");
}

/// The memory that a daemon may use for a stream (B1), and in addition for each file, in bytes.
const STREAM_MEMORY: u64 = 160_000_000;
const FILE_MEMORY: u64 = 100;

/// B1: backs up 10,000 files and a stream of 200 MB, times `KEEPFS_TEST_SIZE`, in bounded memory.
#[test]
fn many_files_and_a_stream_larger_than_the_disk_use_bounded_memory() {
    if !can_mount() || !crate::support::can_make_namespaces() {
        return;
    }
    let size: u64 = std::env::var("KEEPFS_TEST_SIZE").map_or(1, |it| it.parse().unwrap());
    let runs = BackupFixture::start();
    let small = SmallDisk(runs.cluster.replicas[0].data.join("backup/repository"));
    runs.sh(&format!("mount -t tmpfs -o size={}m small {}", 40 + 4 * size, small.0.display()));
    let files = size * 10_000;
    for number in 0..files {
        let directory = runs.cluster.dir.path().join(format!("files/{}", number / 1000));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(number.to_string()), number.to_string()).unwrap();
    }
    let peak_after = |script: &str| {
        let ran = runs.cluster.try_sh(&runs.script(script), Duration::from_secs(300 + 20 * size));
        assert_eq!(ran.code, Some(0), "{ran:?}");
        peak_memory(runs.cluster.replicas[0].pid())
    };
    let streamed = peak_after(&format!(
        "head -c 10000000 /dev/urandom > $s.part
         stream() {{ for i in $(seq {}); do cat $s.part; done; }}
         stream | cat > $a$n/backup; stream | cmp - $b$n/backup",
        size * 20,
    ));
    assert!(streamed <= STREAM_MEMORY, "{streamed} bytes of memory for the stream");
    let stored = peak_after(
        "echo full path=$s > $a$n/strategy; echo full > $a$n/run
         $k backup restore web:$s $s.back --at $c; diff -r $s $s.back",
    );
    assert!(stored <= STREAM_MEMORY + files * FILE_MEMORY, "{stored} bytes for {files} files");
}

/// A tmpfs that is detached on drop.
struct SmallDisk(std::path::PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        detach(&self.0);
    }
}
