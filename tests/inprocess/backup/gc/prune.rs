//! Pruning and garbage collection. They free space, and never delete data that a retained snapshot
//! needs, despite concurrent writes and faults.

use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually, put, wait};
use crate::support::cluster::quoted;
use crate::support::needs::needs;
use crate::support::{has_programs, shell};
use keepfs::backup::catalog::Catalog;
use keepfs::backup::file_id::{FileId, FileKind};
use keepfs::backup::model::manifest::{Note, PruneRecord};
use keepfs::backup_api::streams::StreamStore;
use keepfs::cluster::Failure;
use keepfs::tree::Refusal;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

pub const NO_GRACE: Duration = Duration::from_millis(1);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
pub const KEEP_LAST_ONE: &[u8] = b"auto keep='last 1'";

/// Returns 4 MiB that all streams share, followed by 6 MiB unique to `number`.
pub fn content(number: u64) -> Vec<u8> {
    [bytes(100, 4 << 20), bytes(100 + number, 6 << 20)].concat()
}

/// Returns the total size of a replica's packs, in bytes.
pub fn pack_bytes(world: &BackupCluster, replica: usize) -> u64 {
    let sizes = world.files(replica, "data").into_iter().filter_map(|file| file.metadata().ok());
    sizes.map(|file| file.len()).sum()
}

/// Prunes repeatedly until nothing is left to do, as successive daily runs would.
pub fn prune(world: &BackupCluster, replica: usize, rules: &[u8]) {
    world.settle();
    prune_at_once(world, replica, rules);
}

/// Like [`prune`], without waiting until all replicas have the snapshots.
fn prune_at_once(world: &BackupCluster, replica: usize, rules: &[u8]) {
    eventually("the prune has nothing left to do", || {
        let outcome = world.replicas[replica].backup.prune("web1", rules).unwrap();
        let repack = outcome.leaner.unwrap();
        outcome.going + outcome.gone == 0 && repack.replaced.is_empty()
    });
}

/// Asserts that each replica reads `content` without any peer, and passes `restic check`.
fn assert_healthy(world: &BackupCluster, content: &[u8]) {
    world.settle();
    let names = ["a", "b", "c"];
    for replica in 0..3 {
        let others = names.iter().filter(|name| **name != names[replica]);
        world.network.down.lock().unwrap().extend(others);
        assert!(world.read(replica).unwrap() == content, "wrong content at {}", names[replica]);
        world.network.down.lock().unwrap().clear();
        assert_restic_check_passes(world, replica, &world.password());
    }
}

/// Asserts that `restic check` passes on a replica's repository.
pub fn assert_restic_check_passes(world: &BackupCluster, replica: usize, password: &str) {
    if !has_programs(&["restic"]) {
        return;
    }

    // restic runs without a lock, so the files must not change meanwhile.
    let _paused = world.replicas[replica].backup.pause_rounds();

    // Each start of restic derives a key, so equal copies are checked once.
    static CHECKED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let checksums = shell::sh(&format!(
        "cd {}; find config data index keys snapshots -type f -exec cksum {{}} + | sort",
        quoted(&world.repository(replica))
    ));
    if !CHECKED.lock().unwrap().insert(checksums + password) {
        return;
    }

    let output = Command::new("restic")
        .args(["--no-cache", "--no-lock", "check", "--read-data", "-r"])
        .arg(world.repository(replica))
        .env("RESTIC_PASSWORD", password)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && printed.contains("no errors were found"), "{printed}");
}

/// B19, B20: snapshots that no rule keeps are deleted from every replica.
#[test]
fn expired_snapshots_are_deleted_on_every_replica() {
    let world = BackupCluster::with_grace(NO_GRACE);
    for number in 1..4 {
        world.write(number as usize % 3, &content(number)).unwrap();
    }
    let before = pack_bytes(&world, 0);
    prune(&world, 0, KEEP_LAST_ONE);
    assert_eq!(world.manifests().len(), 1);
    for replica in 0..3 {
        eventually("the pruned files are deleted", || {
            world.files(replica, "snapshots").len() == 1
                && pack_bytes(&world, replica) < before * 6 / 10
        });
    }
    assert_healthy(&world, &content(3));
    // The next stream deduplicates against the remaining data.
    world.write(1, &content(4)).unwrap();
    let added = world.manifests().pop().unwrap().packs.bytes;
    assert!(added < 8 << 20, "{added} bytes are new");
    assert_healthy(&world, &content(4));
}

