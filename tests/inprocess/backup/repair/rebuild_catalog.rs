//! Rebuilding the catalog in a new cluster that has only the backup disks of the old one.

use crate::inprocess::backup::harness::cluster::{bytes, eventually, wait};
use crate::inprocess::backup::real_replicas::{
    Replica, free_addresses, read, register, start, write,
};
use keepfs::backup::catalog::{Catalog, NewSnapshot};
use keepfs::backup::model::manifest::{Manifest, Note, State};
use keepfs::backup::repair::rebuild::{Action, Step};
use keepfs::backup_api::streams::StreamStore;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the sidecar manifests in a replica's only repository.
fn sidecar_manifests(root: &Path, replica: &str) -> Vec<PathBuf> {
    let repositories = root.join(replica).join("backup/repository");
    let Some(repository) = fs::read_dir(repositories).unwrap().next() else { return Vec::new() };
    let files = fs::read_dir(repository.unwrap().path().join("manifests")).into_iter().flatten();
    let files = files.map(|file| file.unwrap().path());
    files.filter(|file| file.to_string_lossy().contains('@')).collect()
}

/// Rebuilds the catalog and returns the steps. With `apply` unset it is a dry run.
fn rebuild(replica: &Replica, apply: bool) -> Vec<Step> {
    let catalog = replica.catalog();
    let mut plan = Default::default();
    eventually("all replicas answer", || {
        // The members are unknown until the cluster is bootstrapped.
        replica.backup.find_manifests(&catalog).is_ok_and(|found| {
            plan = found;
            plan.silent.is_empty()
        })
    });
    let mut steps = Vec::new();
    let on_step = &mut |step: &Step| {
        steps.push(step.clone());
        Ok(())
    };
    replica.backup.rebuild(&catalog, &plan, apply, on_step).unwrap();
    assert_eq!(steps.len(), plan.count());
    steps
}

fn outcomes(steps: &[Step]) -> Vec<Action> {
    steps.iter().map(|step| step.fate).collect()
}

fn manifests(replica: &Replica) -> Vec<Manifest> {
    let catalog = replica.catalog();
    let names = catalog.snapshots("web1").unwrap_or_default();
    let json = names.iter().map(|name| catalog.manifest("web1", name).unwrap());
    json.map(|json| Manifest::from_json(&json).unwrap()).collect()
}

fn bootstrap(root: &Path) -> Vec<Replica> {
    let members = free_addresses();
    (0..3).map(|n| start(root, &members, n)).collect()
}

fn move_disk(replica: &str, old: &Path, new: &Path) {
    let repositories = |root: &Path| root.join(replica).join("backup/repository");
    fs::remove_dir(repositories(new)).unwrap();
    fs::rename(repositories(old), repositories(new)).unwrap();
}

/// B21, B24: snapshots taken within the same second are rebuilt in their original order.
#[test]
fn snapshots_of_the_same_second_keep_their_order() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let replicas = bootstrap(old.path());
    register(&replicas[0].node, "web1");
    (1..=12).for_each(|number| write(&replicas[0], &[number]));
    let names = replicas[0].catalog().snapshots("web1").unwrap();
    eventually("the sidecar manifests are written", || {
        sidecar_manifests(old.path(), "a").len() == 12
    });
    drop(replicas);
    let replicas = bootstrap(new.path());
    move_disk("a", old.path(), new.path());
    rebuild(&replicas[0], true);
    assert_eq!(replicas[0].catalog().snapshots("web1").unwrap(), names);
    assert_eq!(read(&replicas[0]), [12]);
}

/// B24: no change of a manifest drops what a later release has added to it.
#[test]
fn a_manifest_keeps_its_unknown_fields() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let replicas = bootstrap(old.path());
    register(&replicas[0].node, "web1");
    write(&replicas[0], b"data");

    let reason = "it has shrunk. If that is intended, run `keepfs backup accept` for this node";
    let mut later = manifests(&replicas[0]).remove(0);
    later.finished = "2099-01-01T00:00:00Z".into();
    later.state = State::Suspect;
    later.reason = Some(reason.into());
    let name = later.name();
    let fields = r#"{ "novel": {"a": [1, null]}, "held": null,"#;
    let manifest = String::from_utf8(later.to_json()).unwrap().replacen('{', fields, 1).into();
    let recorded = NewSnapshot { name: name.clone(), size: None, manifest };
    assert!(replicas[0].catalog().record("web1", recorded).is_ok());

    let check = |replica: &Replica, changed: &str| {
        let stored = replica.catalog().manifest("web1", &name).unwrap();
        let stored: Value = serde_json::from_slice(&stored).unwrap();
        assert!(!stored[changed].is_null(), "{changed}: {stored}");
        assert_eq!(stored["novel"], json!({"a": [1, null]}), "{changed}");
    };
    let backup = &replicas[0].backup;
    backup.hold("web1", &name).unwrap();
    check(&replicas[0], "held");
    backup.accept_newest("web1").unwrap();
    check(&replicas[0], "warning");
    wait(|done| backup.order("web1", "verify", name.as_bytes(), done)).unwrap();
    check(&replicas[0], "verified");

    let is_last = |file: &PathBuf| {
        fs::read_to_string(file).is_ok_and(|it| it.contains("novel") && it.contains("\"lost\""))
    };
    eventually("the sidecar is current", || sidecar_manifests(old.path(), "a").iter().any(is_last));
    drop(replicas);
    let replicas = bootstrap(new.path());
    move_disk("a", old.path(), new.path());
    rebuild(&replicas[0], true);
    check(&replicas[0], "rebuilt");
}

