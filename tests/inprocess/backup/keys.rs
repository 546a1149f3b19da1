//! Repository keys: host-only keys, recovery keys and password rotation.

use super::harness::cluster::{BackupCluster, bytes, eventually};
use super::restic;
use keepfs::backup::catalog::Catalog;
use keepfs::backup::model::credentials::{Credentials, KeyFileKind};
use keepfs::backup_api::streams::StreamStore;
use keepfs::cluster::Failure;
use keepfs::tree::Refusal;
use std::path::Path;
use std::time::Duration;

/// Starts a cluster with `key = host`, and writes `content` on `a`.
fn with_host_key(content: &[u8]) -> BackupCluster {
    let world = BackupCluster::new();
    world.tree.set_host_key(true);
    world.write(0, content).unwrap();
    world.settle();
    world
}

/// Returns whether `password` opens a replica's copy, or `None` if restic is not installed.
fn opens(world: &BackupCluster, replica: usize, password: &str) -> Option<bool> {
    let output = restic::run(&world.repository(replica), password, &["cat", "masterkey"])?;
    Some(output.status.success())
}

/// B30: only the owner can read or write, but replicas without the key still store and repair
/// files.
#[test]
fn replicas_without_a_host_key_cannot_read_but_repair_files() {
    let content = bytes(200, 24 << 20);
    let world = with_host_key(&content);
    let [manifest] = &world.manifests()[..] else { panic!("expected exactly one manifest") };
    assert_eq!(manifest.holders.len(), 3, "replicas without the key should acknowledge too");
    assert_eq!(world.read(0).unwrap(), content);
    for replica in [1, 2] {
        let refused = world.replicas[replica].backup.open("web1").map(drop).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::ENOKEY), "{refused}");
        let refused = world.write(replica, b"from another host").unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::ENOKEY), "{refused}");
        let opened = world.replicas[replica].backup.look_into(&"web1".parse().unwrap());
        let message = opened.map(drop).unwrap_err().to_string();
        assert!(message.contains("keepfs backup key unlock web1"), "{message}");
    }
    assert_eq!(world.manifests().len(), 1);

    // Corrupt a pack on a replica without the key, and delete one on the key holder.
    let pack = world.files(1, "data").remove(0);
    let original = std::fs::read(&pack).unwrap();
    let mut damaged = original.clone();
    damaged[100] ^= 1;
    std::fs::write(&pack, damaged).unwrap();
    std::fs::remove_file(&world.files(0, "data")[1]).unwrap();
    eventually("both packs are repaired", || {
        std::fs::read(&pack).is_ok_and(|now| now == original)
            && world.files(0, "data").len() == world.files(1, "data").len()
    });
    assert_eq!(world.read(0).unwrap(), content);
}

/// B30: after the owner is lost, a recovery key opens the repository on any replica.
#[test]
fn a_recovery_key_restores_on_any_host_when_the_owner_is_lost() {
    let content = bytes(201, 9 << 20);
    let mut world = with_host_key(&content);
    let created = world.replicas[0].backup.recovery_key("web1", false).unwrap();
    assert!(created.behind.is_empty(), "{:?}", created.behind);
    let other = world.replicas[0].backup.recovery_key("web1", false).unwrap().secret;
    assert_ne!(created.secret, other);
    // The owner loses its disk, and the key with it.
    let root = world.repository(0).ancestors().nth(2).unwrap().to_owned();
    world.replicas[0].backup.stop();
    std::fs::remove_dir_all(&root).unwrap();
    world.restart(0);
    let refused = world.replicas[0].backup.open("web1").map(drop).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::ENOKEY), "{refused}");

    // Restore with stock restic.
    if let Some(output) =
        restic::run(&world.repository(2), &created.secret, &["dump", "latest", "/backup"])
    {
        assert!(output.stdout == content, "{}", String::from_utf8_lossy(&output.stderr));
    }
    // Restore with keepfs.
    let backup = &world.replicas[1].backup;
    assert!(backup.unlock("web1", "1234-5678").is_err());
    backup.unlock("web1", &format!(" {other}\n")).unwrap();
    assert_eq!(world.read(1).unwrap(), content);
    world.write(1, b"it goes on here").unwrap();
    assert!(backup.password("web1").is_err(), "the password should be lost with its owner");
    let password = backup.rotate_password("web1").unwrap().secret;
    assert_eq!(backup.password("web1").unwrap(), password);
    assert!(opens(&world, 2, &password).unwrap_or(true));

    let last = backup.recovery_key("web1", true).unwrap().secret;
    let json = world.catalog.credentials("web1").unwrap().unwrap();
    let credentials = Credentials::from_json(&json).unwrap();
    let recovery = credentials.key_files().count() - 1;
    assert_eq!(recovery, 1, "earlier recovery keys should be revoked");
    world.replicas[2].backup.unlock("web1", &last).unwrap();
    assert_eq!(world.read(2).unwrap(), b"it goes on here");
}