/// Removes the oldest manifest as a prune does, but leaves the indexes and packs alone.
pub(super) fn prune_first_manifest(world: &BackupCluster) {
    let first = world.manifests().remove(0);
    let mark = Note { at: first.finished.clone(), by: "a".into() };
    world.catalog.amend("web1", &first.name(), &|it| it.going = Some(mark.clone())).unwrap();

    world.run_rounds(Duration::ZERO);
    world.tree.drop_manifest(0);
}

/// B20, B30: replicas without the key delete no pack that the key holder still has.
#[test]
fn keyless_replicas_keep_packs_that_the_key_holder_still_has() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.tree.set_host_key(true);
    world.write(0, &bytes(1, 1 << 20)).unwrap();
    world.settle();
    let id = |pack: &PathBuf| pack.file_name().unwrap().to_str().unwrap().parse().unwrap();
    let removed = world.files(0, "data").iter().map(|pack| (FileKind::Pack, id(pack))).collect();
    world.write(0, &bytes(2, 1 << 20)).unwrap();
    world.settle();
    prune_first_manifest(&world);
    let last = world.manifests().pop().unwrap();
    let done = Note { at: last.finished, by: "a".into() };
    let false_record = PruneRecord { removed, ..PruneRecord::new(last.repository, done) };
    world.catalog.record_pruned("web1", &false_record).unwrap();
    world.outlast_grace();
    (1..3).for_each(|replica| assert_eq!(pack_bytes(&world, replica), pack_bytes(&world, 0)));
}

/// B17: a snapshot that needs a lost file is marked bad without being read, until the file returns.
#[test]
fn a_snapshot_is_bad_while_a_file_that_it_needs_is_lost() {
    for kind in ["data", "index", "snapshots"] {
        let world = BackupCluster::with_grace(NO_GRACE);
        world.write(0, &bytes(1, 1 << 20)).unwrap();
        world.settle();
        let files = (0..3).flat_map(|replica| world.files(replica, kind));
        let files: Vec<_> = files.map(|file| (std::fs::read(&file).unwrap(), file)).collect();
        world.write(0, &bytes(2, 1 << 20)).unwrap();
        let completeness =
            || Vec::from_iter(world.manifests().iter().map(|manifest| manifest.is_complete()));
        eventually(&format!("only the first snapshot is bad after losing {kind}"), || {
            files.iter().for_each(|(_, file)| _ = std::fs::remove_file(file));
            completeness() == [false, true]
        });
        for (content, file) in &files {
            std::fs::write(world.repository(0).join("back"), content).unwrap();
            std::fs::rename(world.repository(0).join("back"), file).unwrap();
        }
        eventually(&format!("both snapshots are complete after restoring {kind}"), || {
            completeness() == [true, true]
        });
    }
}

/// B19: a snapshot that is pending deletion can be kept after all during the grace period.
#[test]
fn a_pending_deletion_can_be_undone_within_the_grace_period() {
    let world = BackupCluster::with_grace(WEEK);
    world.write(0, &content(1)).unwrap();
    world.write(0, &content(2)).unwrap();
    let outcome = world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap();
    assert_eq!((outcome.going, outcome.gone), (1, 0));
    assert!(outcome.leaner.unwrap().goes.bytes > 0);
    // A wider rule keeps the snapshot, and the blobs that only it needs are re-indexed.
    let outcome = world.replicas[1].backup.prune("web1", b"auto keep='last 2'").unwrap();
    assert_eq!((outcome.going, outcome.back), (0, 1));
    assert_eq!(outcome.leaner.unwrap().indexes.len(), 1);
    assert!(world.manifests().iter().all(|manifest| manifest.going.is_none()));
    assert_healthy(&world, &content(2));
    world.tree.drop_manifest(1);
    assert_healthy(&world, &content(1));
}

