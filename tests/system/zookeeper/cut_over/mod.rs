//! `keepfs zookeeper cut-over` from three of Debian's ZooKeeper servers.

use crate::support::cluster::{Cluster, quoted};
use crate::support::shell::ScriptResult;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually};
use std::path::Path;

const JAVA: &str = "tests/system/zookeeper/cut_over/Holder.java";
const KAZOO: &str = "tests/system/zookeeper/cut_over/holder.py";

/// Small logs and no syncs, as only processes are killed. A stalled machine causes no election.
const SETTINGS: &str = "preAllocSize=64\nforceSync=no\nsyncLimit=60\n";

/// Starts three servers, and `replicas` that follow them. Returns the leader too. The imported
/// member is the one after it.
fn start(replicas: usize) -> (Ensemble, Cluster, usize) {
    let ensemble = Ensemble::start(3, SETTINGS, &QUICK_START);
    let leader = ensemble.leader();
    let imported = (leader + 1) % 3;
    let cluster =
        Cluster::succeeding(&ensemble, imported, Path::new(KEEPFS), replicas, LISTENER_SETTINGS);
    (ensemble, cluster, leader)
}

#[track_caller]
fn assert_refused(result: ScriptResult, expected: &str) {
    assert!(result.code == Some(1) && result.err.contains(expected), "{result:#?}");
}

#[test]
fn clients_keep_their_sessions_locks_and_writes() {
    if !(can_mount() && has_zookeeper() && has_kazoo() && has_curator()) {
        return;
    }
    let (mut ensemble, cluster, first_leader) = start(3);
    let servers = ensemble.addresses.join(",");
    let mut programs = [Program::java(&[JAVA, &servers]), Program::python(&[KAZOO, &servers])];
    let mut await_writes = |round: usize| {
        programs.iter_mut().for_each(Program::proceed);
        programs.iter_mut().for_each(|program| program.wait_for(&format!("wrote {round}")));
    };
    await_writes(0);

    // The command runs on a replica that does not lead. The leader dies while it waits.
    let mut cut_over = cluster.await_cut_over((cluster.leader(0) + 1) % 3);
    let advice = cut_over.wait_for("keepfs: ready: stop");
    assert!(advice.contains(&format!("the leader, server.{}", first_leader + 1)), "{advice}");
    ensemble.servers[first_leader].kill();
    eventually("the advice leaves out the dead leader", WAIT_TIMEOUT, || {
        !cut_over.wait_for("keepfs: ready: stop").contains(&format!("server.{}", first_leader + 1))
    });
    await_writes(1);

    cut_over.obey(&mut ensemble);
    eprintln!("{}", cut_over.output());
    await_writes(2);
    programs.into_iter().for_each(|program| drop(program.finish()));

    for address in &ensemble.addresses {
        assert_eq!(Client::connect(address).sync().children("/written").len(), 3);
    }
    cluster.sh("echo mine > $a/zk/from-a-mount");
    assert_refused(cluster.cut_over(0, ""), "it may have cut over already");
}

#[test]
fn writes_that_keepfs_missed_come_from_the_logs() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let (mut ensemble, mut cluster, leader) = start(1);
    assert_refused(cluster.cut_over(0, "--wait --force"), "2 voting replicas should replace");
    assert_refused(
        cluster.cut_over(0, "--fewer-replicas --force"),
        "ZooKeeper still runs on server.1",
    );

    // The member whose logs are on keepfs's host misses the last writes too.
    let imported = (leader + 1) % 3;
    let survivor = (leader + 2) % 3;
    let mut client = Client::connect(&ensemble.addresses[leader]);
    eventually("the member has a log", WAIT_TIMEOUT, || {
        ensemble
            .data(imported)
            .join("version-2")
            .read_dir()
            .unwrap()
            .any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("log."))
    });
    cluster.replicas[0].kill();
    ensemble.servers[imported].kill();
    client.create("/lock", b"", Mode::Ephemeral);
    let stat = client.set("/lock", &[7; 200_000]);
    ensemble.servers[leader].kill();

    cluster.run(&[0]);
    cluster.wait_ready();
    let running = format!("ZooKeeper still runs on server.{} (127.0.0.1);", survivor + 1);
    assert_refused(cluster.cut_over(0, "--fewer-replicas"), &running);
    ensemble.servers[survivor].kill();
    assert_refused(
        cluster.cut_over(0, "--fewer-replicas"),
        "may be missing; start ZooKeeper again",
    );
    assert!(!cluster.path(0, "zk/lock").exists());
    assert_eq!(server_mode(cluster.zookeeper(0)), None);

    let data = quoted(&ensemble.data(survivor));
    assert_refused(
        cluster.cut_over(0, &format!("--fewer-replicas --logs {data}")),
        "may be a copy",
    );
    let result = cluster.cut_over(0, &format!("--fewer-replicas --force --logs {data}"));
    let expected = format!("cut over at zxid {:#x}; keepfs serves\n", stat.mzxid);
    assert_eq!((result.code, &result.out), (Some(0), &expected), "{}", result.err);

    // Exit 0 means that the first attempt succeeds.
    let mut resumed = Client::try_connect(cluster.zookeeper(0), &client.resumption()).unwrap();
    assert_eq!(resumed.session.id, client.session.id);
    assert_eq!(resumed.stat("/lock"), Some(stat));
    assert_eq!(resumed.get("/lock"), [7; 200_000]);

    // The old members come back, on the client ports that keepfs has not taken.
    for (server, address) in ensemble.servers.iter_mut().zip(&ensemble.addresses) {
        if address != cluster.zookeeper(0) {
            server.restart();
        }
    }
    let problem = "the old ZooKeeper ensemble serves again";
    eventually("the status fails", WAIT_TIMEOUT, || {
        let status = cluster.try_sh(&format!("{KEEPFS} status $a"), WAIT_TIMEOUT);
        status.code == Some(1) && status.out.contains(problem)
    });
    cluster.replicas[0].wait_for_log(problem);
    cluster.sh("grep -x 'keepfs_old_ensemble_serving 1' $a/.keepfs/metrics");
}
