//! Pruning on replicas that lack the repository key (`key = host`).
//!
//! They free space based on the key holder's prune records, but a false record cannot make them
//! delete data that a snapshot needs.

use super::prune::{
    KEEP_LAST_ONE, NO_GRACE, assert_restic_check_passes, content, pack_bytes, prune,
    prune_first_manifest,
};
use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually};
use keepfs::backup::catalog::{Access, Catalog};
use keepfs::backup::file_id::{FileId, FileKind};
use keepfs::backup::model::credentials::Credentials;
use keepfs::backup::model::manifest::{Manifest, Note, PruneRecord};
use keepfs::backup::repository::host_keys::HostKey;
use keepfs::backup::store::ledger::{self, FileKey};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Starts a cluster with `key = host` and no grace period.
fn start() -> BackupCluster {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.tree.set_host_key(true);
    world
}

/// Returns a replica's packs and indexes, including retained indexes.
fn files(world: &BackupCluster, replica: usize) -> BTreeSet<FileKey> {
    let id = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().parse().unwrap();
    [("data", FileKind::Pack), ("index", FileKind::Index), ("spared", FileKind::Index)]
        .into_iter()
        .flat_map(|(directory, kind)| {
            world.files(replica, directory).into_iter().map(move |file| (kind, id(file)))
        })
        .collect()
}

/// Makes `a` delete all its packs and indexes and record them as pruned. Returns once the other
/// replicas have processed the record, which they show by deleting an unreferenced pack.
fn record_false_prune(world: &BackupCluster) {
    // A list that a replica makes later would name the unreferenced pack, and protect it.
    let snapshots = world.manifests().len();
    eventually("the other replicas have their reference lists", || {
        (1..3).all(|at| world.files(at, "needs").len() >= snapshots)
    });

    world.replicas[0].backup.stop();
    let mut removed = Vec::from_iter(files(world, 0));
    for file in ["data", "index"].into_iter().flat_map(|at| world.files(0, at)) {
        fs::remove_file(file).unwrap();
    }
    let unneeded = (FileKind::Pack, FileId::of(b"unneeded"));
    for root in [1, 2].map(|replica| world.repository(replica)) {
        let path = root.join(unneeded.0.path(unneeded.1));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(root.join("new"), b"unneeded").unwrap();
        fs::rename(root.join("new"), path).unwrap();
    }
    removed.push(unneeded);
    let last = world.manifests().pop().unwrap();
    let done = Note { at: last.finished, by: "a".into() };
    let record = PruneRecord { removed, ..PruneRecord::new(last.repository, done) };
    world.catalog.record_pruned("web1", &record).unwrap();
    eventually("the unreferenced pack is deleted", || {
        (1..3).all(|at| !files(world, at).contains(&unneeded))
    });
}

/// B20, B30: replicas without the key free space after a prune.
#[test]
fn replicas_without_the_key_free_space() {
    let world = start();
    (1..4).for_each(|number| world.write(0, &content(number)).unwrap());
    let before = pack_bytes(&world, 0);
    prune(&world, 0, KEEP_LAST_ONE);
    eventually("the key holder frees space", || pack_bytes(&world, 0) < before * 6 / 10);
    // The second stream's pack is deleted. The first one's stays, because the third reuses part of
    // it.
    let has_shrunk = |at| pack_bytes(&world, at) < before && world.files(at, "index").len() <= 2;
    let packs = |at| files(&world, at).into_iter().filter(|key| key.0 == FileKind::Pack).count();
    eventually("unreferenced packs are deleted", || {
        (1..3).all(|at| has_shrunk(at) && packs(at) <= packs(0) + 1)
    });
    let password = world.replicas[0].backup.password("web1").unwrap();
    assert_restic_check_passes(&world, 1, &password);
    world.write(0, &content(4)).unwrap();
    prune(&world, 0, KEEP_LAST_ONE);
    eventually("all replicas have the same files", || {
        pack_bytes(&world, 0) < before * 6 / 10
            && (1..3).all(|at| files(&world, at) == files(&world, 0))
    });
}

