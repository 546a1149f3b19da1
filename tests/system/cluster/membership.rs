//! Tests of membership operations: replacing, removing and recovering replicas that lose their
//! disk, are restored from a copy or fail permanently.

use crate::support::cluster::Cluster;
use crate::support::free_address;
use crate::support::is_root;
use crate::support::shell::{self, ScriptResult};
use crate::support::{KEEPFS, can_mount, eventually, key};
use std::fs;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

fn keepfs(arguments: &str) -> ScriptResult {
    shell::try_sh(&format!("{KEEPFS} {arguments} 2>&1"), Duration::from_secs(60))
}

/// Runs a subcommand against the daemon of replica `at`, asserts success and returns the output.
fn command(cluster: &Cluster, at: usize, arguments: &str) -> String {
    let ran = keepfs(&format!("{arguments} --at {}", cluster.replicas[at].data.display()));
    assert_eq!(ran.code, Some(0), "{arguments}: {}", ran.out);
    ran.out
}

fn members(cluster: &Cluster, at: usize) -> Vec<serde_json::Value> {
    serde_json::from_str(&command(cluster, at, "member list --json")).unwrap()
}

fn is_voter(cluster: &Cluster, at: usize, name: &str) -> bool {
    let all = members(cluster, at);
    all.iter().any(|member| member["name"] == name && member["learner"] == false)
}

/// Simulates a replaced disk: leaves only the cluster key in the data directory.
fn wipe(data: &Path) {
    fs::remove_dir_all(data).unwrap();
    key::write_key(data);
}

#[test]
fn a_wiped_replica_cannot_vote_until_it_is_replaced() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("echo before > $a/f");
    cluster.replicas[2].kill();
    let ran =
        cluster.try_sh("until echo acknowledged 2>/dev/null > $a/x; do sleep 0.1; done", SOON);
    assert_eq!(ran.code, Some(0));
    cluster.replicas[1].kill();
    wipe(&cluster.replicas[1].data);
    cluster.replicas[0].kill();

    // The wiped replica and the lagging one would form a majority that lacks `x`.
    cluster.run(&[1, 2]);
    let (code, log) = cluster.replicas[1].wait_for_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("keepfs member replace b"), "{log}");
    let below = cluster.try_sh("echo lost > $b/y", SOON);
    assert_ne!(below.code, Some(0), "the underlying directory accepted a write");
    let minority = cluster.try_sh("echo other 2>/dev/null > $c/y", SOON);
    assert_ne!(minority.code, Some(0), "a minority accepted a write");

    cluster.run(&[0]);
    cluster.replicas[0].wait_ready();
    cluster.replicas[2].wait_ready();
    assert_eq!(cluster.sh("cat $c/x"), "acknowledged");
    let mut load = cluster.background("for n in $(seq 100); do echo $n >> $a/log || exit 1; done");
    command(&cluster, 2, "member replace b");
    // Restart it with its original flags.
    cluster.run(&[1]);
    cluster.replicas[1].wait_ready();
    assert_eq!(cluster.sh("cat $b/x; cat $b/f"), "acknowledged\nbefore");
    eventually("b becomes a voter", SOON, || is_voter(&cluster, 0, "b"));
    eventually("the writer finishes", SOON, || !load.is_running());
    assert_eq!(cluster.sh("wc -l < $b/log"), "100");
    cluster.replicas[0].kill();
    let ran =
        cluster.try_sh("until echo on 2>/dev/null > $b/f; do sleep 0.1; done; cat $c/f", SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "on"), "b and c do not form a quorum");
}

/// The documented procedure works: run `member replace` before the wiped replica first starts.
#[test]
fn a_replaced_initial_member_rejoins_with_its_original_flags() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("echo before > $a/f; cat $c/f");
    cluster.replicas[0].kill();
    command(&cluster, 1, "member replace a --force");
    wipe(&cluster.replicas[0].data);
    cluster.run(&[0]);
    cluster.replicas[0].wait_ready();
    assert_eq!(cluster.sh("cat $a/f"), "before");
    eventually("a becomes a voter", SOON, || is_voter(&cluster, 1, "a"));
}

#[test]
fn a_rolled_back_data_directory_is_detected() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let data = cluster.replicas[1].data.clone();
    let copy = cluster.dir.path().join("copy");
    cluster.replicas[1].stop();
    let cp = |from: &Path, to: &Path| {
        shell::sh(&format!("cp -a '{}' '{}'", from.display(), to.display()));
    };
    cp(&data, &copy);
    cluster.run(&[1]);
    cluster.replicas[1].wait_ready();
    cluster.sh("echo acknowledged > $b/x; cat $a/x");
    cluster.replicas[1].kill();
    fs::remove_dir_all(&data).unwrap();
    cp(&copy, &data);
    cluster.run(&[1]);
    let (code, log) = cluster.replicas[1].wait_for_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("an old copy") && log.contains("member replace b"), "{log}");
    assert_eq!(cluster.sh("cat $c/x"), "acknowledged");
}

