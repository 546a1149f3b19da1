//! The files in `examples/monitoring/`, with `promtool` and a real Prometheus.

use super::{SOON, start_cluster, until};
use crate::support::cluster::{Cluster, Settings};
use crate::support::server::Server;
use crate::support::{can_mount, eventually, free_address, has_programs, shell};
use crate::system::releases::Release;
use serde_json::Value;
use std::fs;
use std::process::Command;

const CONFIG: &str = include_str!("../../../examples/monitoring/prometheus.yml");
const RULES: &str = include_str!("../../../examples/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../examples/monitoring/grafana-dashboard.json");

/// A dead member is noticed within seconds, but a pause fails no request and expires no session.
const SHORT_ELECTION: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_ELECTION_TIMEOUT", "2s"),
];

/// A Prometheus server on loopback.
struct Prometheus {
    address: String,
    _process: Server,
}

impl Prometheus {
    /// Scrapes all hosts with the sample configuration, but more often.
    fn start(cluster: &Cluster) -> Prometheus {
        let (head, _) = CONFIG.split_once("- targets:").unwrap();
        let head = head.replace("15s", "2s");
        let targets: Vec<_> = cluster.replicas.iter().flat_map(|host| &host.http).collect();
        let (dir, address) = (cluster.dir.path().join("prometheus"), free_address());
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("prometheus.yml"), format!("{head}- targets: {targets:?}\n")).unwrap();
        fs::write(dir.join("alerts.yml"), RULES).unwrap();
        let mut command = Command::new("prometheus");
        command.current_dir(&dir).arg(format!("--web.listen-address={address}"));
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        Prometheus { address, _process: Server::start(command, &dir.join("log")).unwrap() }
    }

    /// Waits until `query` returns a number.
    fn wait_for(&self, query: &str) {
        eventually(&format!("Prometheus has data for {query}"), SOON, || {
            let mut curl = Command::new("curl");
            curl.args(["-s", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
            let output = curl.arg(format!("http://{}/api/v1/query", self.address)).output();
            let answer: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default();
            assert_ne!(answer["errorType"], "bad_data", "{query}: {answer}");
            items(&answer["data"]["result"]).any(|series| series["value"][1] != "NaN")
        });
    }

    /// Waits until the condition of an alert holds. The unit tests cover its delay.
    fn wait_for_alert(&self, name: &str, labels: &str) {
        self.wait_for(&format!("ALERTS{{alertname='{name}', {labels}}}"));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the queries of the dashboard's panels and variables, with the variables filled in.
fn dashboard_queries() -> Vec<String> {
    let filled = DASHBOARD.replace("$job", "keepfs").replace("$instance", ".*");
    let dashboard: Value = serde_json::from_str(&filled.replace("$__rate_interval", "5m")).unwrap();
    let mut queries = Vec::new();
    for panel in items(&dashboard["panels"]).filter(|panel| panel["type"] != "row") {
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel}");
        queries.extend(items(&panel["targets"]).map(|it| it["expr"].as_str().unwrap().to_owned()));
    }
    assert_eq!(queries.len(), DASHBOARD.matches("\"expr\"").count());
    for variable in items(&dashboard["templating"]["list"]).filter(|it| it["type"] == "query") {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
        queries.push(arguments.rsplit_once(',').unwrap().0.to_owned());
    }
    queries
}

#[test]
fn every_alert_is_documented_and_passes_its_unit_test() {
    let manual = include_str!("../../../docs/operations/monitoring.md");
    assert!(manual.contains("examples/monitoring/alerts.yml"));
    for rule in RULES.split("- alert: ").skip(1) {
        let alert = rule.lines().next().unwrap();
        for key in ["summary: ", "description: "] {
            assert!(rule.contains(key), "{alert} is not documented");
        }
        let expectation = format!("alertname=\"{alert}\"");
        assert!(include_str!("alerts_test.yml").contains(&expectation), "{alert} is not tested");
    }
    if has_programs(&["promtool"]) {
        let script = "promtool check config examples/monitoring/prometheus.yml &&
            promtool test rules tests/system/monitoring/alerts_test.yml";
        let ran = shell::try_sh(&format!("cd '{}'; {script}", env!("CARGO_MANIFEST_DIR")), SOON);
        assert_eq!(ran.code, Some(0), "{}{}", ran.out, ran.err);
    }
}

#[test]
fn a_replica_of_0_1_9_raises_the_alert_for_mixed_versions() {
    if !can_mount() || !has_programs(&["curl", "prometheus"]) || !Release::V0_1_9.is_built() {
        return;
    }
    let cluster = Release::V0_1_9.start_mixed(SHORT_ELECTION);

    Prometheus::start(&cluster).wait_for_alert("KeepfsMixedVersions", "job='keepfs'");
}

#[test]
fn the_dashboard_has_data_and_real_faults_raise_alerts() {
    if !can_mount() || !has_programs(&["curl", "prometheus", "promtool"]) {
        return;
    }
    let mut cluster = start_cluster(3, SHORT_ELECTION);
    let prometheus = Prometheus::start(&cluster);
    let writer = cluster.background("while :; do date > $d/file || :; sleep 0.2; done");
    until(&cluster, "mkdir -p $a/backup/node/db && echo dump > $a/backup/node/db/backup");
    dashboard_queries().iter().for_each(|query| prometheus.wait_for(query));
    drop(writer);
    let words = RULES.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("keepfs_")).for_each(|name| prometheus.wait_for(name));
    prometheus.wait_for("count(keepfs_peer_round_trip_seconds > 0) == 3 * 2 + 1");
    // The other alerts depend on the speed of the machine.
    prometheus.wait_for("absent(ALERTS{alertname=~'.*(Down|Quorum|CutOff|Full|Alarm|Versions)'})");
    for address in cluster.replicas.iter().flat_map(|host| &host.http) {
        let fetch = format!("curl -sf --noproxy '*' http://{address}/metrics");
        let ran = shell::try_sh(&format!("{fetch} | promtool check metrics"), SOON);
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }

    until(&cluster, "echo stream alarm=1s > $a/backup/node/db/strategy");
    until(&cluster, "mkdir -p $a/backup/node/web");
    until(&cluster, "echo full command=false > $a/backup/node/web/strategy");
    until(&cluster, "echo full > $a/backup/node/web/run || grep ^failed $a/backup/node/web/run");
    prometheus.wait_for_alert("KeepfsBackupFailing", "node='web'");
    prometheus.wait_for("count(keepfs_backup_failing{node='web'} == 1) == 3");
    prometheus.wait_for_alert("KeepfsBackupAlarm", "node='db'");
    cluster.replicas[2].kill();
    let instance = format!("instance='{}'", cluster.replicas[2].http.as_ref().unwrap());
    prometheus.wait_for_alert("KeepfsHostDown", &instance);
    prometheus.wait_for_alert("KeepfsMemberDown", "member='c'");
    cluster.replicas[1].kill();
    prometheus.wait_for_alert("KeepfsNoQuorum", "job='keepfs'");
    prometheus.wait_for_alert("KeepfsCritical", "job='keepfs'");
}
