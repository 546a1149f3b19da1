//! Stock restic reads what keepfs writes.

mod current;
mod malformed_uploads;
pub mod rest_server;
mod rustic;

use super::harness::cluster::{BackupCluster, bytes};
use crate::support::has_programs;
use keepfs::backup_api::streams::StreamStore;
use std::path::Path;
use std::process::{Command, Output};

/// Runs restic on a replica's copy, asserts success, and returns its stdout. Returns `None` if
/// restic is not installed, which is an error in CI.
fn restic(world: &BackupCluster, replica: usize, arguments: &[&str]) -> Option<Vec<u8>> {
    let output = run(&world.repository(replica), &world.password(), arguments)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "restic {arguments:?}: {errors}");
    Some(output.stdout)
}

/// Runs restic on a repository without checking its status. Returns `None` if it is not installed.
pub fn run(repository: &Path, password: &str, arguments: &[&str]) -> Option<Output> {
    let mut command = Command::new("restic");
    command.args(["--no-cache", "-r"]).arg(repository).args(arguments);
    has_programs(&["restic"]).then(|| command.env("RESTIC_PASSWORD", password).output().unwrap())
}

#[test]
fn stock_restic_lists_checks_dumps_and_restores() {
    let world = BackupCluster::new();
    let first = bytes(20, 24 << 20);
    world.write(0, &first).unwrap();
    let second = [&first[..10 << 20], &bytes(21, 3 << 20)].concat();
    world.write(1, &second).unwrap();
    // An aborted stream leaves unindexed packs, which restic must tolerate.
    let mut sink = world.replicas[0].backup.begin("web1").unwrap();
    super::harness::cluster::put(&mut *sink, 0, &bytes(22, 20 << 20)).unwrap();
    sink.abort("a test");
    world.settle();

    for replica in 0..3 {
        let Some(listed) = restic(&world, replica, &["snapshots", "--json"]) else { return };
        let listed: serde_json::Value = serde_json::from_slice(&listed).unwrap();
        let ids: Vec<_> = listed.as_array().unwrap().iter().map(|s| s["id"].as_str()).collect();
        let recorded: Vec<_> = world.manifests().iter().map(|m| m.snapshot.to_string()).collect();
        assert_eq!(ids.len(), 2);
        assert!(recorded.iter().all(|id| ids.contains(&Some(id))), "{ids:?} {recorded:?}");
        assert_eq!(listed[0]["hostname"], "web1");

        restic(&world, replica, &["check", "--read-data"]).unwrap();
        let dumped = restic(&world, replica, &["dump", &recorded[0], "/backup"]).unwrap();
        assert!(dumped == first, "restic dump returned wrong content");
        let target = tempfile::tempdir().unwrap();
        let into = target.path().to_str().unwrap();
        restic(&world, replica, &["restore", &recorded[1], "--verify", "--target", into]).unwrap();
        let restored = std::fs::read(target.path().join("backup")).unwrap();
        assert!(restored == second, "restic restore wrote wrong content");
    }
}
