//! The E promises: errors and failure modes.

use super::HOST;
use crate::support;
use crate::support::cluster::op_timeout;
use crate::support::system::errno;
use keepfs::mount::{Mount, MountConfig};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// **E1** Without a quorum, changes fail with EROFS after `op_timeout`. Opening with `O_TRUNC`
/// fails too, and attributes are still served.
#[test]
fn e1_without_a_quorum() {
    if !support::can_mount() {
        return;
    }
    let mut cluster = HOST.mounted(3);
    let directory = cluster.fresh("e1").remove(2);
    fs::write(directory.join("f"), "readable").unwrap();
    let open = OpenOptions::new().write(true).open(directory.join("f")).unwrap();
    cluster.stop(0);
    cluster.stop(1);
    let start = Instant::now();
    assert_eq!(errno(open.write_at(b"x", 0)), libc::EROFS);
    assert!(start.elapsed() < op_timeout() + Duration::from_secs(5), "{:?}", start.elapsed());
    assert_eq!(errno(fs::create_dir(directory.join("d"))), libc::EROFS);
    assert_eq!(errno(fs::remove_file(directory.join("f"))), libc::EROFS);
    let start = Instant::now();
    assert_eq!(errno(File::create(directory.join("f"))), libc::EROFS);
    assert!(start.elapsed() < op_timeout() * 5 / 6, "the open waited {:?}", start.elapsed());
    assert_eq!(fs::metadata(directory.join("f")).unwrap().len(), 8);
    let status = fs::read_to_string(cluster.root(2).join(".keepfs/status")).unwrap();
    assert!(status.contains("quorum"), "{status}");
}

/// **E2** An unmount never hangs. Files that are still open then fail with ENOTCONN.
#[test]
fn e2_unmounting_a_busy_mount() {
    // Only root can abort the connection. For other users it ends with the daemon's process.
    if !support::can_mount() || !support::is_root() {
        return;
    }
    let mut cluster = HOST.mounted(1);
    let directory = cluster.fresh("e2").remove(0);
    fs::write(directory.join("f"), "x").unwrap();
    let open = File::open(directory.join("f")).unwrap();
    let start = Instant::now();
    cluster.stop(0);
    assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
    let mut byte = [0; 8192];
    assert_eq!(errno(open.sync_all()), libc::ENOTCONN);
    let _ = open.read_at(&mut byte, 0);
    assert!(!directory.exists(), "the mount point must be empty again");
}

/// **E3** Mounting creates a missing mount point. It rejects a file or an existing mount, with an
/// error that says what is there.
#[test]
fn e3_mounting() {
    if !support::can_mount() {
        return;
    }
    let cluster = HOST.mounted(1);
    let mount = |path| Mount::start(cluster.client(0), MountConfig::new(path));
    let mount_error = |path| mount(path).err().expect("the mount must fail").to_string();
    assert!(mount_error(cluster.root(0)).contains("a keepfs is mounted here already"));
    assert!(mount_error("/proc".into()).contains("proc"));
    let file = cluster.root(0).join("a file");
    fs::write(&file, "").unwrap();
    assert!(mount_error(file).contains("not a directory"));
    let elsewhere = tempfile::tempdir().unwrap();
    let missing = elsewhere.path().join("made/for it");
    let mounted = mount(missing.clone()).unwrap();
    assert!(missing.join(".keepfs/status").exists());
    let ended = mounted.ended().clone();
    support::detach(&missing);
    ended.recv_timeout(Duration::from_secs(10)).expect("the daemon detects an external unmount");
    drop(mounted);
    assert!(fs::read_dir(&missing).unwrap().next().is_none());
}