#[test]
fn a_dead_member_is_removed_and_a_dead_newcomer_never_votes() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.replicas[2].kill();
    let refused = |arguments: &str| {
        let ran = keepfs(&format!("{arguments} --at {}", cluster.replicas[0].data.display()));
        assert_eq!(ran.code, Some(1), "{arguments}: {}", ran.out);
        ran.out
    };
    eventually("c is reported as unreachable", SOON, || {
        members(&cluster, 0).iter().any(|m| m["name"] == "c" && m["reachable"] == false)
    });
    assert!(refused("member remove b").contains("only 1 of the 2"));
    assert!(refused("member replace b").contains("is alive"));
    assert!(refused("member remove nobody").contains("is not a member; the members are: a, b, c"));
    assert!(refused("member transfer c").contains("is not responding"));
    command(&cluster, 1, "member remove c");
    cluster.sh("echo on > $a/f; cat $b/f");
    assert_eq!(members(&cluster, 0).len(), 2);
    for arguments in
        ["'' h:1", "'bad name/x' h:1", "$'a\\nb' h:1", "d nonsense", "d localhost:99999", "b h:1"]
    {
        let output = refused(&format!("member add {arguments}"));
        assert_eq!(output.trim().lines().count(), 1, "{arguments}: {output}");
    }
    // Add a member that never starts.
    command(&cluster, 0, &format!("member add d {}", crate::support::free_address()));
    // The leader considers a promotion whenever it applies an entry.
    cluster.sh("for n in $(seq 20); do echo $n > $a/f; done; cat $b/f");
    assert!(!is_voter(&cluster, 0, "d"));
    command(&cluster, 1, "member remove d");
    let leader = cluster.leader(0);
    let other = 1 - leader;
    command(&cluster, 0, &format!("member transfer {}", cluster.replicas[other].name));
    eventually("leadership is transferred", SOON, || cluster.leader(other) == other);
    // A removed replica exits with the code that stops its service manager from restarting it.
    command(&cluster, other, &format!("member remove {}", cluster.replicas[leader].name));
    let (code, log) = cluster.replicas[leader].wait_for_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("was removed from the cluster") && log.contains("--join"), "{log}");
}

#[test]
fn forced_recovery_keeps_all_data_of_the_last_replica() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("mkdir $a/d; for n in $(seq 50); do echo $n > $a/d/$n; done; cat $c/d/50");
    let data = cluster.replicas[2].data.clone();
    let running = keepfs(&format!("debug inspect {}", data.display()));
    assert!(running.out.contains("is using it"), "{}", running.out);
    for replica in &mut cluster.replicas {
        replica.kill();
    }
    for replica in &cluster.replicas[..2] {
        wipe(&replica.data);
    }
    let report = keepfs(&format!("debug inspect --json {}", data.display()));
    let report: serde_json::Value = serde_json::from_str(&report.out).unwrap();
    assert_eq!((&report["name"], report["members"].as_array().unwrap().len()), (&"c".into(), 3));
    assert!(report["log"]["Ok"]["last"].as_u64().unwrap() > 50, "{report}");

    let unconfirmed = keepfs(&format!("recover --force {}", data.display()));
    assert_eq!(unconfirmed.code, Some(1));
    assert!(unconfirmed.out.contains("--yes-lose-acknowledged-changes"), "{}", unconfirmed.out);
    let confirmed = format!("recover --force --yes-lose-acknowledged-changes {}", data.display());
    let done = keepfs(&confirmed);
    assert_eq!(done.code, Some(0), "{}", done.out);
    assert!(done.out.contains("Never start these replicas again with their old data: a, b"));
    // Recovery is idempotent, so an interrupted one can be repeated.
    assert_eq!(keepfs(&confirmed).code, Some(0));

    cluster.run(&[2]);
    cluster.replicas[2].wait_ready();
    assert_eq!(cluster.sh("cat $c/d/50; ls $c/d | wc -l; echo more > $c/more"), "50\n50");
    for index in 0..2 {
        cluster.rejoin(index, 2);
    }
    assert_eq!(cluster.sh("cat $a/d/7 $b/more"), "7\nmore");
    eventually("a and b become voters", SOON, || {
        is_voter(&cluster, 2, "a") && is_voter(&cluster, 2, "b")
    });
    cluster.replicas[2].kill();
    let ran =
        cluster.try_sh("until echo on 2>/dev/null > $a/f; do sleep 0.1; done; cat $b/f", SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "on"));
}

#[test]
fn a_replica_that_is_started_at_another_address_is_reached_there() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("echo before > $a/f; cat $c/f");
    cluster.replicas[2].stop();
    let new_address = free_address();
    cluster.replicas[2].address = new_address.clone();
    cluster.run(&[2]);
    cluster.replicas[2].wait_ready();
    for at in 0..3 {
        eventually("c is reachable at its new address", SOON, || {
            let all = members(&cluster, at);
            let moved = all.iter().find(|member| member["name"] == "c").expect("c");
            moved["address"] == new_address.as_str() && (at == 2 || moved["reachable"] == true)
        });
    }
    assert!(is_voter(&cluster, 0, "c"));
    cluster.replicas[1].kill();
    let ran =
        cluster.try_sh("until echo after 2>/dev/null > $a/f; do sleep 0.1; done; cat $c/f", SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "after"), "a and c do not form a quorum");

    // A replica that was down learns the new address.
    cluster.run(&[1]);
    cluster.replicas[1].wait_ready();
    cluster.replicas[0].kill();
    let ran =
        cluster.try_sh("until echo later 2>/dev/null > $b/f; do sleep 0.1; done; cat $c/f", SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "later"));
}

#[test]
fn only_root_and_the_daemons_user_can_use_the_admin_socket() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = Cluster::start(1);
    let link = cluster.replicas[0].data.join("control");
    let socket = fs::canonicalize(&link).unwrap();
    assert!(command(&cluster, 0, "sessions").contains("0x"));
    assert!(command(&cluster, 0, "locks").contains("POSITION"));
    let status = keepfs(&format!("status --json {}", cluster.replicas[0].data.display()));
    assert!(status.out.contains("\"quorum\":true"), "{}", status.out);
    if socket.parent().is_some_and(|run| run.ends_with("keepfs")) {
        let as_nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups";
        let script = format!("{as_nobody} {KEEPFS} member list --at {}", socket.display());
        let ran = shell::try_sh(&script, SOON);
        assert!(ran.err.contains("only root may administer a"), "{ran:?}");
    }
}
