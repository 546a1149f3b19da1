//! Backup with the real engine and real repositories, in an in-process cluster.
//!
//! The tests in this module cover writing, reading and replicating streams.

mod failed_streams;
mod gc;
mod harness;
mod keys;
mod placement;
mod real_replicas;
mod repair;
mod restic;
mod selectors;
mod stream_faults;
mod tickets;

use harness::cluster::{BackupCluster, bytes, eventually, put, wait};
use keepfs::backup::catalog::Catalog;
use keepfs::backup::file_id::FileId;
use keepfs::backup::restore::{Depth, Frame};
use keepfs::backup_api::streams::StreamStore;

#[test]
fn a_stream_is_on_every_replica_when_close_returns() {
    let world = BackupCluster::new();
    let content = bytes(1, 40 << 20);
    world.write(0, &content).unwrap();

    let [manifest] = &world.manifests()[..] else { panic!("expected exactly one manifest") };
    assert_eq!((manifest.host.as_str(), manifest.writer.as_str()), ("web1", "a"));
    assert_eq!(manifest.bytes, content.len() as u64);
    assert_eq!(manifest.sha256, FileId::of(&content));
    let mut holders: Vec<_> = manifest.holders.iter().map(|holder| &*holder.replica).collect();
    holders.sort();
    assert_eq!(holders, ["a", "b", "c"]);
    for replica in 0..3 {
        assert_eq!(world.read(replica).unwrap(), content, "read at {replica}");
        world.wait_for_repository(replica);
        assert_eq!(world.files(replica, "data").len() as u64, manifest.packs.count);
    }
    assert!(world.replicas[0].backup.metrics().contains("streams_stored_total 1\n"));
}

#[test]
fn known_blobs_are_deduplicated() {
    let world = BackupCluster::new();
    // Each repository has a random chunker polynomial. An insertion changes its chunk (0.5 to 8
    // MiB) and rarely the next one. A fifth of this stream is larger than both together.
    let mut content = bytes(2, 80 << 20);
    world.write(0, &content).unwrap();
    content.splice(1000..1000, *b"a few bytes put in near the front");
    // Write on another replica, which holds the first stream's blobs.
    world.write(1, &content).unwrap();
    let manifests = world.manifests();
    let (first, second) = (manifests[0].packs.bytes, manifests[1].packs.bytes);
    assert!(second * 5 < first, "{second} bytes of packs after {first}");
    assert_eq!(world.read(2).unwrap(), content);
}

/// B15, B16: a suspect stream is stored, but `backup` reads as the newest complete one.
#[test]
fn a_suspect_stream_is_stored_but_not_read() {
    let world = BackupCluster::new();
    let write_suspect = |content: &[u8]| {
        let mut sink = world.replicas[0].backup.begin("web1").unwrap();
        put(&mut *sink, 0, content).unwrap();
        sink.doubt("its writer looked ill");
        wait(|done| sink.finish(done)).unwrap()
    };
    let kept = write_suspect(b"first");
    assert_eq!(kept.flaw.as_deref(), Some("its writer looked ill"));
    assert_eq!(
        world.read(1).unwrap_err().raw_os_error(),
        Some(libc::EIO),
        "no complete snapshot exists yet"
    );
    world.write(0, b"good, and much longer than the next").unwrap();
    write_suspect(b"third");
    assert_eq!(world.read(1).unwrap(), b"good, and much longer than the next");
    world.write(0, b"short").unwrap();
    let last = world.manifests().pop().unwrap();
    assert!(last.is_complete() && last.warning.unwrap().contains("less than half of the 35 B "));
    let name = world.catalog.latest("web1").unwrap().unwrap();
    world.replicas[1].backup.doubt("web1", &name, "it came out later");
    let states: Vec<_> = world.manifests().iter().map(|manifest| manifest.state.name()).collect();
    assert_eq!(states, ["suspect", "complete", "suspect", "suspect"]);
}

#[test]
fn one_stream_at_a_time_for_a_registered_host() {
    let world = BackupCluster::new();
    let backup = &world.replicas[0].backup;
    let errno = |result: std::io::Result<_>| result.map(drop).unwrap_err().raw_os_error().unwrap();
    assert_eq!(errno(backup.begin("nobody")), libc::ENOENT);
    assert_eq!(backup.open("web1").err().unwrap().raw_os_error(), Some(libc::ENODATA));
    let mut first = backup.begin("web1").unwrap();
    assert_eq!(errno(backup.begin("web1")), libc::EBUSY);
    put(&mut *first, 0, b"first").unwrap();
    wait(|done| first.finish(done)).unwrap();
    world.write(0, b"second").unwrap();
    assert_eq!(world.read(1).unwrap(), b"second");
}

