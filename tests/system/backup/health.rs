//! Tests that the command, the files, the metrics and the console agree on a node's health.

use super::fixture::{BackupFixture, SOON};
use super::s3::{self, server::Server};
use crate::support::can_mount;
use crate::support::console::{Api, Role, prepare_cluster, run_cluster, start_cluster_with};
use crate::support::guest::ObserverProcess;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A cluster, as an operator sees it on replica a.
struct Operator {
    runs: BackupFixture,
    console: Api,
}

impl Operator {
    fn new(replicas: usize, settings: &[(&'static str, &'static str)]) -> Operator {
        let cluster = start_cluster_with(replicas, settings.to_vec().leak());
        Operator { console: cluster.console(0, Role::Admin), runs: BackupFixture::on(cluster) }
    }

    /// Waits until every report gives the node this `health`, and mentions `cause`. All other nodes
    /// must be healthy.
    #[track_caller]
    fn expect(&self, node: &str, health: &str, cause: &str) {
        let is_healthy = ["ok", "paused"].contains(&health);
        let expected = json!({
            "command": [health, is_healthy, is_healthy, is_healthy, true],
            "file": [true, true],
            "failing": u8::from(!is_healthy).to_string(),
            "row": health,
            "page": health,
            "overview has a backup alarm": !is_healthy,
            "keepfs status names it": !is_healthy,
        });

        let deadline = Instant::now() + SOON;
        loop {
            let seen = self.reports(node, health, cause);
            if seen == expected {
                return;
            }
            let status = || self.runs.try_sh("$k backup status --at $a").out;
            assert!(Instant::now() < deadline, "{seen:#}\nexpected {expected:#}\n{}", status());
            std::thread::sleep(Duration::from_millis(250));
        }
    }