/// B20: neither a false prune record nor deleting all manifests makes replicas delete data.
#[test]
fn a_tampered_catalog_deletes_no_data() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &content(1)).unwrap();
    world.write(0, &content(2)).unwrap();
    let manifest = world.manifests().pop().unwrap();
    let (indexes, packs) = (world.files(0, "index"), world.files(0, "data"));
    let name = |path: &std::path::PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
    let false_record = PruneRecord {
        replaced: indexes.iter().map(|index| name(index).parse::<FileId>().unwrap()).collect(),
        removed: packs.iter().map(|pack| (FileKind::Pack, name(pack).parse().unwrap())).collect(),
        ..PruneRecord::new(
            manifest.repository,
            Note { at: manifest.finished.clone(), by: "a".into() },
        )
    };
    world.catalog.record_pruned("web1", &false_record).unwrap();
    world.outlast_grace();
    assert_healthy(&world, &content(2));
    // Remove all manifests for a while.
    let kept = world.manifests();
    let paused = Vec::from_iter(world.replicas.iter().map(|it| it.backup.pause_rounds()));
    kept.iter().for_each(|_| world.tree.drop_manifest(0));
    drop(paused);
    world.outlast_grace();
    kept.iter().for_each(|manifest| world.tree.record(manifest));
    assert_healthy(&world, &content(2));
}

/// B19: a jump of the cluster's clock deletes no data.
#[test]
fn a_clock_jump_deletes_nothing() {
    let world = BackupCluster::with_grace(WEEK);
    world.write(0, &content(1)).unwrap();
    world.tree.set_clock_offset(60 * WEEK);
    for _ in 0..2 {
        let outcome = world.replicas[0].backup.prune("web1", b"auto keep='within 1d'").unwrap();
        assert_eq!((outcome.going, outcome.gone), (0, 0));
    }
    // By the cluster's clock the grace period is over, and the manifest is deleted. The replicas
    // keep the files, because they measure the grace period themselves.
    world.write(0, &content(2)).unwrap();
    world.settle();
    world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap();
    world.tree.set_clock_offset(120 * WEEK);
    assert_eq!(world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap().gone, 1);
    world.run_rounds(WEEK / 7);
    (0..3).for_each(|replica| assert_eq!(world.files(replica, "snapshots").len(), 2));

    world.outlast_grace();
    (0..3).for_each(|replica| assert_eq!(world.files(replica, "snapshots").len(), 1));
}

/// B20: a prune does not corrupt a concurrent stream that reuses pruned blobs.
#[test]
fn a_prune_does_not_corrupt_a_concurrent_stream() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &content(1)).unwrap();
    world.write(0, &bytes(7, 1 << 20)).unwrap();
    // This stream reuses blobs that only the first snapshot references.
    let content = content(1);
    let mut sink = world.replicas[1].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &content[..8 << 20]).unwrap();
    prune(&world, 0, KEEP_LAST_ONE);
    world.outlast_grace();
    let rest = put(&mut *sink, 8 << 20, &content[8 << 20..]);
    let stored = rest.and_then(|()| wait(|done| sink.finish(done)));
    // The stream may fail, because it outlasted the grace period. If it succeeds, it must be
    // complete.
    let expected = if stored.is_ok() { content.clone() } else { bytes(7, 1 << 20) };
    prune(&world, 0, b"auto keep='last 2'");
    // The stream brought back the obsolete index of the blobs that it reused, but not that index's
    // other packs. `restic check` misses those until the index is swept again.
    world.outlast_grace();
    assert_healthy(&world, &expected);
    world.write(1, &content).unwrap();
    prune(&world, 0, KEEP_LAST_ONE);
    assert_healthy(&world, &content);
}

/// B20: a replica that missed a prune does not bring the pruned files back.
#[test]
fn an_offline_replica_does_not_resurrect_pruned_files() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &content(1)).unwrap();
    eventually("c has the snapshot", || world.files(2, "snapshots").len() == 1);
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &content(2)).unwrap();
    prune(&world, 0, KEEP_LAST_ONE);
    for replica in 0..2 {
        eventually("the first snapshot is deleted", || {
            world.files(replica, "snapshots").len() == 1
        });
        eventually("its packs are deleted", || pack_bytes(&world, replica) < 13 << 20);
    }
    world.network.down.lock().unwrap().clear();
    eventually("c has only the second snapshot", || {
        world.files(2, "snapshots").len() == 1 && pack_bytes(&world, 2) < 13 << 20
    });
    world.outlast_grace();
    (0..3).for_each(|replica| assert!(pack_bytes(&world, replica) < 13 << 20, "{replica}"));
    assert_healthy(&world, &content(2));
}

