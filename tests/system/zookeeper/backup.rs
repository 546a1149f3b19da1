//! Tests of the `/backup` view, which a backup node's login opens.

use crate::support::cluster::Cluster;
use crate::support::zookeeper::{
    Client, Code, EventKind, LISTENER_SETTINGS, Mode, PYTHON, Request, WAIT_TIMEOUT, has_kazoo,
    start_cluster, start_cluster_as,
};
use crate::support::{KEEPFS, can_mount, eventually};
use std::path::Path;

const STREAM: &str = "/backup/node/app/backup";
const TASKS: &str = "/backup/node/app/strategy";

/// Creates the backup node `app`, and returns its credentials.
fn register(cluster: &Cluster) -> String {
    cluster.sh(&format!("mkdir $a/backup/node/app; {KEEPFS} backup key login app --at $a"))
}

fn log_in(cluster: &Cluster, credentials: &str) -> Client {
    let mut client = Client::connect(cluster.zookeeper(0));
    client.call(Request::login(credentials)).unwrap();
    client
}

#[test]
fn the_kazoo_example_stores_a_snapshot_and_runs_a_task() {
    if !can_mount() || !has_kazoo() {
        return;
    }
    let cluster = start_cluster(3);
    let login = register(&cluster);
    cluster.sh("mkdir $a/../source; echo content > $a/../source/file
        echo \"full path=$(realpath $a/../source)\" > $a/backup/node/app/strategy");
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/zookeeper_backup.py");
    let server = cluster.zookeeper(1);
    Client::connect(server).sync();
    let script = format!("BACKUP_LOGIN={login} {PYTHON} {example} {server} </dev/null");
    let empty = cluster.try_sh(&script, WAIT_TIMEOUT);
    assert!(empty.code == Some(1) && empty.err.contains("input is empty"), "{empty:?}");
    let script = format!("printf state | BACKUP_LOGIN={login} {PYTHON} {example} {server}");
    let result = cluster.try_sh(&script, WAIT_TIMEOUT);
    assert_eq!(result.code, Some(0), "{}{}", result.out, result.err);
    assert!(
        result.out.starts_with("stored 5 bytes") && result.out.contains("state = "),
        "{}",
        result.out
    );
    Client::connect(cluster.zookeeper(2)).sync();
    assert_eq!(cluster.sh("cat $c/backup/node/app/backup"), "state");
    let saved = "find $c/backup/node/app/snapshots/ -name file -exec cat {} +";
    assert_eq!(cluster.sh(saved), "content");
}

#[test]
fn a_login_reaches_only_its_own_node_until_it_is_revoked() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let login = register(&cluster);
    cluster
        .sh("cd $a/backup; mkdir node/other; echo x > $a/secret; ln -s ../../secret strategy/link");
    for wrong in ["app:wrong", &login.replace("app", "other")] {
        assert_eq!(log_in(&cluster, wrong).stat("/backup"), None);
    }
    let mut client = log_in(&cluster, &login);
    assert_eq!(client.children("/backup/node"), ["app"]);
    for hidden in ["node/other/backup", "node/app/restore", "../secret", "strategy/link"] {
        let path = format!("/backup/{hidden}");
        assert_eq!(client.call(Request::get(&path)), Err(Code::NO_NODE), "{path}");
        assert_eq!(client.call(Request::set(&path, b"x")), Err(Code::NO_NODE), "{path}");
    }

    assert_eq!(client.get(STREAM), b"");
    for request in
        [Request::set(STREAM, b"one"), Request::set(STREAM, b"two"), Request::get(STREAM)]
    {
        client.send(&request);
    }
    let [_, _, read] = [(); 3].map(|()| client.receive().unwrap().outcome.unwrap());
    assert_eq!(read.data.unwrap(), b"two");
    assert_eq!(client.children("/backup/node/app/snapshots").len(), 2);
    assert_eq!(client.call(Request::get(STREAM).watched()), Err(Code::UNIMPLEMENTED));
    cluster.sh("seq 300000 > $a/backup/node/app/backup");
    assert_eq!(client.call(Request::get(STREAM)), Err(Code(-125)), "QuotaExceeded");

    cluster.sh(&format!("{KEEPFS} backup key password app --rotate --at $a"));
    assert_eq!(client.call(Request::set(STREAM, b"three")), Err(Code::NO_AUTH));
}

#[test]
fn only_an_administrator_changes_strategies_even_without_acl_checks() {
    if !can_mount() {
        return;
    }
    let settings = [
        ("KEEPFS_ZOOKEEPER_SUPER_DIGEST", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="),
        ("KEEPFS_ZOOKEEPER_SKIP_ACL", "true"),
    ];
    let cluster =
        start_cluster_as(Path::new(KEEPFS), 1, [LISTENER_SETTINGS, &settings].concat().leak());
    let mut client = log_in(&cluster, &register(&cluster));
    let changes = [
        Request::create("/backup/strategy/dump", b"command = echo hi\n", Mode::Persistent),
        Request::set(TASKS, b"dump\n"),
        Request::delete("/backup/strategy/increment"),
    ];
    for change in changes.clone() {
        assert_eq!(client.call(change), Err(Code::NO_AUTH));
    }
    client.call(Request::login("super:test")).unwrap();
    for change in changes {
        client.call(change).unwrap();
    }
    assert_eq!(client.call(Request::set(TASKS, b"dump period=soon")), Err(Code::BAD_ARGUMENTS));
    assert_eq!(client.get(TASKS), b"dump\n");
    assert_eq!(cluster.sh("cat $a/backup/strategy/dump"), "command = echo hi");
}

#[test]
fn clients_and_mounts_queue_in_one_backup_lock() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let mut client = log_in(&cluster, &register(&cluster));
    let own = client.create("/backup/lock/app-", b"", Mode::EphemeralSequential);
    let mut job = cluster.background("flock $a/backup/lock/job touch $a/ran");
    eventually("the job queues", WAIT_TIMEOUT, || client.children("/backup/lock").len() == 2);
    let queued = format!("/backup/lock/{}", client.children("/backup/lock")[1]);
    assert_eq!(client.call(Request::delete(&queued)), Err(Code::NO_AUTH));
    client.call(Request::get(&queued).watched()).unwrap();
    assert!(job.is_running() && !cluster.path(0, "ran").exists());
    client.delete(&own);
    assert_eq!(client.next_event().unwrap(), EventKind::Deleted.at(&queued));
    assert!(cluster.path(0, "ran").exists());
}
