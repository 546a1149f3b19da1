//! What a killed process has left only in the page cache must be durable before its successor
//! relies on it.

use super::{entry, newest_file};
use crate::support::disk::{self, Filesystem, can_make_disks};
use keepfs::disk::{Disk, FaultInjector, FileOperation, LogWrite, RaftLog};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

/// An entry of this size goes through the page cache, and no zeros follow it.
const LARGE_BYTES: usize = 300_000;

/// Runs `test` on an empty disk of each filesystem.
fn on_each_filesystem(test: impl Fn(&disk::Disk)) {
    if !can_make_disks() {
        return;
    }

    for filesystem in [Filesystem::Ext4, Filesystem::Xfs] {
        let directory = tempfile::tempdir().unwrap();
        test(&disk::Disk::new(directory.path().join("disk"), filesystem));
    }
}

/// Cuts the power while `user` has its files open.
fn cut_power<T>(disk: &disk::Disk, user: T) {
    disk.fail();
    drop(user);
    disk.repair();
}

fn append_large(log: &RaftLog, index: u64) -> io::Result<()> {
    log.write(&[LogWrite { entries: vec![entry(index, 1, LARGE_BYTES)], ..LogWrite::default() }])
}

/// F1.
#[test]
fn a_recovered_entry_survives_a_power_cut() {
    on_each_filesystem(|disk| {
        let path = disk.mount.join("log");
        let is_killed = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_killed);
        let faults: FaultInjector = Arc::new(move |operation, _| {
            let stops = operation == FileOperation::Sync && flag.load(Ordering::Relaxed);
            if stops { Err(io::Error::other("killed")) } else { Ok(()) }
        });
        let log = RaftLog::open_with_faults(&path, Some(faults)).unwrap();
        append_large(&log, 1).unwrap();
        is_killed.store(true, Ordering::Relaxed);
        append_large(&log, 2).unwrap_err();
        drop(log);

        let log = RaftLog::open(&path).unwrap();
        assert_eq!(log.state().span, Some((1, 2)));
        cut_power(disk, log);

        assert_eq!(RaftLog::open(&path).unwrap().state().span, Some((1, 2)));
    });
}

/// F1.
#[test]
fn an_entry_that_is_cached_but_not_on_the_disk_is_not_recovered() {
    on_each_filesystem(|disk| {
        let path = disk.mount.join("log");
        let log = RaftLog::open(&path).unwrap();
        append_large(&log, 1).unwrap();
        append_large(&log, 2).unwrap();
        drop(log);

        let file = newest_file(&path);
        let cached = fs::read(&file).unwrap();
        disk.lose_block(&file, (LARGE_BYTES + LARGE_BYTES / 2) as u64);
        assert!(fs::read(&file).unwrap() == cached);

        assert_eq!(RaftLog::open(&path).unwrap().state().span, Some((1, 1)));
    });
}
