//! A replica that lacks part of a snapshot does not vouch for it, and fetches the rest.

use crate::inprocess::backup::gc::prune::{NO_GRACE, Tmpfs};
use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually};
use crate::inprocess::backup::restic::rest_server::verify;
use keepfs::backup::file_id::FileKind;
use keepfs::backup::store::ledger::{self, Ledger};
use std::fs;
use std::process::Command;
use std::time::Duration;

/// Returns a cluster with one snapshot, and its content. It relies on the files of an earlier
/// backup, which `c` has deleted as it does after a backup that has filled its disk.
fn rolled_back_on_c(is_promoted: bool) -> (BackupCluster, Vec<u8>) {
    let mut world = BackupCluster::new().without_reconcilers();
    let content = bytes(1, 20 << 20);
    world.write(0, &content[..10 << 20]).unwrap();
    world.run_rounds(Duration::ZERO);
    let first = [("data", FileKind::Pack), ("index", FileKind::Index)]
        .map(|(directory, kind)| (kind, world.files(2, directory)));

    world.write(0, &content).unwrap();
    world.tree.drop_manifest(0);
    world.replicas[2].backup.stop();
    let root = world.repository(2);
    let ledger = Ledger::open(ledger::path(&root), Duration::MAX);
    for (kind, files) in first {
        for file in files {
            ledger.remove((kind, file.file_name().unwrap().to_str().unwrap().parse().unwrap()));
            fs::remove_file(file).unwrap();
        }
    }

    let id = world.manifests()[0].snapshot.to_string();
    if !is_promoted {
        fs::rename(root.join("snapshots").join(&id), root.join("pending").join(&id)).unwrap();
    }
    world.restart(2);
    (world, content)
}

/// B9: an earlier release may have promoted the snapshot without them.
#[test]
fn rolled_back_files_are_fetched_when_a_snapshot_needs_them() {
    for is_promoted in [false, true] {
        let (world, content) = rolled_back_on_c(is_promoted);
        world.network.down.lock().unwrap().insert("c");
        world.run_rounds(Duration::ZERO);
        assert_eq!(world.files(2, "pending").len(), usize::from(!is_promoted));

        world.network.down.lock().unwrap().clear();
        world.run_rounds(Duration::ZERO);
        assert!(world.files(2, "pending").is_empty());

        world.network.down.lock().unwrap().insert("c");
        assert!(world.read(2).unwrap() == content);
    }
}

/// B17
#[test]
fn a_hollow_copy_does_not_make_a_snapshot_bad() {
    let (world, _) = rolled_back_on_c(true);

    assert_eq!(verify(&world, 2).lost, [""; 0]);
    assert!(world.manifests()[0].is_complete());
}

/// B23, B30
#[test]
fn a_full_replica_vouches_for_a_snapshot_only_once_it_fits() {
    for is_host_key in [false, true] {
        let world = BackupCluster::new().without_reconcilers();
        world.tree.set_host_key(is_host_key);
        world.set_copies(3);
        world.write(0, b"the first, so that there is a repository").unwrap();
        let repository = world.wait_for_repository(2);
        let Some(_tmpfs) = Tmpfs::mount(&repository, "4M") else { return };

        world.write(0, &bytes(1, 8 << 20)).unwrap();
        let newest = || world.manifests().pop().unwrap();
        let promoted = repository.join(format!("snapshots/{}", newest().snapshot));
        world.run_rounds(Duration::ZERO);
        assert!(!promoted.exists() && newest().holders.len() == 2);

        let mut grow = Command::new("mount");
        assert!(grow.args(["-o", "remount,size=64M"]).arg(&repository).status().unwrap().success());
        world.run_rounds(Duration::ZERO);
        assert!(promoted.exists() && newest().is_complete());
    }
}

/// B23, B30: no replica has the files of the reference lists any more.
#[test]
fn a_new_holder_without_the_key_accepts_what_a_prune_has_repacked() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.tree.set_host_key(true);
    world.set_copies(1);
    (0..9).for_each(|number| world.write(0, &bytes(number, 1000)).unwrap());
    eventually("the packs are merged", || {
        world.replicas[0].backup.prune("web1", b"auto keep='last 9'").unwrap();
        world.files(0, "data").len() == 2
    });

    world.set_copies(3);
    eventually("b has all snapshots", || world.files(1, "snapshots").len() == 9);
    assert_eq!(world.files(1, "data").len(), 2);
}
