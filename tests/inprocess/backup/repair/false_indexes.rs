//! False indexes, placed in a repository by an attacker with the key and a replica's disk.

use crate::inprocess::backup::gc::prune::{NO_GRACE, prune};
use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually};
use crate::inprocess::backup::restic::rest_server::{
    master_key, run, seal, start_rest_server, unseal, verify,
};
use keepfs::backup::catalog::Catalog;
use keepfs::backup::file_id::FileId;
use keepfs::backup::model::manifest::{Note, PruneRecord};
use keepfs::backup::model::progress::ProgressTracker;
use serde_json::{Value, json};
use std::fs;

/// Stream length in bytes. It is below the minimum chunk size, so a stream is a single blob.
const LENGTH: usize = 100_000;

/// Starts a cluster with one snapshot, and returns it with the decrypted index.
fn with_one_snapshot() -> (BackupCluster, Value) {
    let world = BackupCluster::with_grace(NO_GRACE);
    world.write(0, &bytes(1, LENGTH)).unwrap();
    world.settle();
    (0..3).for_each(|n| {
        eventually("the replica has the snapshot", || world.files(n, "snapshots").len() == 1)
    });
    let index = unseal(&master_key(&world), &fs::read(&world.files(0, "index")[0]).unwrap());
    (world, index)
}

/// Returns the pack path and the id of the blob of type `kind`.
fn locate_blob<'a>(index: &'a Value, kind: &str) -> (String, &'a Value) {
    let mut packs = index["packs"].as_array().unwrap().iter();
    let pack = packs.find(|pack| pack["blobs"][0]["type"] == kind).unwrap();
    let id = pack["id"].as_str().unwrap();
    (format!("data/{}/{id}", &id[..2]), &pack["blobs"][0]["id"])
}

/// Adds to each replica a pack with wrong bytes for `blob`, and an index that lists it. Returns
/// their paths. Both ids start with 00, so that they sort before the real files.
fn forge(world: &BackupCluster, blob: &Value, kind: &str) -> [String; 2] {
    let key = master_key(world);
    let seal_with_low_id = |plain: &[u8]| {
        let mut plain = plain.to_vec();
        let sealed = (0..).map(|number: u32| {
            let blanks = (0..32).map(|bit| if number >> bit & 1 == 1 { b' ' } else { b'\n' });
            plain.splice(plain.len() - 32.., blanks);
            seal(&key, &plain)
        });
        sealed.map(|bytes| (FileId::of(&bytes), bytes)).find(|(id, _)| id.0[0] == 0).unwrap()
    };
    let empty = r#"{"nodes":[]}"#;
    let (pack, content) =
        seal_with_low_id((empty.to_owned() + &" ".repeat(LENGTH - empty.len())).as_bytes());
    let blob = json!({"id": blob, "type": kind, "offset": 0, "length": content.len()});
    let index_json = json!({"packs": [{"id": pack.to_string(), "blobs": [blob]}]});
    let (index, sealed_index) = seal_with_low_id(format!("{index_json}{:32}", "").as_bytes());
    let names = [format!("data/00/{pack}"), format!("index/{index}")];
    for (name, content) in names.iter().zip([content, sealed_index]) {
        for root in (0..3).map(|replica| world.repository(replica)) {
            fs::create_dir_all(root.join("data/00")).unwrap();
            fs::write(root.join("lie"), &content).unwrap();
            fs::rename(root.join("lie"), root.join(name)).unwrap();
        }
    }
    names
}

fn copies(world: &BackupCluster, name: &str) -> usize {
    (0..3).filter(|replica| world.repository(*replica).join(name).exists()).count()
}

fn assert_readable(world: &BackupCluster) {
    for replica in 0..3 {
        assert!(world.read(replica).unwrap() == bytes(1, LENGTH), "wrong content at {replica}");
        assert_eq!(verify(world, replica).lost, [""; 0]);
    }
}

/// B9, B20: a prune deletes the forged pack and index, and keeps the real ones.
#[test]
fn a_prune_deletes_a_false_index_and_its_pack() {
    for kind in ["data", "tree"] {
        let (world, index) = with_one_snapshot();
        let forged = forge(&world, locate_blob(&index, kind).1, kind);
        assert_readable(&world);
        prune(&world, 0, b"auto keep='last 5'");
        eventually("the forged files are deleted", || {
            forged.iter().all(|name| copies(&world, name) == 0)
        });
        assert_eq!(copies(&world, &locate_blob(&index, kind).0), 3);
        assert_readable(&world);
    }
}

/// B9, B20: a false index does not get the real pack deleted, and its bytes are never served.
#[test]
fn a_false_index_deletes_no_pack_and_is_never_served() {
    let (world, index) = with_one_snapshot();
    let (manifest, pack) = (world.manifests().remove(0), locate_blob(&index, "data").0);
    let real = FileId::of(&fs::read(&world.files(0, "index")[0]).unwrap());
    forge(&world, locate_blob(&index, "data").1, "data");
    let done = Note { at: manifest.finished.clone(), by: "a".into() };
    let pruned =
        PruneRecord { replaced: vec![real], ..PruneRecord::new(manifest.repository, done) };
    world.catalog.record_pruned("web1", &pruned).unwrap();
    eventually("the tree blob is re-indexed", || world.catalog.pruned("web1").unwrap().len() > 1);
    world.outlast_grace();
    assert_eq!(copies(&world, &pack), 3);
    assert_readable(&world);
    world.network.down.lock().unwrap().extend(["b", "c"]);
    fs::remove_file(world.repository(0).join(pack)).unwrap();
    assert!(world.read(0).is_err());
    let verify = world.replicas[0].backup.verifier("web1:/backup".parse().unwrap());
    let error = verify(&ProgressTracker::default()).unwrap_err().to_string();
    assert!(error.contains("not all of it can be read"), "{error}");
}

/// Returns content that was never stored, but that a forged index lists in a pack that `a` has
/// scrubbed.
fn falsely_indexed_content(world: &BackupCluster) -> Vec<u8> {
    let content = bytes(2, LENGTH);
    let [pack, _] = forge(world, &json!(FileId::of(&content)), "data");
    let record = format!("pack {} {} ", &pack["data/00/".len()..], LENGTH + 32);
    let ledger = || fs::read_to_string(world.repository(0).join("proofs")).unwrap();
    eventually("the forged pack is scrubbed", || ledger().contains(&record));
    content
}

/// B8: a stream does not deduplicate against a blob that only a false index lists.
#[test]
fn a_stream_does_not_trust_an_unverified_index() {
    let (world, _) = with_one_snapshot();
    let content = falsely_indexed_content(&world);
    world.write(0, &content).unwrap();
    (0..3).for_each(|replica| assert!(world.read(replica).unwrap() == content, "at {replica}"));
}

/// B8, B31: the REST server hides a false index, so restic does not deduplicate against it.
#[test]
fn restic_is_not_served_a_false_index() {
    let (world, login) = start_rest_server();
    world.write(0, &bytes(1, LENGTH)).unwrap();
    world.settle();
    let files = tempfile::tempdir().unwrap();
    fs::write(files.path().join("file"), falsely_indexed_content(&world)).unwrap();
    let backup = || run(&login, &["backup", files.path().to_str().unwrap()]);
    let Some(first) = backup() else { return };
    assert!(first.status.success(), "{first:?}");
    assert_eq!(verify(&world, 1).lost, [""; 0]);
}
