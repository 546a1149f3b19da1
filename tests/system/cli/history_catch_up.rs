//! Tests that replicas fetch the history that a Raft snapshot skips.

use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::needs::{is_root, needs};
use crate::support::{KEEPFS, can_mount, eventually};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);

fn sh(cluster: &Cluster, script: &str) {
    let directory = quoted(cluster.dir.path());
    let prelude = format!("cd {directory}; k={KEEPFS}; trap 'echo failed: $BASH_COMMAND >&2' ERR");
    let ran = cluster.try_sh(&format!("{prelude}\n{script}"), TIMEOUT);
    assert_eq!(ran.code, Some(0), "{}\n{}", ran.out, ran.err);
}

/// H5, H6
#[test]
fn a_replica_that_was_away_or_is_new_can_undo_what_came_before() {
    if !can_mount() || !needs("root", is_root()) {
        return;
    }
    let mut cluster = Cluster::start_with(3, &[("KEEPFS_OP_TIMEOUT", "60s")]);
    let number = |cluster: &Cluster, replica: usize, field: &str| {
        cluster.replicas[replica].status().and_then(|status| status[field].as_u64())
    };
    eventually("feature level 3", TIMEOUT, || number(&cluster, 0, "level") >= Some(3));
    let before = r#"
        for f in c d o; do echo $f > $a/$f; rm $a/$f; done
        echo hunter2 > $a/key; rm $a/key; sync $c; $k history $c/key; grep -r hunter2 data/c/history"#;
    sh(&cluster, before);

    cluster.replicas[2].stop();
    let away = r#"
        $k history --erase $a/key
        for _ in {1..75}; do dd if=/dev/zero of=$a/big bs=1M count=1 status=none; done"#;
    sh(&cluster, away);
    let has_snapshot = |replica| number(&cluster, replica, "snapshot") > Some(50);
    eventually("Raft snapshots", TIMEOUT, || has_snapshot(0) && has_snapshot(1));

    cluster.run(&[2]);
    cluster.wait_ready();
    cluster.join();
    let after = r#"
        sync $c $d; $k undo $c/c; $k undo $d/d; sync $a; test "$(cat $a/c $a/d | xargs)" = 'c d'
        for m in $c $d; do $k history $m/o | grep remove; done
        test -z "$(grep -rl hunter2 data/*/history)""#;
    sh(&cluster, after);
    for replica in &cluster.replicas[2..] {
        replica.wait_for_log("caught up by a Raft snapshot");
        assert_eq!(replica.status().unwrap()["history"]["zxid"], 0);
    }

    let observer = ObserverProcess::start(&cluster, "web", &[]);
    let removed = quoted(&observer.path("o"));
    sh(&cluster, &format!("$k undo {removed}; grep -x o {removed}"));
}
