//! The W promises: inotify reports changes that other hosts make.
//!
//! The tests use real watchers on real mounts. They change files under `remote` and watch `local`,
//! which is the same directory on another host.

mod delayed;
mod edge_cases;
mod faults;
mod tools;

use super::HOST;
use crate::support::can_mount;
use crate::support::cluster::Cluster;
use crate::support::system::xattr;
use crate::support::watcher::Watcher;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Creates a directory, and returns its paths on the first and the second host.
fn shared(cluster: &Cluster, name: &str) -> (PathBuf, PathBuf) {
    fs::create_dir(cluster.path(0, name)).unwrap();
    (cluster.path(0, name), cluster.path(1, name))
}

/// Returns the names in a directory.
fn names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// **W1** A watcher of a directory or file receives other hosts' changes in order, as the same
/// events that local changes cause.
#[test]
fn w1_remote_changes_are_reported_in_order() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "w1");
    fs::write(remote.join("old"), "1").unwrap();
    let mut directory = Watcher::new(&[&local]);
    let mut file = Watcher::new(&[&local.join("old")]);

    fs::write(remote.join("f"), "data").unwrap();
    directory.expect_events(&["CREATE f", "MODIFY f", "OPEN f", "CLOSE_WRITE f"]);
    assert_eq!(fs::read(local.join("f")).unwrap(), b"data");
    fs::set_permissions(remote.join("f"), Permissions::from_mode(0o600)).unwrap();
    directory.expect_events(&["ATTRIB f"]);
    fs::remove_file(remote.join("f")).unwrap();
    directory.expect_events(&["DELETE f"]);
    fs::create_dir(remote.join("d")).unwrap();
    symlink("anywhere", remote.join("l")).unwrap();
    fs::remove_dir(remote.join("d")).unwrap();
    fs::remove_file(remote.join("l")).unwrap();
    directory.expect_events(&["CREATE,ISDIR d", "CREATE l", "DELETE,ISDIR d", "DELETE l"]);

    fs::write(remote.join("old"), "2").unwrap();
    file.expect_events(&["MODIFY", "CLOSE_WRITE"]);
    fs::set_permissions(remote.join("old"), Permissions::from_mode(0o600)).unwrap();
    file.expect_events(&["ATTRIB"]);
    fs::remove_file(remote.join("old")).unwrap();
    file.expect_events(&["DELETE_SELF"]);
    directory.expect_events(&["MODIFY old", "CLOSE_WRITE old", "ATTRIB old", "DELETE old"]);
    assert_eq!(fs::read_dir(&local).unwrap().count(), 0);
}

/// **W1** A mount that nobody reads stops searching for watchers, and yet finds a new one.
#[test]
fn w1_a_watch_on_a_long_unused_mount_is_found() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "unused");
    let _working_directory = File::open(&local).unwrap();

    // The changes of the first ten seconds cause searches, and the later ones do not.
    for number in 0..26 {
        fs::create_dir(remote.join(number.to_string())).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(500));
    }

    let mut watcher = Watcher::new(&[&local]);
    fs::create_dir(remote.join("watched")).unwrap();
    watcher.expect_events(&["CREATE,ISDIR watched"]);
}

/// **W2** A rename is reported to both directories with a matching cookie, and to the watchers of
/// the moved and the replaced file.
#[test]
fn w2_a_rename_is_reported_as_a_move() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "w2");
    fs::create_dir(remote.join("d")).unwrap();
    fs::write(remote.join("new"), "new").unwrap();
    fs::write(remote.join("d/old"), "old").unwrap();
    let mut directories = Watcher::new(&[&local, &local.join("d")]);
    let mut moved = Watcher::new(&[&local.join("new")]);
    let mut replaced = Watcher::new(&[&local.join("d/old")]);

    fs::rename(remote.join("new"), remote.join("d/old")).unwrap();
    let halves = directories.expect_events(&["MOVED_FROM new", "MOVED_TO old"]);
    assert_eq!(halves[0].cookie, halves[1].cookie);
    assert!(halves[0].cookie != 0 && halves[0].watch != halves[1].watch);
    moved.expect_events(&["MOVE_SELF"]);
    replaced.expect_events(&["DELETE_SELF"]);
    assert_eq!(fs::read(local.join("d/old")).unwrap(), b"new");

    fs::rename(remote.join("d"), remote.join("e")).unwrap();
    directories.expect_events(&["MOVED_FROM,ISDIR d", "MOVED_TO,ISDIR e"]);
    fs::write(remote.join("e/old"), "newer").unwrap();
    directories.expect_events(&["MODIFY old"]);
    assert_eq!(fs::read(local.join("e/old")).unwrap(), b"newer");
}

/// **W3** Replaying an event changes no data, timestamp or version. The host that made the change
/// gets the event once, from its own kernel.
#[test]
fn w3_events_arrive_once_and_have_no_side_effects() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "w3");
    let mut both = [Watcher::new(&[&remote]), Watcher::new(&[&local])];
    let mut origin = Watcher::new(&[&remote]);
    // A child of another test could inherit a descriptor of this process, and delay its close.
    cluster.sh("printf data > $a/w3/f");
    fs::rename(remote.join("f"), remote.join("g")).unwrap();
    let state = |path: &Path| {
        let metadata = fs::metadata(path).unwrap();
        let version = |name: &str| xattr(path, &format!("user.keepfs.{name}")).unwrap();
        let times = (metadata.mtime_nsec(), metadata.ctime_nsec(), metadata.atime_nsec());
        (metadata.len(), times, ["version", "aversion", "mzxid"].map(version))
    };
    let before = state(&remote.join("g"));
    let expected = ["CREATE f", "CLOSE_WRITE f", "MOVED_FROM f", "MOVED_TO g"];
    for watcher in &mut both {
        watcher.expect_events(&expected);
    }
    // Each host replays the other's change of a marker after all earlier changes.
    File::create(local.join("end")).unwrap();
    let events = origin.events_until("CREATE end");
    let descriptions = events.iter().map(|event| event.description.as_str());
    assert_eq!(Vec::from_iter(descriptions.filter(|event| expected.contains(event))), expected);
    fs::remove_file(remote.join("end")).unwrap();
    for watcher in &mut both {
        let later = watcher.events_until("DELETE end");
        assert!(later.iter().all(|event| event.description != "MOVED_TO g"), "{later:?}");
    }
    assert_eq!(before, state(&remote.join("g")));
    assert_eq!(before, state(&local.join("g")));
}