    fn reports(&self, node: &str, health: &str, cause: &str) -> Value {
        let sh = |script: &str| self.runs.try_sh(&format!("node={node}; {script}"));
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
        let text = sh("$k backup status $node --verbose --at $a");
        let table = sh("$k backup status $node --at $a | awk 'NR == 2 { print $2 }'");
        let json = sh("$k backup status $node --at $a --json");
        let row = &parse(&json.out)[0];
        let file = sh("cat $a/backup/node/$node/status").out;
        let gauge = sh(r#"grep "^keepfs_backup_failing{node=\"$node\"}" $a/.keepfs/metrics"#).out;
        let cluster_status = sh("$k status $a").out;
        let page = self.console.get("backups", &[("node", node)]).json();
        let overview = self.console.get("overview", &[]).json();
        let mut alarms = overview["alarms"].as_array().into_iter().flatten();

        json!({
            "command": [
                row["health"], row["healthy"], text.code == Some(0), json.code == Some(0),
                text.out.contains(cause),
            ],
            "file": [file.contains(&format!("\nhealth = {health}\n")), file.contains(cause)],
            "failing": gauge.split_whitespace().last(),
            "row": table.out.trim(),
            "page": page["nodes"][0]["health"],
            "overview has a backup alarm": alarms.any(|alarm| alarm["kind"] == "backup"),
            "keepfs status names it": cluster_status.contains(&format!("backup of {node}: ")),
        })
    }
}

/// B33
#[test]
fn all_reports_agree_that_a_backup_a_strategy_or_a_host_is_missing() {
    if !can_mount() {
        return;
    }
    let mut operator = Operator::new(3, &[]);
    let runs = &operator.runs;
    operator.expect("web", "idle", "no backup yet");
    runs.sh("echo period = 1d > $a/backup/strategy/nightly; echo full path=$s > $a$n/strategy");
    operator.expect("web", "waiting", "last good = never");
    runs.sh("$k backup status --allow-waiting --at $a");
    runs.sh("echo nightly path=$s > $a$n/strategy");
    operator.expect("web", "ok", "next due = ");

    runs.sh("echo '# period = 1d' > $a/backup/strategy/nightly");
    operator.expect("web", "failed", "/backup/strategy/nightly was emptied");
    runs.sh("echo period = 1d > $a/backup/strategy/nightly; rm $a$n/strategy");
    operator.expect("web", "failed", "`strategy` was emptied or removed");
    runs.fails("$k backup status --allow-waiting --at $a", "web: its `strategy` was emptied");
    runs.sh("sync $b; grep -x 'keepfs_backup_alarms{node=\"web\"} 1' $b/.keepfs/metrics");
    runs.sh("$k backup pause web --at $a");
    operator.expect("web", "paused", "state = paused");

    let mut observer = ObserverProcess::start(&runs.cluster, "g", &["--backups"]);
    let strategy = format!("{}$n/strategy", observer.mount.display());
    runs.until("ls $a/backup/.orders/g@*");
    runs.sh("echo g > $a$n/host; echo nightly path=$s > $a$n/strategy; rm $a$n/paused");
    operator.expect("web", "ok", "host = g");
    runs.sh(&format!("echo full path=$s/sub period=1d > {strategy}"));
    operator.expect("web", "failed", "unreviewed edit has stopped the task nightly");
    runs.sh("rm $a$n/.unreviewed");
    operator.expect("web", "failed", "no task saves");
    runs.sh("$k backup accept web --at $b");
    operator.expect("web", "ok", "[full ");
    observer.kill();
    operator.expect("web", "failed", "its host g is unavailable");

    runs.sh("echo c > $a$n/host");
    operator.expect("web", "ok", "host = c");
    runs.until("$k member transfer a --at $a");
    operator.runs.cluster.replicas[2].kill();
    operator.expect("web", "failed", "its host c is unavailable");
}

/// B32, B33
#[test]
fn all_reports_agree_that_the_bucket_fails_or_was_emptied() {
    if !can_mount() {
        return;
    }
    let bucket = Server::start(None);
    let operator = Operator::new(1, &s3::settings(&bucket));
    operator.runs.sh("echo one > $a$n/backup");
    operator.expect("web", "ok", "/b=ok");

    bucket.state().redirect = Some(bucket.url.clone());
    operator.runs.sh("echo two > $a$n/backup");
    operator.expect("web", "failed", "problem = cannot copy to http");
    bucket.state().redirect = None;
    operator.expect("web", "ok", "/b=ok");

    // The mirror would otherwise fill the bucket again at once.
    bucket.state().hangs = true;
    bucket.state().objects.clear();
    operator.expect("web", "failed", "has disappeared from http");
}

/// B33, S3
#[test]
fn all_reports_agree_that_the_tree_is_no_longer_saved() {
    if !can_mount() {
        return;
    }
    let operator = Operator::new(1, &[("KEEPFS_TREE_BACKUP", "2s")]);
    let runs = &operator.runs;
    runs.sh("echo one > $a$n/backup");
    operator.expect(".keepfs-tree", "ok", "last good = 2");

    runs.sh("chown 1234 $a/backup/node/.keepfs-tree");
    operator.expect(".keepfs-tree", "failed", "no snapshot was stored: .keepfs-tree must be");
    runs.sh("chown 0 $a/backup/node/.keepfs-tree");
    operator.expect(".keepfs-tree", "ok", "state = ok");
}

/// B33: here the replica whose duty it is has other settings, and so records no error.
#[test]
fn another_replica_notices_that_the_tree_is_not_saved() {
    if !can_mount() {
        return;
    }
    let mut cluster = prepare_cluster(2, &[]);
    cluster.replicas[1].settings = &[("KEEPFS_TREE_BACKUP", "1s")];
    run_cluster(&mut cluster);
    let console = cluster.console(0, Role::Admin);
    let operator = Operator { console, runs: BackupFixture::on(cluster) };

    operator.runs.sh("echo one > $a$n/backup");
    operator.expect(".keepfs-tree", "failed", "has not been saved for several periods");
    operator.runs.until("$k status $a | grep 'the setting tree_backup differs between a and b'");
    assert_eq!(operator.runs.sh("$k status $a | grep -c differs"), "1");
}