/// B30: a known password opens every copy at all times, even if a rotation is killed before it
/// commits or a replica is offline.
#[test]
fn a_known_password_opens_each_copy_throughout_a_rotation() {
    for host_key in [false, true] {
        let mut world = BackupCluster::with_grace(Duration::from_secs(2));
        world.tree.set_host_key(host_key);
        world.write(0, b"something").unwrap();
        let first = world.replicas[0].backup.password("web1").unwrap();
        if opens(&world, 0, &first).is_none() {
            return;
        }
        world.tree.fail_next_record(Failure::Refused(Refusal::NotPermitted));
        assert!(world.replicas[0].backup.rotate_password("web1").is_err());
        world.restart(0);
        assert_eq!(world.replicas[0].backup.password("web1").unwrap(), first);

        world.network.down.lock().unwrap().insert("c");
        let rotated = world.replicas[0].backup.rotate_password("web1").unwrap();
        assert_eq!(rotated.behind, ["c"]);
        assert_eq!(world.replicas[0].backup.password("web1").unwrap(), rotated.secret);
        // The old password must stay valid, because `c` lacks the new key file and could become
        // the only copy.
        world.outlast_grace();
        let both = |replica| {
            [&first, &rotated.secret].map(|password| opens(&world, replica, password).unwrap())
        };
        assert_eq!((both(0), both(1)), ([true, true], [true, true]));
        world.network.down.lock().unwrap().clear();
        for replica in 0..3 {
            eventually("only the new password opens the copy", || both(replica) == [false, true]);
        }
        world.write(0, b"something else").unwrap();
        assert_eq!(world.read(0).unwrap(), b"something else");
    }
}

/// B30: a rotation does not wait for replicas that hold no copy and so need no key file.
#[test]
fn an_old_password_expires_although_some_replicas_hold_no_copy() {
    let world = BackupCluster::of_five(3, Duration::from_secs(2));
    world.write(0, b"something").unwrap();
    eventually("three replicas hold a copy", || {
        let holds = |number: &usize| !world.files(*number, "snapshots").is_empty();
        (0..5).filter(holds).count() == 3
    });
    let rotated = world.replicas[0].backup.rotate_password("web1").unwrap();
    assert_eq!(rotated.behind, Vec::<String>::new());
    eventually("the old password expires", || {
        let json = world.catalog.credentials("web1").unwrap().unwrap();
        let others = Credentials::from_json(&json).unwrap().others;
        others.iter().all(|file| file.of == KeyFileKind::Ended)
    });
}

/// Setting `key = host` on a repository with a shared key fails writes, since it cannot make the
/// repository secret.
#[test]
fn a_shared_repository_cannot_switch_to_a_host_key() {
    let world = BackupCluster::new();
    world.write(0, b"for all").unwrap();
    world.tree.set_host_key(true);
    assert!(world.write(0, b"for one").is_err());
    assert_eq!(world.read(2).unwrap(), b"for all");
    world.tree.set_host_key(false);
    world.write(0, b"for all again").unwrap();
}

/// Another replica does not become the key holder by writing or requesting a recovery key first.
#[test]
fn a_host_key_is_created_only_on_its_host() {
    let world = BackupCluster::new();
    world.tree.set_host_key(true);
    let refused = world.write(1, b"from elsewhere").unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::ENOKEY), "{refused}");
    assert!(world.replicas[2].backup.recovery_key("web1", false).is_err());
    world.write(0, b"from the host").unwrap();
    assert_eq!(world.read(0).unwrap(), b"from the host");
}

#[test]
fn a_host_key_is_stored_in_one_private_file() {
    use std::os::unix::fs::PermissionsExt;
    let world = with_host_key(b"secret");
    let keys = |replica| world.repository(replica).ancestors().nth(2).unwrap().join("keys");
    let files: Vec<_> = std::fs::read_dir(keys(0)).unwrap().map(|entry| entry.unwrap()).collect();
    let files: Vec<_> = files.iter().filter(|entry| entry.path().is_file()).collect();
    assert_eq!(files.len(), 1);
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&files[0].path()), mode(&keys(0))), (0o600, 0o700));
    assert!(!keys(1).exists());
}

#[test]
fn an_acknowledged_copy_has_its_key_file() {
    let world = BackupCluster::new().without_reconcilers();

    world.write(0, b"first").unwrap();

    assert_eq!(world.manifests()[0].holders.len(), 3);
    for replica in 0..3 {
        assert_eq!(world.files(replica, "keys").len(), 1, "replica {replica}");
        assert_ne!(opens(&world, replica, &world.password()), Some(false), "replica {replica}");
    }
}
