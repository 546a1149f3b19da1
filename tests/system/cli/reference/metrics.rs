//! Generates `docs/reference/metrics.md` from the metrics of a running replica and observer.

use super::{assert_current, table};
use crate::support::cluster::Cluster;
use crate::support::{can_mount, eventually, free_address};
use std::fs;
use std::time::Duration;

const INTRODUCTION: &str = "\
# Metrics

`/metrics` on the HTTP port and `.keepfs/metrics` in a mount are the same page, in the Prometheus
text format. It is readable without a quorum. Counters start at 0 when the daemon starts. With more
than 256 locks, their figures can be 5 seconds old. Labels are in braces.
[Monitoring](../operations/monitoring.md) says what to alert on.

";
const BACKUP_INTRODUCTION: &str = "\
Replicas also report these metrics. The label `node` is the name of a backup node. A node has no
sample while the value is unknown, for example before its first complete snapshot.

";
const ZOOKEEPER_INTRODUCTION: &str =
    "A host with a ZooKeeper listener also reports these metrics, updated every second.\n\n";
/// These metrics need an ensemble. `zookeeper::follow` checks that the page has them.
const FOLLOWING: &str = "
## Following ZooKeeper

Until the cut-over, the replicas of a cluster that follows an ensemble also report these metrics.

| Metric | Type | Meaning |
|---|---|---|
| `keepfs_zookeeper_follow_live` | gauge | 1 while the ensemble's transactions arrive. |
| `keepfs_zookeeper_follow_behind` | gauge | Transactions that /zk lacks, while live. |
| `keepfs_zookeeper_follow_silent_seconds` | gauge | Time since the ensemble was heard. |
| `keepfs_zookeeper_follow_diverged` | gauge | 1 while the digests lastingly differ. |
";
/// The metrics that have no sample in this test's cluster, and the labels that a sample would have.
const WITHOUT_SAMPLE: [(&str, &str); 4] = [
    ("keepfs_backup_bucket_failing", "node"),
    ("keepfs_member_clock_offset_seconds", "member"),
    ("keepfs_member_lag_entries", "member"),
    ("keepfs_peer_round_trip_seconds", "member"),
];
const SOON: Duration = Duration::from_secs(120);

#[derive(PartialEq)]
struct Metric {
    name: String,
    kind: String,
    help: String,
    /// The label names of the first sample; `None` if there is no sample yet.
    labels: Option<Vec<String>>,
}

impl Metric {
    /// Parses the text that follows `# HELP `.
    fn parse(text: &str) -> Metric {
        let mut lines = text.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let known = WITHOUT_SAMPLE.iter().find(|(known, _)| *known == name);
        let labels = lines.next().map(label_names).or(known.map(|(_, it)| vec![it.to_string()]));
        Metric { name: name.into(), kind: kind.into(), help: help.into(), labels }
    }

    fn row(&self) -> [String; 3] {
        let labels = self.labels.as_ref().filter(|names| !names.is_empty());
        let labels = labels.map(|names| format!("{{{}}}", names.join(","))).unwrap_or_default();
        [format!("`{}{labels}`", self.name), self.kind.clone(), self.help.clone()]
    }
}

fn label_names(sample: &str) -> Vec<String> {
    let labels = sample.split(['{', ',']).skip(1);
    labels.filter_map(|label| Some(label.split_once('=')?.0.to_owned())).collect()
}

/// Returns the metrics of host `index`, once `awaited` is among them and all have a sample.
fn metrics_of(cluster: &Cluster, index: usize, awaited: &str) -> Vec<Metric> {
    let mut metrics = Vec::new();
    eventually(&format!("{awaited} and all other metrics have a sample"), SOON, || {
        let text = fs::read_to_string(cluster.path(index, ".keepfs/metrics")).unwrap();
        metrics = text.split("# HELP ").skip(1).map(Metric::parse).collect();
        metrics.iter().any(|metric| metric.name == awaited)
            && metrics.iter().all(|metric| metric.labels.is_some())
    });
    metrics
}

#[test]
fn the_page_is_current() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_observer(None, vec![format!("--zookeeper={}", free_address())]);
    let backup = "mkdir $a/backup/node/db; echo dump > $a/backup/node/db/backup";
    let ran = cluster.try_sh(backup, SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}");

    let mut replica = metrics_of(&cluster, 0, "keepfs_backup_last_complete_bytes");
    let mut observer = metrics_of(&cluster, 1, "keepfs_problems");
    let backups = replica.extract_if(.., |it| it.name.starts_with("keepfs_backup_")).collect();
    let zookeeper = observer.extract_if(.., |it| it.name.contains("_zookeeper_")).collect();
    let common: Vec<Metric> = replica.extract_if(.., |it| observer.contains(it)).collect();
    observer.retain(|it| !common.contains(it));
    let mut page = INTRODUCTION.to_owned();
    for (title, introduction, metrics) in [
        ("All hosts", "", common),
        ("Replicas", "", replica),
        ("Observers", "", observer),
        ("Backups", BACKUP_INTRODUCTION, backups),
        ("ZooKeeper", ZOOKEEPER_INTRODUCTION, zookeeper),
    ] {
        page += &format!("## {title}\n\n{introduction}");
        page += &table(["Metric", "Type", "Meaning"], metrics.iter().map(Metric::row));
    }
    assert_current("metrics.md", &(page + FOLLOWING));
}
