//! Replicas without the key (`key = host`): they give space back on the word of the host that has
//! it, and lose nothing by its lies.

use crate::pruning::{AT_ONCE, ONE, content, prune, restic_finds_nothing, size};
use crate::world::{World, bytes, eventually};
use keepfs::backup::catalogue::Catalogue;
use keepfs::backup::files::{FileId, FileKind};
use keepfs::backup::ledger::Key;
use keepfs::backup::manifest::{Manifest, Note, Pruned};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

fn start() -> World {
    let world = World::with_grace(AT_ONCE);
    world.catalogue.own_keys.store(true, Ordering::Relaxed);
    world
}

/// A replica's packs and indexes, wherever they lie.
fn files(world: &World, replica: usize) -> BTreeSet<Key> {
    let id = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().parse().unwrap();
    [("data", FileKind::Pack), ("index", FileKind::Index), ("spared", FileKind::Index)]
        .into_iter()
        .flat_map(|(at, kind)| world.files(replica, at).into_iter().map(move |it| (kind, id(it))))
        .collect()
}

/// `a` removes all its packs and indexes, and says so; returns when the others have followed it as
/// far as they do.
fn lie(world: &World) {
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
    let lie = Pruned { removed, ..Pruned::new(last.repository, done) };
    world.catalogue.record_pruned("web1", &lie).unwrap();
    eventually("it is followed", || (1..3).all(|at| !files(world, at).contains(&unneeded)));
}

/// B20, B30
#[test]
fn those_without_the_key_give_space_back_too() {
    let world = start();
    (1..4).for_each(|number| world.write(0, &content(number)).unwrap());
    let before = size(&world, 0);
    prune(&world, 0, ONE);
    eventually("it has gone where the key is", || size(&world, 0) < before * 6 / 10);
    // The second one's pack goes. The first one's stays: the third was made with a part of it.
    let is_gone = |at| size(&world, at) < before && world.files(at, "index").len() <= 2;
    let packs = |at| files(&world, at).into_iter().filter(|it| it.0 == FileKind::Pack).count();
    eventually("what nothing was made with has gone", || {
        (1..3).all(|at| is_gone(at) && packs(at) <= packs(0) + 1)
    });
    let password = world.replicas[0].backup.password("web1").unwrap();
    restic_finds_nothing(&world.repository(1), &password);
    world.write(0, &content(4)).unwrap();
    prune(&world, 0, ONE);
    eventually("the same is left", || {
        size(&world, 0) < before * 6 / 10 && (1..3).all(|at| files(&world, at) == files(&world, 0))
    });
}

/// B20, B30
#[test]
fn the_host_with_the_key_takes_nothing_from_the_others() {
    let world = start();
    let content = [bytes(1, 9 << 20), bytes(2, 1 << 20)].concat();
    // The last one needs what one added that is no more.
    world.write(0, &content[..9 << 20]).unwrap();
    world.write(0, &content).unwrap();
    let recovery = world.replicas[0].backup.recovery_key("web1", false).unwrap().secret;
    world.settle();
    world.catalogue.host("web1", |host| host.snapshots.remove(0)).unwrap();
    eventually("one is left", || (0..3).all(|at| world.files(at, "snapshots").len() == 1));
    // Who has a replica can sign what he likes.
    let needs_nothing = |manifest: &mut Manifest| {
        let mut json = serde_json::to_value(&*manifest).unwrap();
        json["needs"] = FileId::of(b"").to_string().into();
        json["files"] = serde_json::json!([]);
        *manifest = serde_json::from_value(json).unwrap();
    };
    world.catalogue.amend("web1", &world.manifests()[0].name(), &needs_nothing).unwrap();
    lie(&world);

    // What is left is healed like anything else.
    let left = files(&world, 1);
    for file in ["data", "index", "spared"].into_iter().flat_map(|at| world.files(1, at)) {
        fs::remove_file(file).unwrap();
    }
    eventually("it is back", || files(&world, 1) == left);
    world.network.down.lock().unwrap().extend(["a", "c"]);
    world.replicas[1].backup.unlock("web1", &recovery).unwrap();
    assert!(world.read(1).unwrap() == content);
}

/// B20, B30
#[test]
fn a_snapshot_that_does_not_say_what_it_needs_keeps_all_there_was() {
    let world = start();
    world.network.down.lock().unwrap().insert("c");
    world.write(0, &bytes(1, 1 << 20)).unwrap();
    world.laid_out(0);
    let all = files(&world, 0);
    let says_nothing = |manifest: &mut Manifest| {
        let mut json = serde_json::to_value(&*manifest).unwrap();
        json["needs"].take();
        *manifest = serde_json::from_value(json).unwrap();
    };
    world.catalogue.amend("web1", &world.manifests()[0].name(), &says_nothing).unwrap();
    world.network.down.lock().unwrap().clear();
    eventually("c has it", || files(&world, 2) == all && world.files(2, "needs").len() == 1);
    lie(&world);
    assert_eq!(files(&world, 2), all);
}
