//! Placement with more replicas than copies. A surplus copy is evicted only when enough complete
//! copies exist elsewhere.

use super::gc::prune::{KEEP_LAST_ONE, prune};
use super::harness::cluster::{BackupCluster, bytes, eventually};
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

const NO_GRACE: Duration = Duration::from_millis(1);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// Returns the replicas that have all packs, indexes and snapshots.
fn holders(world: &BackupCluster) -> BTreeSet<usize> {
    let names = |replica: usize| -> Vec<_> {
        let kinds = ["data", "index", "snapshots"].into_iter();
        let files = kinds.flat_map(|kind| world.files(replica, kind));
        files.map(|file| file.file_name().unwrap().to_owned()).collect()
    };
    let most = (0..5).map(names).max_by_key(Vec::len).unwrap();
    (0..5).filter(|replica| !most.is_empty() && names(*replica) == most).collect()
}

/// Returns the replicas that have any pack, even in a repository without a `node/` symlink.
fn occupied(world: &BackupCluster) -> BTreeSet<usize> {
    let has_packs = |replica: &usize| {
        let root = world.repository(*replica);
        let repositories = root.parent().unwrap().with_file_name("repository");
        let mut packs = fs::read_dir(repositories).unwrap().map(|it| it.unwrap().path());
        packs.any(|it| fs::read_dir(it.join("data")).is_ok_and(|packs| packs.count() > 0))
    };
    (0..5).filter(has_packs).collect()
}

/// B23: exactly the requested number of replicas store a copy, and every replica can read it.
#[test]
fn the_requested_copies_are_stored_and_all_replicas_can_read() {
    let world = BackupCluster::of_five(2, WEEK);
    let content = bytes(60, 40 << 20);
    world.write(0, &content).unwrap();
    let manifest = world.manifests().pop().unwrap();
    assert_eq!(manifest.holders.len(), 2);
    eventually("two replicas hold a copy", || holders(&world).len() == 2);
    for replica in 0..5 {
        assert!(world.read(replica).unwrap() == content, "read at {replica}");
    }
    // A replica that has read an earlier snapshot also finds the next one.
    let next = [&bytes(61, 1 << 20)[..], &content].concat();
    world.write(0, &next).unwrap();
    (0..5).for_each(|replica| assert!(world.read(replica).unwrap() == next, "at {replica}"));
    assert_eq!(occupied(&world).len(), 2, "a read should not store packs");
    // Either holder alone is enough.
    for lost in &manifest.holders {
        let lost = ["a", "b", "c", "d", "e"].into_iter().find(|name| *name == lost.replica);
        world.network.down.lock().unwrap().extend(lost);
        let reader = (0..5).find(|replica| !occupied(&world).contains(replica)).unwrap();
        assert!(world.read(reader).unwrap() == next, "without {lost:?}");
        world.network.down.lock().unwrap().clear();
    }
}

/// B23: surplus copies are evicted only once the remaining copies are complete.
#[test]
fn a_surplus_copy_is_evicted_once_the_others_are_complete() {
    let world = BackupCluster::of_five(5, NO_GRACE);
    let content = bytes(62, 20 << 20);
    world.write(0, &content).unwrap();
    eventually("all replicas hold a copy", || holders(&world).len() == 5);
    world.set_copies(2);
    eventually("two replicas hold a copy", || occupied(&world).len() == 2);
    assert_eq!(holders(&world), occupied(&world));
    let second = *occupied(&world).iter().find(|replica| **replica != 0).unwrap();
    // While one of the two designated holders is unreachable, no other replica evicts its copy.
    // That holder then also loses its packs.
    world.set_copies(5);
    eventually("all replicas hold a copy again", || holders(&world).len() == 5);
    world.network.down.lock().unwrap().insert(world.replicas[second].name);
    world.set_copies(2);
    world.outlast_grace();
    assert_eq!(occupied(&world).len(), 5);
    for pack in world.files(second, "data") {
        fs::remove_file(pack).unwrap();
    }
    world.network.down.lock().unwrap().clear();
    eventually("two replicas hold a copy", || {
        holders(&world).len() == 2 && occupied(&world).len() == 2
    });
    (0..5).for_each(|replica| assert!(world.read(replica).unwrap() == content, "at {replica}"));
}

/// B23, B30: eviction also works with a host-only key.
#[test]
fn a_surplus_copy_is_evicted_without_the_key() {
    let world = BackupCluster::of_five(5, NO_GRACE);
    world.tree.set_host_key(true);
    let content = bytes(65, 5 << 20);
    world.write(0, &content).unwrap();
    eventually("all replicas hold a copy", || holders(&world).len() == 5);
    world.set_copies(2);
    eventually("two replicas hold a copy", || {
        occupied(&world).len() == 2 && holders(&world).len() == 2
    });
    assert!(world.read(0).unwrap() == content);
}

