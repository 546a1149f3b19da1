//! Faults while a stream is being written. An incomplete snapshot is never recorded as complete,
//! and a read never returns wrong bytes.

use super::gc::prune::Tmpfs;
use super::harness::cluster::{BackupCluster, bytes, eventually, put, wait};
use super::real_replicas;
use keepfs::backup::catalog::Catalog;
use keepfs::backup::file_id::{FileId, FileKind};
use keepfs::backup::store::Store;
use keepfs::backup_api::streams::StreamStore;
use std::sync::{Arc, Barrier};
use std::time::Duration;

/// A peer that acknowledges files without storing them costs one copy, and corrupts no read.
#[test]
fn a_lying_peer_costs_one_copy_and_corrupts_no_read() {
    let world = BackupCluster::new();
    world.network.liars.lock().unwrap().insert("b");
    let content = bytes(80, 20 << 20);
    world.write(0, &content).unwrap();
    assert_eq!(world.manifests()[0].holders.len(), 3, "the false receipt should be accepted");
    world.wait_for_repository(2);
    // Make c fetch packs, so that it also asks the lying peer.
    for pack in world.files(2, "data") {
        std::fs::remove_file(pack).unwrap();
    }
    assert!(world.read(2).unwrap() == content);
    world.network.down.lock().unwrap().insert("a");
    assert!(world.read(2).unwrap() == content, "wrong content from the honest holder");
    world.network.down.lock().unwrap().clear();
    world.network.liars.lock().unwrap().clear();
    eventually("b fetches the snapshot that it acknowledged", || {
        world.files(1, "snapshots").len() == 1
    });
    world.network.down.lock().unwrap().extend(["a", "c"]);
    assert!(world.read(1).unwrap() == content);
}

/// B23: a hung peer is skipped if another replica can hold the copy.
#[test]
fn a_hung_peer_is_skipped_if_another_can_hold_the_copy() {
    let grace = Duration::from_secs(7 * 24 * 3600);
    let world = BackupCluster::of_five(2, grace).with_short_straggler_limit();
    world.write(0, b"first").unwrap();
    let holders = || -> Vec<String> {
        let manifest = world.manifests().pop().unwrap();
        manifest.holders.into_iter().map(|holder| holder.replica).collect()
    };
    let second = holders()[1].clone();
    let hung = world.replicas.iter().find(|peer| peer.name == second).unwrap().name;
    world.network.hung.lock().unwrap().insert(hung);
    let content = bytes(81, 20 << 20);
    world.write(0, &content).unwrap();
    assert!(holders().len() == 2 && !holders().contains(&second), "{:?}", holders());
    world.network.hung.lock().unwrap().clear();
    world.network.down.lock().unwrap().insert("a");
    (1..5).for_each(|replica| assert!(world.read(replica).unwrap() == content, "at {replica}"));
}

/// Five packs of 8 MiB fit on a disk of 41 MiB, but only four leave the log its reserve.
#[test]
fn concurrent_pack_writers_leave_the_reserve_free() {
    let packs: Vec<_> = (0..8).map(|number| vec![number; 8 << 20]).collect();
    let ids: Vec<_> = packs.iter().map(|pack| FileId::of(pack)).collect();
    for _ in 0..10 {
        let disk = tempfile::tempdir().unwrap();
        let Some(_tmpfs) = Tmpfs::mount(disk.path(), "41M") else { return };
        let start = Barrier::new(packs.len());
        let errors: Vec<_> = std::thread::scope(|scope| {
            let writers = packs.iter().zip(&ids).map(|(pack, id)| {
                let (root, start) = (disk.path().join(id.to_string()), &start);
                scope.spawn(move || {
                    start.wait();
                    let store = Store::open(&root, Duration::MAX, Arc::default())?;
                    store.write(FileKind::Pack, *id, &[pack])
                })
            });
            let writers: Vec<_> = writers.collect();
            writers.into_iter().filter_map(|writer| writer.join().unwrap().err()).collect()
        });
        assert_eq!(errors.len(), 4, "{errors:?}");
        for error in errors {
            assert!(error.to_string().contains("reserved for the log"), "{error}");
        }
    }
}

