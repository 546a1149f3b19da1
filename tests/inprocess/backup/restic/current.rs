//! The REST server with a recent restic, which `tests/run` installs in addition to Debian's.

use super::rest_server::{start_rest_server, verify};
use crate::inprocess::backup::harness::cluster::bytes;
use crate::support::has_programs;
use std::fs;
use std::process::{Command, Output};

const RESTIC: &str = "restic-current";

/// B31: a recent restic backs up and restores, and does not retry a refused request.
#[test]
fn it_backs_up_restores_and_shows_refusals_at_once() {
    if !has_programs(&[RESTIC]) {
        return;
    }
    let (world, login) = start_rest_server();
    let directory = tempfile::tempdir().unwrap();
    let restic = |arguments: &[&str]| -> Output {
        // restic retries for 15 minutes after a status that it does not consider final.
        let mut command = Command::new("timeout");
        command.args(["-s", "KILL", "120", RESTIC, "--no-cache", "-r", &login.repository]);
        command.args(arguments).env("RESTIC_PASSWORD", &login.password).env("TZ", "UTC");
        command.current_dir(&directory).output().unwrap()
    };
    let succeeds = |arguments: &[&str]| {
        let output = restic(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    };
    let content = bytes(400, 3 << 20);
    fs::create_dir(directory.path().join("app")).unwrap();
    fs::write(directory.path().join("app/data"), &content).unwrap();
    succeeds(&["backup", "--time", "9999-12-31 23:59:59", "app"]);
    let report = verify(&world, 2);
    assert_eq!((report.lost, report.bytes), (Vec::<String>::new(), 3 << 20));
    // The path is relative in the tree, and absolute in the manifest.
    world.replicas[1].backup.look_into(&"web1:/app/data".parse().unwrap()).unwrap();

    world.write(0, b"a stream").unwrap();
    let stream = world.manifests()[1].snapshot.to_string();
    assert_eq!(succeeds(&["dump", &stream, "/backup"]), b"a stream");
    succeeds(&["check", "--read-data"]);

    let refused = restic(&["tag", "--add", "old", &stream]);
    let stderr = String::from_utf8_lossy(&refused.stderr);
    let expected =
        "403 Forbidden: the repository is append-only: files cannot be replaced or deleted";
    assert!(stderr.contains(expected), "{refused:?}");
    assert!(refused.status.code().is_some() && !stderr.contains("retrying"), "{refused:?}");
}