/// B20, B30: the key holder cannot make other replicas delete data that a snapshot needs.
#[test]
fn the_key_holder_cannot_delete_needed_data_on_other_replicas() {
    let world = start();
    let content = [bytes(1, 9 << 20), bytes(2, 1 << 20)].concat();
    // The second snapshot reuses data of the first, whose manifest is then deleted.
    world.write(0, &content[..9 << 20]).unwrap();
    world.write(0, &content).unwrap();
    let recovery = world.replicas[0].backup.recovery_key("web1", false).unwrap().secret;
    world.settle();
    prune_first_manifest(&world);
    eventually("one snapshot is left", || (0..3).all(|at| world.files(at, "snapshots").len() == 1));
    // A compromised replica can sign any manifest.
    let needs_nothing = |manifest: &mut Manifest| {
        (manifest.needs, manifest.files) = (Some(FileId::of(b"")), Vec::new())
    };
    world.catalog.amend("web1", &world.manifests()[0].name(), &needs_nothing).unwrap();
    record_false_prune(&world);

    // The remaining files are still repaired.
    let left = files(&world, 1);
    for file in ["data", "index", "spared"].into_iter().flat_map(|at| world.files(1, at)) {
        fs::remove_file(file).unwrap();
    }
    eventually("the files are repaired", || files(&world, 1) == left);
    world.network.down.lock().unwrap().extend(["a", "c"]);
    world.replicas[1].backup.unlock("web1", &recovery).unwrap();
    assert!(world.read(1).unwrap() == content);
}

/// B20, B30: a snapshot without a reference list protects all files that existed with it.
#[test]
fn a_snapshot_without_a_reference_list_protects_all_files() {
    let world = start();
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &bytes(1, 1 << 20)).unwrap();
    world.wait_for_repository(0);
    let all = files(&world, 0);
    world
        .catalog
        .amend("web1", &world.manifests()[0].name(), &|manifest| manifest.needs = None)
        .unwrap();
    world.network.down.lock().unwrap().clear();
    eventually("c catches up", || files(&world, 2) == all);
    record_false_prune(&world);
    assert_eq!(files(&world, 2), all);
}

/// B20: switching a repository to a host-only key afterwards does not let that host delete data.
#[test]
fn a_later_switch_to_a_host_key_deletes_nothing() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &bytes(1, 1 << 20)).unwrap();
    world.settle();
    world.replicas[0].backup.stop();
    let (all, manifest, empty_list) =
        (files(&world, 0), world.manifests().remove(0), FileId::of(b""));
    let lists = world.repository(0).join("needs");
    fs::create_dir(&lists).unwrap();
    fs::write(lists.join(format!("{}-{empty_list}", manifest.snapshot)), "").unwrap();
    world
        .catalog
        .amend("web1", &manifest.name(), &|stored| stored.needs = Some(empty_list))
        .unwrap();
    let make_host_only = |credentials: &mut Credentials| {
        *credentials = HostKey::of(credentials.clone()).0;
        Ok(())
    };
    world.catalog.change_credentials("web1", &make_host_only).unwrap();
    record_false_prune(&world);
    (1..3).for_each(|at| assert_eq!(files(&world, at), all));
}

/// B9, B30: the periodic scrub finds corruption that left the file's metadata unchanged.
#[test]
fn the_scrub_finds_bit_rot_without_the_key() {
    let mut world = start();
    world.write(0, &bytes(1, 1 << 20)).unwrap();
    world.settle();
    world.replicas[1].backup.stop();
    let pack = world.files(1, "data").remove(0);
    let original = fs::read(&pack).unwrap();
    fs::write(&pack, [&[!original[0]], &original[1..]].concat()).unwrap();
    // Record a scrub 25 days ago, with the file's current metadata.
    let (file, name) = (pack.metadata().unwrap(), pack.file_name().unwrap().display());
    let changed = file.ctime() * 1_000_000_000 + file.ctime_nsec();
    let scrubbed_at = ledger::now() - 25 * 24 * 3600;
    let record = format!("pack {name} {} {} {changed} {scrubbed_at}", file.len(), file.ino());
    let ledger_path = ledger::path(&world.repository(1));
    let before = fs::read_to_string(&ledger_path).unwrap();
    fs::write(
        ledger_path,
        format!("{before}{record} {:08x}\n", crc32fast::hash(record.as_bytes())),
    )
    .unwrap();
    world.restart(1);
    eventually("the pack is repaired", || fs::read(&pack).is_ok_and(|now| now == original));
}