#[test]
fn concurrent_first_writers_create_one_repository() {
    let world = BackupCluster::new();
    std::thread::scope(|scope| {
        for (replica, content) in [(0, &b"written at a"[..]), (1, b"written at b")] {
            let world = &world;
            scope.spawn(move || world.write(replica, content).unwrap());
        }
    });
    let manifests = world.manifests();
    assert_eq!(manifests.len(), 2);
    assert_eq!(manifests[0].repository, manifests[1].repository);
    world.settle();
    let configs = [0, 1, 2].map(|number| std::fs::read(world.repository(number).join("config")));
    let configs = configs.map(Result::unwrap);
    assert!(configs[0] == configs[1] && configs[1] == configs[2]);
    let newest = if manifests[1].writer == "a" { b"written at a" } else { b"written at b" };
    for replica in 0..3 {
        assert_eq!(world.read(replica).unwrap(), newest);
    }
}

#[test]
fn a_read_repairs_missing_and_damaged_local_files() {
    let world = BackupCluster::new();
    let content = bytes(3, 80 << 20);
    world.write(0, &content).unwrap();
    world.settle();
    let mut packs = world.files(2, "data");
    // Skip the small packs. They hold trees, and a read does not need the one from the first pass.
    packs.retain(|path| path.metadata().unwrap().len() > 1 << 20);
    assert!(packs.len() >= 3, "{packs:?}");
    std::fs::remove_file(&packs[0]).unwrap();
    let mut damaged = std::fs::read(&packs[1]).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    std::fs::write(&packs[1], &damaged).unwrap();
    std::fs::write(&packs[2], b"cut short").unwrap();
    for index in world.files(2, "index") {
        std::fs::write(index, b"damaged").unwrap();
    }
    for snapshot in world.files(2, "snapshots") {
        std::fs::remove_file(snapshot).unwrap();
    }
    assert_eq!(world.read(2).unwrap(), content);
    let named_by_content = |path: &std::path::PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.ends_with(".damaged") || FileId::of(&std::fs::read(path).unwrap()).to_string() == name
    };
    assert!(packs[..3].iter().all(|path| path.exists()));
    assert!(world.files(2, "data").iter().all(named_by_content));
}

#[test]
fn unrepairable_damage_fails_the_read() {
    let world = BackupCluster::new();
    let content = bytes(7, 20 << 20);
    world.write(0, &content).unwrap();
    world.settle();
    // Disconnect all replicas, so that none repairs itself from one that is not yet damaged.
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    for replica in 0..3 {
        for pack in world.files(replica, "data") {
            let mut damaged = std::fs::read(&pack).unwrap();
            damaged[100] ^= 1;
            std::fs::write(&pack, &damaged).unwrap();
        }
    }
    world.network.down.lock().unwrap().clear();
    assert_eq!(world.read(1).unwrap_err().raw_os_error(), Some(libc::EIO));
}

#[test]
fn an_offline_replica_catches_up() {
    let world = BackupCluster::new();
    world.network.down.lock().unwrap().insert("c");
    let content = bytes(4, 20 << 20);
    world.write(0, &content).unwrap();
    world.write(1, &bytes(5, 1 << 20)).unwrap();
    assert_eq!(world.manifests()[0].holders.len(), 2);
    assert!(world.read(2).is_err());
    world.network.down.lock().unwrap().clear();
    eventually("c catches up", || world.files(2, "snapshots").len() == 2);
    for lost in ["a", "b"] {
        world.network.down.lock().unwrap().insert(lost);
    }
    assert_eq!(world.read(2).unwrap(), bytes(5, 1 << 20));
}

/// An unreachable holder does not keep a replica from catching up from the others.
#[test]
fn catching_up_skips_unreachable_peers() {
    let world = BackupCluster::new();
    let content = bytes(16, 20 << 20);
    world.write(0, &content[..10 << 20]).unwrap();
    (0..3).for_each(|n| {
        eventually("the replica has the snapshot", || world.files(n, "snapshots").len() == 1)
    });
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &content).unwrap();
    let down = |names: &[&'static str]| {
        let mut down = world.network.down.lock().unwrap();
        down.clear();
        down.extend(names);
    };
    down(&["b"]);
    eventually("c has the second snapshot", || world.files(2, "snapshots").len() == 2);
    down(&["a", "b"]);
    assert!(world.read(2).unwrap() == content);
}

