//! Recovery of snapshots that were pending deletion, deleted, or marked bad.

use super::prune::{KEEP_LAST_ONE, NO_GRACE, lose_large_packs, prune};
use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually};
use keepfs::backup::catalog::{Catalog, NewSnapshot};
use keepfs::backup::model::manifest::{Manifest, Note};
use keepfs::backup::model::progress::ProgressTracker;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A grace period that outlasts any test, and makes garbage collection run every two seconds.
const LONG_GRACE: Duration = Duration::from_secs(1000);

fn content(number: u64) -> Vec<u8> {
    bytes(number, 1 << 20)
}

/// Writes a stream and waits until all replicas have it. Returns the new packs, as paths relative
/// to the repository.
fn write(world: &BackupCluster, number: u64) -> Vec<PathBuf> {
    let before = world.files(0, "data");
    world.write(0, &content(number)).unwrap();
    world.settle();
    let packs = world.files(0, "data").into_iter().filter(|pack| !before.contains(pack));
    let packs =
        Vec::from_iter(packs.map(|path| path.strip_prefix(world.repository(0)).unwrap().into()));
    let snapshots = world.manifests().len();
    for replica in 0..3 {
        eventually("the replica has the snapshot", || {
            world.files(replica, "snapshots").len() == snapshots
                && count_present(world, replica, &packs) == packs.len()
        });
    }
    packs
}

/// Returns how many of `packs` a replica has.
fn count_present(world: &BackupCluster, replica: usize, packs: &[PathBuf]) -> usize {
    packs.iter().filter(|pack| world.repository(replica).join(pack).exists()).count()
}

fn intact_snapshots(world: &BackupCluster) -> Vec<bool> {
    world.manifests().iter().map(Manifest::is_whole).collect()
}

/// Runs `change` on each replica while all are disconnected, so that none repairs itself from one
/// that is not yet changed.
fn on_each_disconnected(world: &BackupCluster, change: impl Fn(usize)) {
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    (0..3).for_each(change);
    world.network.down.lock().unwrap().clear();
}

/// B9, B20: a snapshot that is held after a prune is repaired when each replica in turn loses its
/// packs.
#[test]
fn a_snapshot_held_after_a_prune_survives_successive_disk_losses() {
    let world = BackupCluster::with_grace(LONG_GRACE);
    let (packs, _) = (write(&world, 1), write(&world, 2));
    assert_eq!(world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap().going, 1);
    let hold = |manifest: &mut Manifest| manifest.held = manifest.going.take();
    world.catalog.amend("web1", &world.manifests()[0].name(), &hold).unwrap();

    // The records have no order. Only that of the prune itself replaces indexes.
    let find_new_index = || {
        let records = world.catalog.pruned("web1").unwrap().into_iter();
        records.filter(|it| it.replaced.is_empty()).find_map(|it| Some(it.indexes.first()?.id))
    };
    eventually("the held snapshot is re-indexed", || find_new_index().is_some());
    let new_index = find_new_index().unwrap();

    for replica in 0..3 {
        let root = world.repository(replica);
        eventually("the replica has the new index", || {
            root.join(format!("index/{new_index}")).exists()
        });
        packs.iter().for_each(|pack| fs::remove_file(root.join(pack)).unwrap());
        eventually("the packs are repaired", || {
            count_present(&world, replica, &packs) == packs.len()
        });
    }
}

/// B9, B20: the files of a snapshot that is pending deletion are repaired during the grace period.
#[test]
fn a_snapshot_pending_deletion_is_repaired() {
    for host_key in [false, true] {
        let world = BackupCluster::with_grace(LONG_GRACE);
        world.tree.set_host_key(host_key);
        let (mut files, _) = (write(&world, 1), write(&world, 2));
        assert_eq!(world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap().going, 1);
        let records = world.catalog.pruned("web1").unwrap();
        let replaced = records.iter().find_map(|record| record.replaced.first()).unwrap();
        files.push(format!("index/{replaced}").into());
        for replica in 0..2 {
            files
                .iter()
                .for_each(|file| fs::remove_file(world.repository(replica).join(file)).unwrap());
        }
        eventually("the files are repaired", || {
            (0..2).all(|at| count_present(&world, at, &files) == files.len())
        });
    }
}

