//! The copy matrix, `/backup/matrix`, which shows the state of each node's backups on each replica
//! and bucket.
//!
//! Each replica publishes its own state in `/backup/.copies.REPLICA`. The first active replica
//! merges these files into the matrix.

use super::files::BackupDir;
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Verified;
use crate::backup::repair::overview::NodeOverview;
use crate::backup::transfer::peers::{BucketStatus, COPIES, CopyStatus, LOCATION};
use crate::backup_api::backups::Space;
use crate::cluster::Status;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const MATRIX: &str = "matrix";
/// The prefix of `/backup/.bucket.REPLICA`, which has the URL of the replica's bucket.
const BUCKET: &str = ".bucket.";
/// The error of a bucket that no replica fills with a node's backups.
pub(super) const NO_HOLDER: &str = "no replica that has this bucket holds the node";

/// The state of all copies of one node's backups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub node: String,
    /// The name of the newest complete snapshot, if there is one.
    pub snapshot: Option<String>,
    /// The time at which that snapshot was finished, in RFC 3339.
    pub finished: Option<String>,
    /// The last full verification of that snapshot.
    pub verified: Option<Verified>,
    /// The number of replicas that should hold it.
    #[serde(default)]
    pub wanted: usize,
    /// The state of each replica's copy, by replica name.
    pub copies: BTreeMap<String, Copy>,
    /// The state of each bucket's copy, by URL. Buckets do not count toward `wanted`.
    #[serde(default)]
    pub buckets: BTreeMap<String, Copy>,
}

impl Row {
    /// Returns the number of active replicas that hold all of the newest snapshot.
    pub fn there(&self) -> usize {
        self.copies.values().filter(|copy| copy.state == OK).count()
    }

    /// Returns whether a copy is damaged and no other copy is `ok` or `behind`.
    pub fn is_damaged(&self) -> bool {
        let any = |state| self.copies.values().any(|copy| copy.state == state);
        any("damaged") && !any(OK) && !any("behind")
    }

    /// Returns an alarm message if there are too few copies, or if a bucket is unreachable or
    /// behind.
    pub fn complaint(&self) -> Option<String> {
        self.replica_complaint().or_else(|| self.bucket_complaint())
    }

    pub(crate) fn replica_complaint(&self) -> Option<String> {
        let (available, wanted) = (self.there(), self.wanted);
        if self.snapshot.is_some() && available < wanted {
            // A damaged copy may still have all of the newest snapshot.
            let has_damage = self.copies.values().any(|copy| copy.state == "damaged");
            let which = match has_damage {
                true => "are intact: repository files are damaged or missing",
                false => "of the newest snapshot",
            };
            return Some(format!("only {available} of {wanted} copies {which}"));
        }
        None
    }

    pub(crate) fn bucket_complaint(&self) -> Option<String> {
        let is_stuck = |copy: &Copy| ["failing", "away"].contains(&&*copy.state);
        if let Some((url, _)) = self.buckets.iter().find(|(_, copy)| is_stuck(copy)) {
            return Some(format!("nothing can be copied to {url}"));
        }
        let (url, _) = self.buckets.iter().find(|(_, copy)| copy.state == "behind")?;
        self.snapshot.as_ref().map(|_| format!("{url} is behind: it lacks the newest snapshot"))
    }

    /// Formats the states of all copies, such as `a=ok b=damaged c=behind`.
    pub fn states(&self) -> String {
        let all = self.copies.iter().chain(&self.buckets);
        all.map(|(name, copy)| format!("{name}={}", copy.state)).collect::<Vec<_>>().join(" ")
    }

    /// Returns the table cell for a replica name or bucket URL.
    pub fn cell(&self, column: &str) -> String {
        let copy = self.copies.get(column).or(self.buckets.get(column));
        copy.map_or_else(|| "unknown".to_owned(), Copy::describe)
    }
}

/// Returns the table's columns: all replicas, then all buckets.
pub fn columns(rows: &[Row]) -> Vec<&str> {
    let replicas = rows.iter().take(1).flat_map(|row| row.copies.keys());
    let buckets: BTreeSet<_> = rows.iter().flat_map(|row| row.buckets.keys()).collect();
    replicas.chain(buckets).map(String::as_str).collect()
}

const OK: &str = "ok";