/// A stream that fills the disk fails with ENOSPC, and its space is reclaimed.
#[test]
fn a_stream_larger_than_the_disk_fails_and_frees_its_space() {
    let world = BackupCluster::new();
    let first = bytes(82, 4 << 20);
    world.write(0, &first).unwrap();
    let root = world.repository(0);
    let root = root.parent().unwrap().parent().unwrap().join("repository");
    let repository = std::fs::read_dir(&root).unwrap().next().unwrap().unwrap().path();
    let Some(_tmpfs) = Tmpfs::mount(&repository, "64M") else {
        return;
    };
    eventually("the first snapshot is fetched onto the tmpfs", || {
        world.files(0, "snapshots").len() == 1
    });
    for _ in 0..2 {
        let mut begun = None;
        eventually("the previous stream has ended", || {
            begun = world.replicas[0].backup.begin("web1").ok();
            begun.is_some()
        });
        let mut sink = begun.unwrap();
        let written = put(&mut *sink, 0, &bytes(83, 200 << 20));
        assert_eq!(written.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        let finished = wait(|done| sink.finish(done));
        assert_eq!(finished.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        assert!(world.read(0).unwrap() == first);
        assert_eq!(world.manifests().len(), 1);
    }
    let next = bytes(84, 30 << 20);
    eventually("a smaller stream is stored", || match world.write(0, &next) {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => false,
        result => result.map(|()| true).unwrap(),
    });
    (0..3).for_each(|replica| assert!(world.read(replica).unwrap() == next, "at {replica}"));
}

/// Two hosts write mostly identical streams while a third prunes. The latest snapshot stays
/// readable on each of its holders alone.
#[test]
fn concurrent_writers_and_a_prune_leave_a_readable_snapshot() {
    let world = BackupCluster::with_grace(std::time::Duration::from_millis(1));
    let common = bytes(85, 10 << 20);
    world.write(0, &common).unwrap();
    let content_for = |replica: u64| [&common[..], &bytes(86 + replica, 3 << 20)].concat();
    std::thread::scope(|scope| {
        let world = &world;
        for replica in [0, 1] {
            // The write may fail, because the prune may delete blobs that it reuses.
            scope.spawn(move || drop(world.write(replica, &content_for(replica as u64))));
        }
        for _ in 0..3 {
            drop(world.replicas[2].backup.prune("web1", b"auto keep='last 1'"));
        }
    });
    let newest =
        world.manifests().into_iter().max_by_key(|manifest| manifest.finished.clone()).unwrap();
    let latest_name = world.catalog.latest("web1").unwrap().unwrap();
    let latest = world
        .manifests()
        .into_iter()
        .find(|manifest| manifest.name() == latest_name)
        .unwrap_or(newest);
    for (number, name) in ["a", "b", "c"].into_iter().enumerate() {
        if latest.holders.iter().any(|holder| holder.replica == name) {
            let others = ["a", "b", "c"].into_iter().filter(|other| *other != name);
            world.network.down.lock().unwrap().extend(others);
            let read = world.read(number).unwrap();
            assert_eq!(keepfs::backup::file_id::FileId::of(&read), latest.sha256, "at {name}");
            world.network.down.lock().unwrap().clear();
        }
    }
}

/// A stream survives a leadership transfer, and the loss of a replica.
#[test]
fn a_stream_survives_a_leader_change_and_a_lost_replica() {
    let directory = tempfile::tempdir().unwrap();
    let members = real_replicas::free_addresses();
    let mut replicas: Vec<_> =
        (0..3).map(|n| real_replicas::start(directory.path(), &members, n)).collect();
    real_replicas::register(&replicas[0].node, "web1");
    let content = bytes(87, 20 << 20);
    for pass in 0..2 {
        eventually("the host is registered", || replicas[0].catalog().is_registered("web1"));
        let mut sink = replicas[0].backup.begin("web1").unwrap();
        put(&mut *sink, 0, &content[..10 << 20]).unwrap();
        match pass {
            0 => replicas.iter().for_each(|replica| replica.node.hand_over()),
            // The stopped replica may or may not be the leader.
            _ => drop(replicas.pop()),
        }
        put(&mut *sink, 10 << 20, &content[10 << 20..]).unwrap();
        wait(|done| sink.finish(done)).unwrap();
        for replica in &replicas {
            eventually("the snapshot is recorded", || {
                replica.catalog().snapshots("web1").is_ok_and(|names| names.len() == pass + 1)
            });
            assert!(real_replicas::read(replica) == content, "at {}", replica.node.name());
        }
    }
}
