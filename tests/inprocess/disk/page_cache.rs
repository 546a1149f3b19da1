//! What a killed process has left only in the page cache must be durable before its successor
//! relies on it.

use super::{entry, identity, newest_file};
use crate::support::disk::{self, Filesystem, can_make_disks};
use keepfs::backup::file_id::{FileId, FileKind};
use keepfs::backup::store::Store;
use keepfs::disk::{DataDirectory, Disk, FaultInjector, FileOperation, LogWrite, RaftLog};
use keepfs::replica::SnapshotMark;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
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

/// Replaces a file by a copy whose content is not synced.
fn rewrite(path: &Path) {
    let content = fs::read(path).unwrap();
    fs::remove_file(path).unwrap();
    fs::write(path, content).unwrap();
    fs::File::open(path.parent().unwrap()).unwrap().sync_all().unwrap();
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

#[test]
fn an_identity_that_was_read_survives_a_power_cut() {
    on_each_filesystem(|disk| {
        let first = disk.mount.join("first");
        let path = disk.mount.join("data");
        DataDirectory::open(&first).unwrap().write_identity(&identity("a")).unwrap();
        rewrite(&first.join("identity"));
        fs::rename(&first, &path).unwrap();

        cut_power(disk, DataDirectory::open(&path).unwrap());

        assert_eq!(DataDirectory::identity_in(&path).unwrap(), Some(identity("a")));
    });
}

#[test]
fn a_snapshot_that_was_listed_survives_a_power_cut() {
    on_each_filesystem(|disk| {
        let path = disk.mount.join("data");
        let directory = DataDirectory::open(&path).unwrap();
        let mark = SnapshotMark { index: 7, term: 1, ..SnapshotMark::default() };
        let file = directory.snapshots().unwrap().write(&mark, |to| to.write_all(b"tree")).unwrap();
        let content = fs::read(&file.path).unwrap();
        rewrite(&file.path);

        assert_eq!(directory.snapshots().unwrap().list().unwrap().len(), 1);
        cut_power(disk, directory);

        assert_eq!(fs::read(&file.path).unwrap(), content);
    });
}

/// B1. A receipt needs a verification, which a file gets when it is written or read back.
#[test]
fn a_verified_pack_survives_a_power_cut_in_a_directory_that_was_not_synced() {
    const CONTENT: &[u8] = b"pack";
    let id = FileId::of(CONTENT);
    let open = |root: &Path| Store::open(root, Duration::MAX, Arc::default()).unwrap();

    on_each_filesystem(|disk| {
        let first = disk.mount.join("first");
        let second = disk.mount.join("second");
        open(&first.join("repository")).write(FileKind::Pack, id, &[CONTENT]).unwrap();
        let pack = first.join("repository").join(FileKind::Pack.path(id));
        rewrite(&pack);
        fs::File::open(&pack).unwrap().sync_all().unwrap();
        fs::rename(&first, &second).unwrap();

        let store = open(&second.join("repository"));
        assert!(store.proven(FileKind::Pack, id).is_none());
        assert!(store.prove(FileKind::Pack, id).unwrap());
        cut_power(disk, store);

        assert_eq!(open(&second.join("repository")).read(FileKind::Pack, id).unwrap(), CONTENT);
    });
}