/// B20: a peer that has none of a prune's files when that ends gets them then. The ids of the two
/// new packs are random, so several rounds are needed to meet both of their orders.
#[test]
fn a_prune_sends_its_packs_to_peers_that_are_behind() {
    let world = BackupCluster::new().without_reconcilers();

    for round in 0..8 {
        // Eight streams have enough small packs for a prune to merge them.
        (0..8).for_each(|number| world.write(0, &bytes(1 + round * 8 + number, 1000)).unwrap());

        world.network.late.lock().unwrap().extend(["b", "c"]);
        let outcome = world.replicas[0].backup.prune("web1", b"auto keep='last 100'").unwrap();
        let packs = outcome.leaner.unwrap().packs;
        assert_eq!(packs.len(), 2);

        for replica in 1..3 {
            let has = |path: String| world.repository(replica).join(path).exists();
            assert!(packs.iter().all(|pack| has(pack.kind.path(pack.id))), "{replica}: {packs:?}");
        }
    }
}

/// B20: the next prune cleans up after interrupted and concurrent prunes.
#[test]
fn the_next_prune_completes_interrupted_and_concurrent_prunes() {
    let mut world = BackupCluster::with_grace(NO_GRACE);
    for number in 1..4 {
        world.write(0, &content(number)).unwrap();
    }
    world.settle();
    // The prune writes its new indexes, but its record is never committed.
    world.tree.fail_next_record(Failure::Refused(Refusal::NotPermitted));
    world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap_err();
    world.restart(0);
    assert_healthy(&world, &content(3));
    std::thread::scope(|scope| {
        for replica in 0..3 {
            let world = &world;
            scope.spawn(move || {
                world.replicas[replica].backup.prune("web1", KEEP_LAST_ONE).unwrap()
            });
        }
    });
    world.restart(1);
    prune(&world, 2, KEEP_LAST_ONE);
    for replica in 0..3 {
        eventually("the pruned packs are deleted", || pack_bytes(&world, replica) < 13 << 20);
    }
    assert_healthy(&world, &content(3));
}

/// B20: a prune would fail on a pack that is deleted under it, or fetch it again as an orphan.
#[test]
fn a_replica_deletes_no_pack_while_it_prunes() {
    let world = BackupCluster::with_grace(WEEK);
    let prune_once = || world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap();
    world.write(0, &bytes(1, 1000)).unwrap();
    world.settle();
    let first_packs = [0, 1].map(|replica| world.files(replica, "data"));
    let has_first_packs = || first_packs.each_ref().map(|all| all.iter().any(|it| it.exists()));

    world.write(0, &bytes(2, 1000)).unwrap();
    prune_once();
    world.write(0, &bytes(3, 1000)).unwrap();
    world.settle();
    // Each replica copies the mark, as it would in a week, so none has to ask a hung peer.
    world.run_rounds(Duration::ZERO);
    world.tree.set_clock_offset(2 * WEEK);

    // This prune forgets the first snapshot, and then waits for receipts.
    world.network.hung.lock().unwrap().extend(["b", "c"]);
    let during_prune = std::thread::scope(|scope| {
        scope.spawn(prune_once);
        eventually("the prune has begun", || world.catalog.snapshots("web1").unwrap().len() == 2);
        world.outlast_grace();

        let seen = has_first_packs();
        world.network.hung.lock().unwrap().clear();
        seen
    });
    assert_eq!(during_prune, [true, false]);

    // The second snapshot has to go too, because obsolete indexes are deleted together.
    world.tree.set_clock_offset(4 * WEEK);
    prune_once();
    world.outlast_grace();
    assert_eq!(has_first_packs(), [false, false]);
}

/// B9, B19: a lost file is no longer reported once no snapshot needs it.
#[test]
fn a_lost_file_is_not_reported_once_no_snapshot_needs_it() {
    let world = BackupCluster::with_grace(WEEK);
    world.write(0, &content(1)).unwrap();
    (0..3).for_each(|n| {
        eventually("the replica has the snapshot", || world.files(n, "snapshots").len() == 1)
    });
    // Disconnect all replicas, so that none repairs itself from one that is not yet damaged.
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    for pack in (0..3).flat_map(|replica| world.files(replica, "data")) {
        std::fs::remove_file(pack).unwrap();
    }
    world.network.down.lock().unwrap().clear();
    let lost = |replica: usize| {
        let metrics = world.replicas[replica].backup.metrics();
        let line = metrics.lines().find(|line| line.starts_with("keepfs_backup_lost_files "));
        line.unwrap().split(' ').next_back().unwrap() != "0"
    };
    (0..3).for_each(|replica| eventually("the loss is reported", || lost(replica)));
    world.write(0, &content(2)).unwrap();
    assert!((0..3).all(lost));
    world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap();
    (0..3).for_each(|replica| eventually("the loss is no longer reported", || !lost(replica)));
    assert!(world.read(1).unwrap() == content(2));
}