/// Starts a cluster with `key = host`, and prunes its first snapshot while `c` is down, so that
/// only `c` still has the packs. Also returns that snapshot's manifest, file and packs.
fn pruned_without_c() -> (BackupCluster, Manifest, Vec<u8>, Vec<PathBuf>) {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.tree.set_host_key(true);
    let packs = write(&world, 1);
    let (first, file) = (world.manifests().remove(0), fs::read(&world.files(0, "snapshots")[0]));
    write(&world, 2);
    world.network.down.lock().unwrap().insert("c");
    prune(&world, 0, KEEP_LAST_ONE);
    eventually("the first snapshot is deleted", || {
        (0..2).all(|replica| count_present(&world, replica, &packs) == 0)
            && (0..2).all(|replica| world.files(replica, "snapshots").len() == 1)
    });
    (world, first, file.unwrap(), packs)
}

/// B20, B24, B30: an earlier prune record does not delete the packs of a rebuilt snapshot.
#[test]
fn an_earlier_prune_does_not_delete_a_rebuilt_snapshot() {
    let (world, mut first, file, packs) = pruned_without_c();
    first.rebuilt = true;
    first.held = Some(Note { at: first.finished.clone(), by: "a".into() });
    // A rebuilt snapshot is ordered by its time, and `read` returns the newest.
    first.finished = world.manifests()[0].finished.clone();
    let recorded =
        NewSnapshot { name: first.name(), size: Some(first.bytes), manifest: first.to_json() };
    world.catalog.record("web1", recorded).unwrap();
    for root in [0, 2].map(|replica| world.repository(replica)) {
        fs::write(root.join("back"), &file).unwrap();
        fs::rename(root.join("back"), root.join(format!("snapshots/{}", first.snapshot))).unwrap();
    }
    world.network.down.lock().unwrap().clear();
    eventually("the key holder has the packs again", || {
        count_present(&world, 0, &packs) == packs.len()
    });
    assert_eq!(count_present(&world, 2, &packs), packs.len());
    eventually("the snapshot is readable", || world.read(0).is_ok_and(|read| read == content(1)));
}

/// B20, B30: a replica frees space even if the host that recorded the prune is lost.
#[test]
fn space_is_freed_after_the_pruning_host_is_lost() {
    let (world, _, _, packs) = pruned_without_c();
    world.network.down.lock().unwrap().insert("b");
    let records = world.catalog.pruned("web1").unwrap();
    world.catalog.forget_pruned("web1", jiff::Timestamp::MAX).unwrap();
    for mut record in records {
        record.done.by = "b".into();
        world.catalog.record_pruned("web1", &record).unwrap();
    }
    world.network.down.lock().unwrap().remove("c");
    eventually("c deletes the packs", || count_present(&world, 2, &packs) == 0);
}

/// B17: a snapshot is not bad while its blobs can be read from a quarantined pack.
#[test]
fn intact_blobs_of_a_damaged_pack_are_used() {
    // The number of replicas that keep a damaged copy.
    for damaged_copies in [3, 1] {
        let world = BackupCluster::with_grace(NO_GRACE);
        let (lost, damaged) = (write(&world, 1), write(&world, 2));
        on_each_disconnected(&world, |replica| {
            for pack in damaged.iter().map(|pack| world.repository(replica).join(pack)) {
                if replica < damaged_copies {
                    // Corrupt the pack's header, which keepfs does not need for reading.
                    let mut content = fs::read(&pack).unwrap();
                    *content.last_mut().unwrap() ^= 1;
                    let quarantine = world.repository(replica).join("damaged");
                    fs::create_dir_all(&quarantine).unwrap();
                    fs::write(quarantine.join(pack.file_name().unwrap()), content).unwrap();
                }
                fs::remove_file(pack).unwrap();
            }
            lost.iter()
                .for_each(|path| fs::remove_file(world.repository(replica).join(path)).unwrap());
        });
        eventually("only the first snapshot is bad", || intact_snapshots(&world) == [false, true]);
        eventually("the second snapshot is readable", || {
            world.read(0).is_ok_and(|read| read == content(2))
        });
    }
}

/// B17: storing the lost data again repairs a snapshot, even one that `verify` marked bad.
#[test]
fn storing_lost_data_again_repairs_a_bad_snapshot() {
    let world = BackupCluster::with_grace(NO_GRACE);
    write(&world, 1);
    on_each_disconnected(&world, |replica| lose_large_packs(&world, replica));
    eventually("the snapshot is marked bad", || intact_snapshots(&world) == [false]);
    let target = format!("web1@{}", world.manifests()[0].name());
    let verify = world.replicas[0].backup.verifier(target.parse().unwrap());
    assert!(verify(&ProgressTracker::default()).unwrap().problem().is_some());
    world.write(0, &content(1)).unwrap();
    eventually("both snapshots are intact", || intact_snapshots(&world) == [true, true]);
}