/// The state of a node's backups on one replica or bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Copy {
    /// One of `ok`, `behind` (lacks part of the newest snapshot), `damaged` (files are missing),
    /// `away` (the replica is not active), `elsewhere` (placed on other replicas), `failing`
    /// (buckets only) and `unknown`.
    pub state: String,
    /// The day since which every file of this copy has been scrubbed.
    pub verified: Option<String>,
}

/// What a replica publishes about one node.
#[derive(Serialize, Deserialize)]
struct NodeReport {
    #[serde(flatten)]
    copy: CopyStatus,
    /// See [`NodeOverview::unknown_in_bucket`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unknown_in_bucket: Option<FileId>,
}

impl NodeReport {
    fn of(overview: &NodeOverview) -> NodeReport {
        NodeReport { copy: overview.local.clone(), unknown_in_bucket: overview.unknown_in_bucket }
    }
}

/// Publishes the configured location of this replica, `me`.
pub fn publish_location(backup_dir: &BackupDir, me: &str, location: &str) -> Result<(), Error> {
    publish_setting(backup_dir, &format!("{LOCATION}{me}"), location)
}

/// Publishes the bucket of this replica, `me`. A rehearsal fills none.
pub fn publish_bucket(backup_dir: &BackupDir, me: &str, url: Option<&str>) -> Result<(), Error> {
    let url = url.filter(|_| !backup_dir.0.tree().is_rehearsal());

    publish_setting(backup_dir, &format!("{BUCKET}{me}"), url.unwrap_or_default())
}

fn publish_setting(backup_dir: &BackupDir, file: &str, value: &str) -> Result<(), Error> {
    if value.is_empty() && backup_dir.read(Ino::BACKUP, file).is_none() {
        return Ok(());
    }
    backup_dir.put(Ino::BACKUP, file, value.as_bytes())
}

/// Publishes the state of this replica's copies. The first active replica also writes the matrix.
pub fn publish(
    backup_dir: &BackupDir,
    me: &str,
    all: &BTreeMap<String, NodeOverview>,
    rows: &[Row],
) -> Result<(), Error> {
    let file = format!("{COPIES}{me}");
    if all.is_empty() && backup_dir.read(Ino::BACKUP, &file).is_none() {
        return Ok(());
    }
    let here = BTreeMap::from_iter(all.iter().map(|(node, it)| (node, NodeReport::of(it))));
    let json = serde_json::to_vec(&here).expect("it is plain data");
    backup_dir.put(Ino::BACKUP, &file, &json)?;
    match backup_dir.is_coordinator(me) {
        true => backup_dir.put(Ino::BACKUP, MATRIX, render(rows).as_bytes()),
        false => Ok(()),
    }
}

/// What the replicas have published about their copies, sorted by replica.
pub(crate) struct CopyReports(Vec<ReplicaReport>);

struct ReplicaReport {
    name: String,
    is_active: bool,
    /// Whether its copies do not count. A dead replica is active until its session expires.
    is_away: bool,
    /// The URL of its bucket, whether or not it uploads anything.
    bucket: Option<String>,
    nodes: BTreeMap<String, NodeReport>,
}

impl ReplicaReport {
    fn copy(&self, node: &str) -> Option<&CopyStatus> {
        self.nodes.get(node).map(|report| &report.copy)
    }
}

impl CopyReports {
    pub fn read(backup_dir: &BackupDir) -> CopyReports {
        let report = |name: String| {
            let read = |prefix| backup_dir.read(Ino::BACKUP, &format!("{prefix}{name}"));
            let nodes: BTreeMap<String, NodeReport> =
                serde_json::from_slice(&read(COPIES).unwrap_or_default()).unwrap_or_default();

            let bucket = match read(BUCKET) {
                Some(url) => String::from_utf8(url).ok().filter(|url| !url.is_empty()),
                None => nodes.values().find_map(|it| Some(it.copy.bucket.as_ref()?.url.clone())),
            };
            let is_active = backup_dir.is_active(&name);
            ReplicaReport { is_active, is_away: !is_active, name, bucket, nodes }
        };
        CopyReports(backup_dir.replicas().into_iter().map(report).collect())
    }

    /// Stops counting the copies on the replicas that this one does not reach. Without a quorum, it
    /// may be the one that is cut off, and so cannot tell.
    pub fn mark_unreachable(&mut self, backup_dir: &BackupDir) {
        let Status { members, quorum: true, .. } = backup_dir.0.status() else { return };

        for report in &mut self.0 {
            report.is_away |= members.iter().any(|it| it.name == report.name && !it.reachable);
        }
    }