/// B19: an unreadable snapshot does not count toward the keep rule, so the older one stays.
#[test]
fn an_unreadable_snapshot_does_not_expire_an_older_one() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, b"older").unwrap();
    world.write(0, &content(1)).unwrap();
    world.settle();
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    (0..3).for_each(|replica| lose_large_packs(&world, replica));
    world.network.down.lock().unwrap().clear();
    assert_eq!(world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap().going, 0);
    let complete: Vec<_> =
        world.manifests().iter().map(|manifest| manifest.is_complete()).collect();
    assert_eq!(complete, [true, false]);
}

pub fn lose_large_packs(world: &BackupCluster, replica: usize) {
    for pack in world.files(replica, "data") {
        if pack.metadata().unwrap().len() > 64 << 10 {
            std::fs::remove_file(pack).unwrap();
        }
    }
}

/// B9: a replica that catches up from a damaged peer reports the missing packs, and fetches them
/// later.
#[test]
fn catching_up_from_a_damaged_peer_reports_missing_files() {
    let world = BackupCluster::new();
    world.network.down.lock().unwrap().insert("b");
    world.write(0, &content(1)).unwrap();
    world.network.down.lock().unwrap().insert("c");
    lose_large_packs(&world, 0);
    world.network.down.lock().unwrap().remove("b");
    eventually("b reports missing packs", || {
        !world.replicas[1].backup.metrics().contains("keepfs_backup_missing_files 0\n")
    });
    world.network.down.lock().unwrap().clear();
    eventually("b fetches the packs", || pack_bytes(&world, 1) > 6 << 20);
}

/// B20: the packs of an aborted stream are collected without a prune.
#[test]
fn packs_of_an_aborted_stream_are_collected_without_a_prune() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &content(1)).unwrap();
    world.settle();
    let before = pack_bytes(&world, 1);
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    put(&mut *sink, 0, &bytes(9, 64 << 20)).unwrap();
    eventually("some packs are replicated", || pack_bytes(&world, 1) > before);
    sink.abort("a test");
    eventually("the orphaned packs are deleted", || {
        let packs = world.files(1, "data").into_iter().flat_map(std::fs::File::open);
        packs.for_each(|pack| pack.set_modified(std::time::UNIX_EPOCH).unwrap());
        pack_bytes(&world, 1) == before
    });
    assert_healthy(&world, &content(1));
}

/// A size-limited tmpfs, unmounted on drop.
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Returns `None`, and skips the test, where nothing can be mounted.
    pub fn mount(at: &Path, size: &str) -> Option<Tmpfs> {
        let options = format!("size={size}");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "x"]).arg(at).status();
        let mounted = mount.is_ok_and(|status| status.success());
        needs("the right to mount a tmpfs", mounted).then(|| Tmpfs(at.to_owned()))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// B20: a prune frees space on a replica whose disk is full.
#[test]
fn a_prune_frees_space_on_a_full_disk() {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, b"the first, so that there is a repository").unwrap();
    let repository = world.wait_for_repository(2);
    let Some(_tmpfs) = Tmpfs::mount(&repository, "16M") else {
        return;
    };
    for number in 1..4 {
        world.write(0, &content(number)).unwrap();
    }
    let holders = |number: usize| world.manifests()[number].holders.len();
    assert_eq!((holders(1), holders(3)), (3, 2), "the third stream should not fit on c");
    world.run_rounds(Duration::ZERO);
    prune_at_once(&world, 0, KEEP_LAST_ONE);
    eventually("c has the last snapshot", || {
        world.files(2, "snapshots").len() == 1 && pack_bytes(&world, 2) > 6 << 20
    });
    assert_healthy(&world, &content(3));
}
