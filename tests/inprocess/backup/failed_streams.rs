//! Streams that fail leave no snapshot, and do not block the next stream.

use super::harness::cluster::{BackupCluster, bytes, eventually, put, wait};
use keepfs::backup::RusticEngine;
use keepfs::backup::engine::{Archived, Engine, Label, StreamReader, WriteObserver};
use keepfs::backup::file_id::FileId;
use keepfs::backup::model::credentials::Credentials;
use keepfs::backup::repository::Repository;
use keepfs::backup_api::streams::StreamStore;
use keepfs::cluster::Failure;
use keepfs::error::Error;
use keepfs::tree::Refusal;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Asserts that no snapshot is recorded or pending, and that the next stream succeeds.
fn assert_clean_failure(world: &BackupCluster) {
    assert!(world.manifests().is_empty());
    eventually("the next stream is stored", || match world.write(0, b"the next one") {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => false,
        result => result.map(|()| true).unwrap(),
    });
    assert_eq!(world.manifests().len(), 1);
    for replica in 0..3 {
        eventually("the replica has one snapshot", || world.files(replica, "snapshots").len() == 1);
        assert_eq!(world.read(replica).unwrap(), b"the next one");
    }
    assert!(world.files(0, "pending").is_empty());
    assert!(world.files(0, "aside").is_empty());
}

#[test]
fn a_dropped_stream_leaves_no_snapshot() {
    let world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &bytes(10, 20 << 20)).unwrap();
    drop(sink);
    assert_clean_failure(&world);
}

#[test]
fn an_aborted_stream_leaves_no_snapshot() {
    let world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &bytes(11, 20 << 20)).unwrap();
    sink.abort("its writer was killed");
    assert_clean_failure(&world);
}

#[test]
fn a_stream_with_a_hole_fails() {
    let world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, b"front").unwrap();
    let hole = put(&mut *sink, 6, b"after a hole");
    assert_eq!(hole.unwrap_err().raw_os_error(), Some(libc::ESPIPE));
    assert_eq!(put(&mut *sink, 5, b"x").unwrap_err().raw_os_error(), Some(libc::EIO));
    assert_eq!(wait(|done| sink.finish(done)).unwrap_err().raw_os_error(), Some(libc::EIO));
    assert_clean_failure(&world);
}

#[test]
fn an_empty_stream_fails() {
    let world = BackupCluster::new();
    let empty = world.write(0, b"");
    assert_eq!(empty.unwrap_err().raw_os_error(), Some(libc::ENODATA));
    assert_clean_failure(&world);
}

#[test]
fn a_stream_fails_when_the_daemon_stops() {
    let mut world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &bytes(12, 20 << 20)).unwrap();
    world.restart(0);
    assert!(wait(|done| sink.finish(done)).is_err());
    assert_clean_failure(&world);
}

#[test]
fn a_stream_fails_with_too_few_peers() {
    let world = BackupCluster::new();
    world.network.down.lock().unwrap().extend(["b", "c"]);
    let result = world.write(0, &bytes(13, 4 << 20));
    assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::ENOTCONN));
    assert!(world.files(0, "pending").is_empty());
    world.network.down.lock().unwrap().clear();
    assert_clean_failure(&world);
}

#[test]
fn a_stream_fails_if_its_manifest_is_not_committed() {
    let world = BackupCluster::new();
    world.tree.fail_next_record(Failure::Refused(Refusal::NotPermitted));
    let refused = world.write(0, b"refused");
    assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::EPERM));
    assert_clean_failure(&world);
}

#[test]
fn an_unwritable_repository_fails_the_write() {
    let world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, b"front").unwrap();
    // Every file is first written to this directory.
    let temp_dir = world.repository(0).join("aside");
    eventually("the repository is created", || world.repository(0).join("config").exists());
    eventually("the temporary directory is empty", || std::fs::remove_dir(&temp_dir).is_ok());
    std::fs::write(&temp_dir, b"in the way").unwrap();
    let errno = |result: io::Result<()>| result.unwrap_err().raw_os_error();
    let refused = put(&mut *sink, 5, &bytes(14, 200 << 20));
    assert_eq!(errno(refused), Some(libc::ENOTDIR));
    assert_eq!(errno(put(&mut *sink, 5, b"once more")), Some(libc::ENOTDIR));
    assert_eq!(errno(wait(|done| sink.finish(done)).map(drop)), Some(libc::ENOTDIR));
    std::fs::remove_file(&temp_dir).unwrap();
    std::fs::create_dir(&temp_dir).unwrap();
    assert_clean_failure(&world);
}

#[test]
fn an_unwritable_repository_fails_the_close() {
    let world = BackupCluster::new();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, b"less than a pack").unwrap();
    let temp_dir = world.repository(0).join("aside");
    eventually("the repository is created", || world.repository(0).join("config").exists());
    eventually("the temporary directory is empty", || std::fs::remove_dir(&temp_dir).is_ok());
    std::fs::write(&temp_dir, b"in the way").unwrap();
    let refused = wait(|done| sink.finish(done));
    assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::ENOTDIR));
    std::fs::remove_file(&temp_dir).unwrap();
    std::fs::create_dir(&temp_dir).unwrap();
    assert_clean_failure(&world);
}

/// An engine that panics once while its flag is set. `archive` panics in a worker thread, as
/// `rustic_core` does on unreadable data.
struct PanickingEngine(AtomicBool);

impl Engine for PanickingEngine {
    fn create(&self) -> Result<Credentials, Error> {
        RusticEngine.create()
    }

    fn archive(
        &self,
        repository: &Arc<Repository>,
        mut stream: Box<dyn Read + Send>,
        label: &Label,
        follower: Arc<dyn WriteObserver>,
    ) -> Result<Archived, Error> {
        if self.0.swap(false, Ordering::Relaxed) {
            let worker = std::thread::spawn(move || {
                stream.read_exact(&mut [0; 1000]).unwrap();
                panic!("a blob of the index is not there");
            });
            worker.join().unwrap();
        }
        RusticEngine.archive(repository, stream, label, follower)
    }

    fn packs(&self, repository: &Repository, index: FileId) -> Result<Arc<[FileId]>, Error> {
        RusticEngine.packs(repository, index)
    }

    fn open(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn StreamReader>, Error> {
        if self.0.swap(false, Ordering::Relaxed) {
            panic!("a blob of the index is not there");
        }
        RusticEngine.open(repository, snapshot)
    }
}

#[test]
fn an_engine_panic_becomes_eio() {
    let engine = Arc::new(PanickingEngine(AtomicBool::new(true)));
    let world = BackupCluster::with_engine(engine.clone());
    let error = world.write(0, &bytes(15, 20 << 20)).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EIO));
    assert_clean_failure(&world);
    engine.0.store(true, Ordering::Relaxed);
    assert_eq!(world.read(0).unwrap_err().raw_os_error(), Some(libc::EIO));
    assert_eq!(world.read(0).unwrap(), b"the next one");
}