    /// Returns what each replica reports about `node`.
    pub fn of(&self, node: &str) -> impl Iterator<Item = Option<&CopyStatus>> {
        self.0.iter().map(move |report| report.copy(node))
    }

    /// Returns the most that a node takes on an active holder. All of a deleted node waits.
    pub fn space(&self, node: &str, is_deleted: bool) -> Option<Space> {
        let copies = self.0.iter().filter(|it| it.is_active).filter_map(|it| it.copy(node));
        let held = copies.filter(|copy| !copy.elsewhere);

        let stored_bytes = held.clone().map(|copy| copy.bytes).max()?;
        let pruned_bytes = held.map(|copy| copy.waiting_bytes).max()?;
        let waiting_bytes = if is_deleted { stored_bytes } else { pruned_bytes };
        Some(Space { stored_bytes, waiting_bytes })
    }

    pub fn is_away(&self, replica: &str) -> bool {
        self.0.iter().any(|report| report.name == replica && report.is_away)
    }

    pub fn is_active(&self, replica: &str) -> bool {
        self.0.iter().any(|report| report.name == replica && report.is_active)
    }

    pub fn rows(&self, all: &BTreeMap<String, NodeOverview>) -> Vec<Row> {
        all.iter().map(|(node, overview)| self.row(node, overview)).collect()
    }

    pub fn row(&self, node: &str, overview: &NodeOverview) -> Row {
        let good = overview.last_good.as_ref();
        let snapshot = good.map(|good| good.snapshot.clone());
        let is_newest = |held: &Option<String>| held.is_some() && *held == snapshot;

        let copy = |report: &ReplicaReport| {
            let Some(here) = report.copy(node) else {
                return Copy { state: "unknown".into(), verified: None };
            };
            let state = match here.missing {
                _ if report.is_away => "away",
                0 if is_newest(&here.snapshot) => OK,
                _ if here.elsewhere => "elsewhere",
                0 => "behind",
                _ => "damaged",
            };
            Copy { state: state.into(), verified: here.verified.clone() }
        };
        let bucket_copy = |(bucket, is_active): (BucketStatus, bool)| {
            let state = match bucket.problem {
                _ if !is_active => "away",
                Some(_) => "failing",
                None if is_newest(&bucket.snapshot) => OK,
                None => "behind",
            };
            (bucket.url, Copy { state: state.into(), verified: bucket.verified })
        };

        Row {
            node: node.to_owned(),
            finished: good.map(|good| good.manifest.finished.clone()),
            verified: good.and_then(|good| good.manifest.verified.clone()),
            wanted: overview.copies,
            copies: self.0.iter().map(|report| (report.name.clone(), copy(report))).collect(),
            buckets: self.buckets(node).map(bucket_copy).collect(),
            snapshot,
        }
    }

    /// Returns the error of each bucket to which the node cannot be copied, by URL.
    pub fn bucket_errors(&self, node: &str) -> BTreeMap<String, String> {
        let mirrored = self.buckets(node).filter(|(_, is_active)| *is_active);
        mirrored.filter_map(|(it, _)| Some((it.url, it.problem?))).collect()
    }

    /// Returns a snapshot of unknown origin for each of the node's buckets that has one, by URL.
    pub fn unknown_snapshots(&self, node: &str) -> BTreeMap<String, FileId> {
        let active = self.0.iter().filter(|report| report.is_active);
        let reports = active.filter_map(|report| report.nodes.get(node));

        reports
            .filter_map(|it| Some((it.copy.bucket.as_ref()?.url.clone(), it.unknown_in_bucket?)))
            .collect()
    }

    /// Returns a snapshot of unknown origin for each replica whose copy has one, by name.
    pub fn unknown_on_replicas(&self, node: &str) -> BTreeMap<String, FileId> {
        let active = self.0.iter().filter(|report| report.is_active);
        active.filter_map(|it| Some((it.name.clone(), it.copy(node)?.unknown?))).collect()
    }