/// B24: a snapshot whose packs are lost is rebuilt as bad.
#[test]
fn a_snapshot_with_lost_packs_is_rebuilt_as_bad() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let replicas = bootstrap(old.path());
    register(&replicas[0].node, "web1");
    [bytes(72, 3 << 20), bytes(73, 100)].iter().for_each(|content| write(&replicas[0], content));
    eventually("the sidecar manifests are written", || {
        sidecar_manifests(old.path(), "a").len() == 2
    });
    drop(replicas);
    let mut find = std::process::Command::new("find");
    find.arg(old.path().join("a/backup")).args(["-size", "+100k", "-delete"]).status().unwrap();
    let replicas = bootstrap(new.path());
    move_disk("a", old.path(), new.path());
    rebuild(&replicas[1], true);
    let states: Vec<_> = manifests(&replicas[1]).iter().map(|manifest| manifest.state).collect();
    assert_eq!(states, [State::Bad, State::Complete]);
}

/// B24: a rebuild restores manifests and holds, rejects forged ones, and overwrites nothing newer.
#[test]
fn a_lost_catalog_is_rebuilt_from_the_backup_disks() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let members = free_addresses();
    let replicas: Vec<_> = (0..3).map(|n| start(old.path(), &members, n)).collect();
    register(&replicas[0].node, "web1");
    let contents = [bytes(70, 3 << 20), bytes(71, 3 << 20)];
    write(&replicas[0], &contents[0]);
    write(&replicas[0], &contents[1]);
    let names = replicas[0].catalog().snapshots("web1").unwrap();
    let note = Note { at: "2026-12-17T00:00:00Z".into(), by: "a".into() };
    let hold = |manifest: &mut Manifest| manifest.held = Some(note.clone());
    replicas[0].catalog().amend("web1", &names[0], &hold).unwrap();
    let held = |file: &PathBuf| fs::read_to_string(file).unwrap().contains("\"held\"");
    for name in ["a", "b", "c"] {
        eventually("the sidecar manifests are up to date", || {
            let files = sidecar_manifests(old.path(), name);
            files.len() == 2 && files.iter().filter(|file| held(file)).count() == 1
        });
    }
    drop(replicas);

    // Forge a newer version of one manifest, with a wrong size.
    let newest = &names[1];
    let files = sidecar_manifests(old.path(), "a");
    let file = files.iter().find(|file| file.to_string_lossy().contains(newest.as_str())).unwrap();
    let text = fs::read_to_string(file).unwrap().replace("\"bytes\": 3145728", "\"bytes\": 1");
    fs::write(file.with_file_name(format!("{newest}@99999999")), text).unwrap();

    let members = free_addresses();
    let replicas: Vec<_> = (0..3).map(|n| start(new.path(), &members, n)).collect();
    assert_eq!(rebuild(&replicas[1], true), []);
    ["a", "b"].into_iter().for_each(|name| move_disk(name, old.path(), new.path()));
    // A dry run, on the replica that has no backup disk.
    use Action::{Added, Known, Refused};
    assert_eq!(outcomes(&rebuild(&replicas[2], false)), [Refused, Added, Added]);
    assert_eq!(replicas[2].catalog().hosts().unwrap(), [""; 0]);
    assert_eq!(outcomes(&rebuild(&replicas[2], true)), [Refused, Added, Added]);
    assert_eq!(manifests(&replicas[2]).iter().filter(|it| it.held.is_some()).count(), 1);
    assert!(manifests(&replicas[2]).iter().all(|it| it.bytes == 3 << 20 && it.is_complete()));
    for replica in &replicas {
        eventually("the manifests are recorded", || manifests(replica).len() == 2);
        assert!(read(replica) == contents[1], "wrong content at {}", replica.node.name());
    }

    // A later change to a manifest is not overwritten by the older sidecar copy.
    let mark_suspect = |manifest: &mut Manifest| manifest.degrade(State::Suspect, "since then");
    replicas[0].catalog().amend("web1", newest, &mark_suspect).unwrap();
    eventually("c sees the change", || manifests(&replicas[2]).iter().any(|it| !it.is_complete()));
    let mut now = outcomes(&rebuild(&replicas[2], true));
    now.retain(|fate| *fate != Refused);
    assert_eq!(now, [Known, Known]);
    assert_eq!(manifests(&replicas[2]).iter().filter(|it| !it.is_complete()).count(), 1);
    write(&replicas[1], &contents[0]);
    assert!(read(&replicas[1]) == contents[0]);

    // A snapshot that is rebuilt late is ordered and expired by its original time.
    let (catalog, before) = (replicas[1].catalog(), manifests(&replicas[1]));
    assert_eq!(before.iter().map(|it| it.rebuilt).collect::<Vec<_>>(), [true, true, false]);
    for finished in ["2002-01-01T00:00:00Z", "2001-01-01T00:00:00Z", "2003-01-01T00:00:00Z"] {
        let mut old = before[0].clone();
        old.finished = finished.into();
        old.held = None;
        let recorded = NewSnapshot { name: old.name(), size: None, manifest: old.to_json() };
        assert!(catalog.record("web1", recorded).is_ok());
    }
    replicas[1].backup.prune("web1", b"auto keep='yearly 3'").unwrap();
    let all = manifests(&replicas[1]);
    let fates: Vec<_> = all.iter().map(|it| (&it.finished[..4], it.going.is_some())).collect();
    assert_eq!(fates[..3], [("2001", true), ("2002", false), ("2003", false)]);
}