/// B20, B23, B30: a replica without the key evicts its copy even if a prune is unfinished there.
#[test]
fn a_keyless_copy_is_evicted_despite_an_unfinished_prune() {
    let world = BackupCluster::of_five(5, NO_GRACE);
    world.tree.set_host_key(true);
    for number in 1..3 {
        world.write(0, &bytes(number, 1 << 20)).unwrap();
    }
    eventually("all replicas hold a copy", || {
        holders(&world).len() == 5
            && world.manifests().iter().all(|manifest| manifest.is_complete())
    });
    world.network.down.lock().unwrap().insert("e");
    prune(&world, 0, KEEP_LAST_ONE);
    world.set_copies(1);
    eventually("the reachable replicas evict their copies", || {
        occupied(&world) == BTreeSet::from([0, 4])
    });
    world.network.down.lock().unwrap().clear();
    eventually("one replica holds a copy", || occupied(&world) == BTreeSet::from([0]));
    assert!(world.read(0).unwrap() == bytes(2, 1 << 20));
}

/// B23: pending deletions, which a daily prune always leaves, do not block eviction. The time that
/// a replica has waited to evict survives a restart.
#[test]
fn eviction_ignores_pending_deletions_and_its_timer_survives_a_restart() {
    let mut world = BackupCluster::of_five(5, WEEK);
    for number in 1..3 {
        world.write(0, &bytes(number, 1 << 20)).unwrap();
    }
    eventually("all replicas hold a copy", || {
        holders(&world).len() == 5
            && world.manifests().iter().all(|manifest| manifest.is_complete())
    });
    world.settle();
    assert_eq!(world.replicas[0].backup.prune("web1", KEEP_LAST_ONE).unwrap().going, 1);
    world.set_copies(2);
    let waited = format!("{} {}\n", world.manifests()[0].repository, WEEK.as_secs());
    for replica in 1..5 {
        world.replicas[replica].backup.stop();
        let root = world.repository(replica).ancestors().nth(2).unwrap().to_owned();
        fs::write(root.join("waits"), &waited).unwrap();
        world.restart(replica);
    }
    eventually("two replicas hold a copy", || occupied(&world).len() == 2);
    assert_eq!(holders(&world), occupied(&world));
}

/// B20, B23, B30: eviction preserves the files that replicas without the key retain for a snapshot,
/// although the key holder has already deleted them.
#[test]
fn eviction_preserves_retained_indexes_and_their_packs() {
    let world = BackupCluster::of_five(5, NO_GRACE);
    world.tree.set_host_key(true);
    // Enough small packs for the prune to repack them into one.
    (0..9).for_each(|number| world.write(0, &bytes(number, 1000)).unwrap());
    eventually("all replicas hold a copy", || {
        holders(&world).len() == 5
            && world.manifests().iter().all(|manifest| manifest.is_complete())
    });
    prune(&world, 0, b"auto keep='last 9'");
    let retained = |replica| world.files(replica, "spared").len();
    eventually("only replicas without the key retain the old indexes", || {
        world.files(0, "data").len() == 2 && (1..5).all(|replica| retained(replica) == 9)
    });
    world.set_copies(2);
    eventually("two replicas hold a copy", || occupied(&world).len() == 2);
    let second = *occupied(&world).last().unwrap();
    assert_eq!((retained(second), world.files(second, "data").len()), (9, 2 + 18));
}

/// B23: an offline holder is replaced, and the substitute's copy is evicted when it returns.
#[test]
fn an_offline_holder_is_replaced_until_it_returns() {
    let world = BackupCluster::of_five(2, Duration::from_secs(1));
    let content = bytes(63, 20 << 20);
    world.write(0, &content).unwrap();
    eventually("two replicas hold a copy", || holders(&world).len() == 2);
    let before = holders(&world);
    let lost = world.replicas[*before.iter().next_back().unwrap()].name;
    world.network.down.lock().unwrap().insert(lost);
    world.network.offline.lock().unwrap().insert(lost);
    eventually("a third replica holds a copy", || holders(&world).len() == 3);
    world.network.down.lock().unwrap().clear();
    world.network.offline.lock().unwrap().clear();
    eventually("the third copy is evicted", || occupied(&world) == before);
    assert!(world.read(1).unwrap() == content);
}

/// B23: a copy that does not fit on a peer's disk is placed on another peer.
#[test]
fn a_full_peer_is_replaced_by_another() {
    let world = BackupCluster::of_five(2, WEEK);
    world.write(0, b"the first, so that there is a repository").unwrap();
    // Take the holder from the manifest. A third replica may have fetched a copy too, and keeps it
    // for the grace period.
    let holder = world.manifests().pop().unwrap().holders.pop().unwrap().replica;
    let second = world.replicas.iter().position(|peer| peer.name == holder).unwrap();
    let repository = world.wait_for_repository(second);
    let Some(_tmpfs) = super::gc::prune::Tmpfs::mount(&repository, "16M") else {
        return;
    };
    let content = bytes(64, 60 << 20);
    world.write(0, &content).unwrap();
    let holders: Vec<_> =
        world.manifests().pop().unwrap().holders.into_iter().map(|it| it.replica).collect();
    assert!(holders.len() == 2 && !holders.contains(&world.replicas[second].name.to_owned()));
    let other = (1..5).find(|replica| holders[1] == world.replicas[*replica].name).unwrap();
    let rest = world.replicas.iter().map(|it| it.name).filter(|name| *name != holders[1]);
    world.network.down.lock().unwrap().extend(rest);
    assert!(world.read(other).unwrap() == content);
}
