//! Tests of network partitions between three hosts, each in its own network namespace.

use crate::support::cluster::{Cluster, op_timeout};
use crate::support::network::Network;
use crate::support::stepping::with_points;
use crate::support::system::let_former_holders_run;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, eventually};
use serde_json::Value;
use std::fs;
use std::time::Duration;

#[test]
fn a_partitioned_leader_is_replaced_and_rejoins() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let cluster = Cluster::at(network.addresses());
    cluster.sh("echo before > $a/f; touch $a/lck");
    let cut = cluster.leader(0);
    let (one, two) = ((cut + 1) % 3, (cut + 2) % 3);
    let name = |index: usize| cluster.replicas[index].name;
    network.cut(cut);

    let ran = cluster.try_sh(&format!("echo after > ${}/f", name(one)), Duration::from_secs(20));
    assert_eq!(ran.code, Some(0), "the majority must accept writes: {ran:?}");
    assert_eq!(cluster.sh(&format!("cat ${}/f", name(two))), "after");

    let ran = cluster.try_sh(&format!("echo lost > ${}/f", name(cut)), op_timeout() * 4);
    assert_eq!(ran.code, Some(1), "the minority must not write: {ran:?}");
    assert!(ran.err.contains("Read-only file system"), "{ran:?}");
    let ran = cluster.try_sh(&format!("ls ${0}/f; df ${0}", name(cut)), Duration::from_secs(5));
    assert_eq!(ran.code, Some(0), "the minority must serve names: {ran:?}");
    let ran = cluster.try_sh(&format!("timeout 1 cat ${}/f", name(cut)), Duration::from_secs(5));
    assert_eq!((ran.code, &*ran.out), (Some(124), ""), "the minority must hold back contents");

    network.heal(cut);
    eventually("the old leader catches up", Duration::from_secs(30), || {
        let ran = cluster.try_sh(&format!("cat ${}/f", name(cut)), Duration::from_secs(5));
        ran.out.trim() == "after"
    });
    eventually("the old leader accepts writes", Duration::from_secs(30), || {
        let script = format!("echo healed > ${}/f", name(cut));
        cluster.try_sh(&script, op_timeout() * 4).code == Some(0)
    });
    assert_eq!(cluster.sh(&format!("cat ${}/f", name(one))), "healed");
}

/// C6
#[test]
fn a_replica_that_reaches_only_a_follower_keeps_its_session() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let cluster = Cluster::at(network.addresses());
    let leader = cluster.leader(0);
    let stranded = (leader + 1) % 3;
    let name = cluster.replicas[stranded].name;
    let session = format!("touch ${name}/f; jq -e .session ${name}/.keepfs/status.json");
    let before = cluster.sh(&session);

    network.separate([leader, stranded]);
    assert_eq!(cluster.sh(&session), before);
    assert_eq!(cluster.leader(stranded), (leader + 2) % 3);
}

#[test]
fn a_partitioned_holders_lease_expires_before_its_lock_passes_on() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let_former_holders_run();
    let network = Network::new(3);
    let cluster = Cluster::at(network.addresses());
    cluster.sh("touch $a/lck");
    let cut = (cluster.leader(0) + 1) % 3;
    let other = (cut + 1) % 3;
    let name = |index: usize| cluster.replicas[index].name;
    let session = |status: &str| serde_json::from_str::<Value>(status).unwrap()["session"].take();
    let holders_status = format!("cat ${}/.keepfs/status.json", name(cut));

    let notes = cluster.dir.path().join("holder");
    let note = |stage: &str| notes.with_extension(stage);
    let _holder =
        cluster.background(&format!("file=${}/lck t={}\n{HOLDER}", name(cut), notes.display()));
    eventually("the lock is taken", Duration::from_secs(20), || note("held").exists());
    assert!(session(&cluster.sh(&holders_status)).is_string());

    network.cut(cut);
    let at_handover = cluster.sh(&format!("flock ${}/lck {holders_status}", name(other)));
    assert_eq!(session(&at_handover), Value::Null);

    // A write that only lacked a quorum would fail with EROFS.
    fs::write(note("go"), "\n").unwrap();
    eventually("the holder has written", Duration::from_secs(40), || note("done").exists());
    let error = fs::read_to_string(note("first")).unwrap();
    assert!(error.contains("Input/output error"), "{error}");
}

/// Locks `$file`, and writes to it when a line arrives on `$t.go`. It then starts no process,
/// because each would close the descriptor and block on the paused mount.
const HOLDER: &str = r#"mkfifo $t.go; exec 8<> $t.go 9<> $file
    until flock 9 && echo old >&9; do sleep 0.1; done; : > $t.held
    read -u 8; : > $t.writes
    for write in first second; do LC_ALL=C echo late 2> $t.$write >&9 || true; done; : > $t.done"#;

/// L8: writes under a lost lock are fenced. When the host is paused, one write has left its daemon
/// and another has not reached it yet.
#[test]
fn writes_of_a_paused_and_partitioned_holder_fail_and_never_apply() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let_former_holders_run();
    let soon = Duration::from_secs(60);
    let network = Network::new(3);
    let cluster = Cluster::of(KEEPFS.as_ref(), network.addresses(), with_points());
    let cut = (cluster.leader(0) + 1) % 3;
    let (host, other) = (&cluster.replicas[cut], cluster.replicas[(cut + 1) % 3].name);
    let marker = |file: &str, stage: &str| cluster.dir.path().join(format!("{file}.{stage}"));
    let wait_for_marker =
        |file: &str, stage: &str| eventually(stage, soon, || marker(file, stage).exists());
    let write = |file: &str| {
        fs::write(marker(file, "go"), "\n").unwrap();
        wait_for_marker(file, "writes");
    };
    let succeeds =
        |script: &str| eventually(script, soon, || cluster.try_sh(script, soon).code == Some(0));
    let files = ["sent", "queued"];
    let _holders = files.map(|file| {
        succeeds(&format!("touch ${}/{file}", host.name));
        let (name, notes) = (host.name, cluster.dir.path().join(file));
        let holder =
            cluster.background(&format!("file=${name}/{file} t={}\n{HOLDER}", notes.display()));
        wait_for_marker(file, "held");
        holder
    });

    network.cut(cut);
    let paused = host.pause_at("WriteDispatched", || write("sent"));
    host.signal(libc::SIGSTOP);
    drop(paused);
    succeeds(&format!("grep -q '^State:.T' /proc/{}/task/*/status", host.pid()));
    write("queued");
    for file in files {
        succeeds(&format!("flock ${other}/{file} sh -c \"echo new > ${other}/{file}\""));
    }
    network.heal(cut);
    host.signal(libc::SIGCONT);

    files.into_iter().for_each(|file| wait_for_marker(file, "done"));
    let error_of = |file: &str, write: &str| fs::read_to_string(marker(file, write)).unwrap();
    for write in ["first", "second"] {
        let [sent, queued] = files.map(|file| error_of(file, write));
        assert!(queued.contains("Input/output error"), "{write}: {queued}");
        // This write may time out before the lock is lost, so its errno varies.
        assert!(sent.contains("write error"), "{write}: {sent}");
    }
    // This write is ordered after any that the host still had in flight.
    succeeds(&format!("touch ${}/back", host.name));
    for name in [host.name, other] {
        assert_eq!(cluster.sh(&format!("cat ${name}/sent ${name}/queued")), "new\nnew");
    }
}
