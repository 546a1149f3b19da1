//! Imports from an ensemble that still runs.

use super::{QUICK_LOGS, assert_fails, start, try_import};
use crate::support::cluster::quoted;
use crate::support::shell::try_sh;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, eventually, free_address};
use std::fs;

#[test]
fn a_running_ensemble_can_only_be_rehearsed() {
    if !has_zookeeper() {
        return;
    }
    let mut zookeeper = Ensemble::start(3, &format!("{QUICK_LOGS}syncLimit=60\n"), &QUICK_START);
    let leader = zookeeper.leader();
    let mut client = Client::connect(&zookeeper.addresses[leader]);
    client.create("/offset", b"old", Mode::Persistent);

    let dir = tempfile::tempdir().unwrap();
    let trial = quoted(&dir.path().join("trial"));
    let config = quoted(&zookeeper.config(leader));
    let rehearse = format!("{KEEPFS} zookeeper import {config} --data {trial} --rehearse");
    let with = |options| try_sh(&format!("{rehearse} --jvm-options '{options}'"), WAIT_TIMEOUT);

    // The flag stands for a script that only a shell can read.
    let script = zookeeper.config(leader).with_file_name("java.env");
    fs::write(&script, "JVMFLAGS=$(cat flags)").unwrap();
    assert_fails(try_sh(&rehearse, WAIT_TIMEOUT), "java.env: line 1 is not a plain assignment");
    for wrong in ["java.env", "-Xmx1g $JVMFLAGS", "-Da=\"b"] {
        assert_fails(with(wrong), "takes the options themselves");
    }
    let rehearsed = with("-Xmx1g -Djute.maxbuffer=5000000");
    fs::remove_file(script).unwrap();

    assert_eq!(rehearsed.code, Some(0), "{}", rehearsed.err);
    assert!(rehearsed.out.contains("max_request_size = \"5000000\""), "{}", rehearsed.out);
    let settings = dir.path().join("trial.toml");
    fs::write(&settings, rehearsed.out).unwrap();

    let address = free_address();
    let _keepfs =
        start(&settings, &["serve", "--listen", &free_address(), "--zookeeper", &address]);
    let log = || fs::read_to_string(settings.with_extension("log")).unwrap();
    assert_eq!(Client::connect(&address).get("/offset"), b"old");
    assert!(log().contains("this cluster is a rehearsal"), "{}", log());
    eventually("the status says that it is a rehearsal", WAIT_TIMEOUT, || {
        let status = try_sh(&format!("{KEEPFS} status --at {trial}"), WAIT_TIMEOUT);
        status.out.contains("this cluster is a rehearsal")
    });

    client.set("/offset", b"new");
    eventually("a client that has seen more is refused by name", WAIT_TIMEOUT, || {
        assert!(Client::try_connect(&address, &client.resumption()).is_err());
        log().contains("which the import lacks")
    });

    let follower = (leader + 1) % 3;
    let data = dir.path().join("data");
    zookeeper.servers[follower].kill();
    assert_fails(try_import(&zookeeper, follower, &data), "leads");
    assert!(!data.exists());

    zookeeper.servers[leader].kill();
    let imported = try_import(&zookeeper, leader, &data);
    let remaining = format!("warning: server.{} (", (leader + 2) % 3 + 1);
    assert!(imported.code == Some(0) && imported.err.contains(&remaining), "{}", imported.err);
}