    /// Returns the state of the node in each bucket, and whether its reporter is active.
    fn buckets(&self, node: &str) -> impl Iterator<Item = (BucketStatus, bool)> {
        let mut buckets = BTreeMap::new();
        for report in &self.0 {
            let Some(bucket) = report.copy(node).and_then(|it| it.bucket.as_ref()) else {
                continue;
            };
            // Another replica has taken over from one that is away.
            if report.is_active || !buckets.contains_key(&bucket.url) {
                buckets.insert(&bucket.url, (bucket.clone(), report.is_active));
            }
        }

        for url in self.0.iter().filter_map(|report| report.bucket.as_ref()) {
            buckets.entry(url).or_insert_with(|| self.unreported_bucket(node, url));
        }
        buckets.into_values()
    }

    /// Returns the state of a node in a bucket on which no replica reports, and whether one that
    /// has the bucket is active. It is an error if only replicas without the bucket hold the node.
    fn unreported_bucket(&self, node: &str, url: &str) -> (BucketStatus, bool) {
        let with_bucket = || self.0.iter().filter(|it| it.bucket.as_deref() == Some(url));
        let is_held = self.of(node).flatten().any(|it| !it.elsewhere && it.snapshot.is_some());
        let is_elsewhere = with_bucket().all(|it| it.copy(node).is_some_and(|it| it.elsewhere));

        let problem = (is_held && is_elsewhere).then(|| NO_HOLDER.to_owned());
        let status = BucketStatus { url: url.to_owned(), problem, ..BucketStatus::default() };
        (status, with_bucket().any(|it| it.is_active))
    }
}

/// Renders the matrix file. It contains no ages, so that it changes only when a state does.
fn render(rows: &[Row]) -> String {
    let columns = columns(rows);
    let mut lines = vec!["node newest verified".to_owned()];
    lines[0].extend(columns.iter().map(|column| format!(" {column}")));
    for row in rows {
        let or_never = |at: Option<&String>| at.cloned().unwrap_or_else(|| "never".to_owned());
        let verified = row.verified.as_ref().map(|verified| &verified.at);
        let mut line =
            format!("{} {} {}", row.node, or_never(row.finished.as_ref()), or_never(verified));
        line.extend(columns.iter().map(|column| format!(" {}", row.cell(column))));
        lines.push(line);
    }
    lines.iter().map(|line| escape::line(line) + "\n").collect()
}

impl Copy {
    /// Formats the state and the scrub date, such as `ok,2026-12-01`.
    fn describe(&self) -> String {
        match &self.verified {
            Some(day) => format!("{},{day}", self.state),
            None => self.state.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_tells_a_damaged_copy_from_one_that_is_behind() {
        let alarm = |state: &str| {
            let copies = serde_json::json!({"a": {"state": OK}, "b": {"state": state}});
            let row =
                serde_json::json!({"node": "web", "snapshot": "s", "wanted": 2, "copies": copies});
            serde_json::from_value::<Row>(row).unwrap().complaint()
        };
        assert_eq!(alarm(OK), None);
        assert_eq!(alarm("behind").unwrap(), "only 1 of 2 copies of the newest snapshot");
        assert!(alarm("damaged").unwrap().ends_with("repository files are damaged or missing"));
    }

    /// Each word is a replica. It `has` the node, is `elsewhere`, or is `silent` on it. With `+` it
    /// has the bucket, and with `!` it is down.
    #[test]
    fn a_bucket_without_a_report_on_a_node_is_not_ok() {
        let report = |word: &str| {
            let snapshot = word.contains("has").then(|| "s".to_owned());
            let elsewhere = word.contains("elsewhere");
            let copy = CopyStatus { snapshot, elsewhere, ..CopyStatus::default() };
            let node = ("web".to_owned(), NodeReport { copy, unknown_in_bucket: None });
            ReplicaReport {
                name: word.into(),
                is_active: !word.contains('!'),
                is_away: word.contains('!'),
                bucket: word.contains('+').then(|| "/nas".into()),
                nodes: (!word.contains("silent")).then_some(node).into_iter().collect(),
            }
        };

        for (replicas, expected) in [
            ("has elsewhere", None),
            ("has elsewhere+", Some("failing")),
            ("has elsewhere+!", Some("away")),
            ("has+ elsewhere+", Some("behind")),
            ("has silent+", Some("behind")),
            ("elsewhere+ elsewhere+", Some("behind")),
        ] {
            let reports = CopyReports(replicas.split(' ').map(report).collect());
            let row = reports.row("web", &NodeOverview::default());
            assert_eq!(row.buckets.get("/nas").map(|it| &*it.state), expected, "{replicas}");
        }
    }
}
