//! Repair of repository files that are missing, truncated or corrupt, on one replica or on all.

use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually, put, wait};
use keepfs::backup::file_id::FileId;
use keepfs::backup_api::streams::StreamStore;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Every kind of file in a repository.
const KINDS: [&str; 5] = ["data", "index", "snapshots", "keys", "config"];

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Short,
    Flipped,
}

const DAMAGES: [Damage; 3] = [Damage::Missing, Damage::Short, Damage::Flipped];

impl Damage {
    fn apply(self, file: &Path) {
        // A file that was damaged earlier may have been quarantined since it was listed.
        let Ok(mut content) = fs::read(file) else { return };
        let middle = content.len() / 2;
        match self {
            Damage::Missing => return drop(fs::remove_file(file)),
            Damage::Short => content.truncate(middle),
            Damage::Flipped => content[middle] ^= 1,
        }
        fs::write(file, content).unwrap();
    }
}

/// Atomically removes a directory that a replica is using.
fn remove_atomically(directory: &Path) {
    let trash = tempfile::tempdir_in(directory.parent().unwrap().parent().unwrap()).unwrap();
    fs::rename(directory, trash.path().join("away")).unwrap();
}

/// Returns a replica's files of one kind.
fn files(world: &BackupCluster, replica: usize, kind: &str) -> Vec<PathBuf> {
    match kind {
        "config" => vec![world.repository(replica).join(kind)],
        _ => world.files(replica, kind),
    }
}

/// Damages all files of one kind on each of `replicas`.
fn damage_files(world: &BackupCluster, replicas: &[usize], kind: &str, damage: Damage) {
    for replica in replicas {
        // A peer publishes its snapshot file shortly after the manifest is committed.
        eventually(kind, || !files(world, *replica, kind).is_empty());
    }
    // Disconnect all replicas, so that none repairs itself from one that is not yet damaged.
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    // Kernels before 6.13 give two changes different timestamps only if a tick lies between them.
    std::thread::sleep(Duration::from_millis(20));
    for replica in replicas {
        files(world, *replica, kind).iter().for_each(|file| damage.apply(file));
    }
    world.network.down.lock().unwrap().clear();
}

/// Returns whether `replica` has the same file names as `reference`, and each content-addressed
/// file matches its hash.
fn is_intact(world: &BackupCluster, replica: usize, reference: usize) -> bool {
    KINDS.iter().all(|kind| {
        let (actual, expected) = (files(world, replica, kind), files(world, reference, kind));
        let names = |files: &[PathBuf]| -> Vec<_> {
            files.iter().map(|file| file.file_name().unwrap().to_owned()).collect()
        };
        let matches_hash = |file: &PathBuf| {
            let name = file.file_name().unwrap().to_str().unwrap();
            let content = fs::read(file).unwrap_or_default();
            *kind == "config" || FileId::of(&content).to_string() == name
        };
        names(&actual) == names(&expected) && actual.iter().all(matches_hash)
    })
}

/// Asserts that each holder of the newest snapshot can read it without any peer.
fn assert_each_holder_reads_alone(world: &BackupCluster, content: &[u8]) {
    let manifest = world.manifests().pop().unwrap();
    assert!(manifest.holders.len() >= 2);
    for (number, name) in ["a", "b", "c"].into_iter().enumerate() {
        if manifest.holders.iter().any(|holder| holder.replica == name) {
            let others = ["a", "b", "c"].into_iter().filter(|other| *other != name);
            world.network.down.lock().unwrap().extend(others);
            assert!(world.read(number).unwrap() == content, "wrong content at {name}");
            world.network.down.lock().unwrap().clear();
        }
    }
}

/// B9: a replica repairs each kind of damage in the background.
#[test]
fn a_damaged_replica_repairs_itself() {
    let world = BackupCluster::new();
    let content = bytes(40, 2 << 20);
    world.write(0, &content).unwrap();
    for damage in DAMAGES {
        for kind in KINDS {
            damage_files(&world, &[1], kind, damage);
            eventually(&format!("{kind} ({damage:?}) is repaired"), || is_intact(&world, 1, 2));
        }
    }
    assert_each_holder_reads_alone(&world, &content);
}

/// B9: a read on a damaged replica succeeds without waiting for the background repair.
#[test]
fn a_read_does_not_wait_for_the_repair() {
    let world = BackupCluster::new();
    let content = bytes(41, 2 << 20);
    world.write(0, &content).unwrap();
    for damage in DAMAGES {
        for kind in KINDS {
            damage_files(&world, &[1], kind, damage);
            assert!(world.read(1).unwrap() == content, "{kind}, {damage:?}");
            eventually("all files are repaired", || is_intact(&world, 1, 2));
        }
    }
}

/// B8: a stream does not deduplicate against files that are damaged on any replica.
#[test]
fn a_stream_reuses_no_damaged_file() {
    let world = BackupCluster::new();
    let content = bytes(42, 2 << 20);
    world.write(0, &content).unwrap();
    for damage in DAMAGES {
        for (replicas, kind) in [(&[0][..], "index"), (&[1, 2], "data"), (&[0, 1, 2], "data")] {
            damage_files(&world, replicas, kind, damage);
            world.write(0, &content).unwrap();
            assert_each_holder_reads_alone(&world, &content);
        }
    }
}

/// B8, B9: packs lost on all replicas are reported, and the next stream stores their data again.
#[test]
fn lost_packs_are_reported_and_the_next_stream_stores_them_again() {
    let world = BackupCluster::new();
    let content = bytes(43, 20 << 20);
    world.write(0, &content).unwrap();
    damage_files(&world, &[0, 1, 2], "data", Damage::Missing);
    assert_eq!(world.read(1).unwrap_err().raw_os_error(), Some(libc::EIO));
    for replica in &world.replicas[..3] {
        let backup = &replica.backup;
        eventually("the loss is reported", || {
            let metrics = backup.metrics();
            !metrics.contains("keepfs_backup_lost_files 0\n")
                && metrics.contains("keepfs_backup_lost_files ")
        });
    }
    world.write(2, &content).unwrap();
    assert_each_holder_reads_alone(&world, &content);
}

#[test]
fn a_repository_deleted_during_a_stream_is_repaired() {
    let world = BackupCluster::new();
    let content = bytes(44, 60 << 20);
    world.write(0, &content[..20 << 20]).unwrap();
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &content[..40 << 20]).unwrap();
    // Remove the symlink's target.
    remove_atomically(&fs::canonicalize(world.repository(0)).unwrap());
    let rest = put(&mut *sink, 40 << 20, &content[40 << 20..]);
    let stored = rest.and_then(|()| wait(|done| sink.finish(done)));
    let expected = if stored.is_ok() { &content[..] } else { &content[..20 << 20] };
    assert!(world.read(0).unwrap() == expected);
    eventually("a is repaired", || is_intact(&world, 0, 1));
    world.write(0, &content).unwrap();
    assert_each_holder_reads_alone(&world, &content);
}

/// A running replica recovers from losing all of `DATA/backup`, as when its disk is swapped.
#[test]
fn a_replica_recovers_from_losing_all_repositories() {
    let world = BackupCluster::new();
    let content = bytes(45, 20 << 20);
    world.write(0, &content).unwrap();
    let root = world.repository(0);
    let root = root.parent().unwrap().parent().unwrap();
    ["node", "repository"].iter().for_each(|name| remove_atomically(&root.join(name)));
    assert!(world.read(0).unwrap() == content);
    world.write(0, &content).unwrap();
    assert_each_holder_reads_alone(&world, &content);
    eventually("a is repaired", || is_intact(&world, 0, 1));
}
