//! Read-only mode with the Java client and kazoo.

use crate::support::cluster::Settings;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually};
use std::path::Path;

const KAZOO: &str = "tests/system/zookeeper/read_only/reader.py";
const JAVA: &str = "tests/system/zookeeper/read_only/Reader.java";
const SETTINGS: Settings =
    &[("KEEPFS_ZOOKEEPER_READ_ONLY_MODE", "true"), ("KEEPFS_ZOOKEEPER_WORDS", "ruok")];

/// Lets each program go on, and waits until all have printed `line`.
fn advance(programs: &mut [Program], line: &str) {
    programs.iter_mut().for_each(Program::proceed);
    programs.iter_mut().for_each(|program| program.wait_for(line));
}

#[test]
fn clients_read_without_a_quorum_and_keep_their_sessions() {
    if !(can_mount() && has_kazoo() && has_curator()) {
        return;
    }
    let mut cluster = start_cluster_as(Path::new(KEEPFS), 3, SETTINGS);
    let address = cluster.zookeeper(0).to_owned();
    let wait_for_mode = |mode: &str| {
        eventually(&format!("isro gives {mode}"), WAIT_TIMEOUT, || {
            four_letter_word(&address, "isro").is_ok_and(|answer| answer == mode)
        });
    };
    let mut programs = [Program::python(&[KAZOO, &address]), Program::java(&[JAVA, &address])];
    advance(&mut programs, "has a session");

    cluster.replicas[1..].iter_mut().for_each(|replica| replica.kill());
    wait_for_mode("ro");
    assert!(four_letter_word(&address, "srvr").unwrap().contains("Mode: read-only\n"));
    assert!(Client::try_connect(&address, &Handshake::default()).is_err());
    advance(&mut programs, "has read");

    cluster.replicas[0].kill();
    cluster.run(&[0]);
    wait_for_mode("ro");
    advance(&mut programs, "has read after a restart");

    cluster.run(&[1]);
    wait_for_mode("rw");
    advance(&mut programs, "has written");
    programs.into_iter().for_each(|program| drop(program.finish()));
}