/// A peer acknowledges a snapshot only when it also has the blobs reused from a stream it missed.
#[test]
fn a_receipt_means_that_the_peer_has_a_complete_copy() {
    let world = BackupCluster::new();
    let content = bytes(6, 20 << 20);
    // The stream is large, so that the reconciler of c does not catch up before the second write.
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &content).unwrap();
    world.network.down.lock().unwrap().clear();
    world.write(0, &content).unwrap();
    let second = world.manifests().pop().unwrap();
    assert!(second.holders.iter().any(|holder| holder.replica == "c"));
    world.network.down.lock().unwrap().extend(["a", "b"]);
    assert_eq!(world.read(2).unwrap(), content);
}

/// A replica can browse a snapshot before it has fetched any of its files.
#[test]
fn a_snapshot_can_be_browsed_before_it_is_replicated() {
    let world = BackupCluster::new();
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &bytes(17, 1 << 20)).unwrap();
    eventually("c creates the repository", || world.repository(2).exists());
    world.network.down.lock().unwrap().clear();
    let opened = world.replicas[2].backup.look_into(&"web1".parse().unwrap()).unwrap();
    let mut read = 0;
    let mut count_bytes = |frame: &Frame| {
        match frame {
            Frame::Data(data) => read += data.len(),
            Frame::Lost { why, .. } => panic!("{why}"),
            _ => {}
        }
        Ok(())
    };
    opened.tell(Depth::All, &mut count_bytes).unwrap();
    assert_eq!(read, 1 << 20);
}

#[test]
fn a_hung_peer_does_not_block_close() {
    let world = BackupCluster::new().with_short_straggler_limit();
    world.network.hung.lock().unwrap().insert("c");
    let content = bytes(8, 20 << 20);
    world.write(0, &content).unwrap();
    let manifest = world.manifests().pop().unwrap();
    let holders: Vec<_> = manifest.holders.iter().map(|holder| &*holder.replica).collect();
    assert_eq!(holders, ["a", "b"]);
    eventually("c fetches the snapshot", || world.files(2, "snapshots").len() == 1);
    world.network.hung.lock().unwrap().clear();
    world.network.down.lock().unwrap().extend(["a", "b"]);
    assert_eq!(world.read(2).unwrap(), content);
}

#[test]
fn a_reset_receipt_request_is_retried() {
    let world = BackupCluster::new();
    *world.network.receipt_resets.lock().unwrap() = 2;
    world.write(0, b"hours of work").unwrap();
    assert_eq!(*world.network.receipt_resets.lock().unwrap(), 0);
    assert!(world.manifests()[0].holders.len() >= 2);
}

/// A replica catches up from any peer with a complete copy, even one that the manifest does not
/// list.
#[test]
fn catching_up_uses_any_peer_with_a_complete_copy() {
    let mut world = BackupCluster::new();
    world.network.down.lock().unwrap().insert("c");
    let content = bytes(9, 20 << 20);
    world.write(0, &content).unwrap();
    world.network.down.lock().unwrap().clear();
    eventually("c catches up", || world.files(2, "snapshots").len() == 1);
    // The manifest still lists a and b as holders, but they lose their files.
    for (replica, directory) in
        [0, 1].iter().flat_map(|&r| ["data", "index", "snapshots"].map(|d| (r, d)))
    {
        world.files(replica, directory).iter().for_each(|file| std::fs::remove_file(file).unwrap());
    }
    world.restart(0);
    eventually("a is repaired", || world.files(0, "snapshots").len() == 1);
    world.network.down.lock().unwrap().extend(["b", "c"]);
    assert_eq!(world.read(0).unwrap(), content);
}

#[test]
fn a_corrupt_manifest_does_not_block_other_snapshots() {
    let world = BackupCluster::new();
    world.network.down.lock().unwrap().insert("c");
    world.write(0, b"first").unwrap();
    world.tree.corrupt_newest_manifest();
    world.write(0, b"second").unwrap();
    world.network.down.lock().unwrap().clear();
    eventually("c has the second snapshot", || world.files(2, "snapshots").len() == 1);
}
