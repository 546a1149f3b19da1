//! The copy matrix for the snapshots that are the newest at this moment.
//!
//! Replicas publish the state of their copies some seconds after a backup. Until then, the receipts
//! in the manifests stand in, so that a good backup does not show as too few copies. A receipt
//! covers only its own snapshot.

use super::matrix::{Copy, CopyReports, Row};
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::repair::overview::{NodeOverview, last_good};
use crate::backup::transfer::peers::CopyStatus;
use crate::backup_api::backups::CopyReport;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// How long a receipt counts in place of its replica's report.
const RECEIPT_AGE_MAX: SignedDuration = SignedDuration::from_mins(1);

/// One node's row of the matrix, and the snapshot to which it refers.
pub(crate) struct Copies {
    pub row: Row,
    pub newest: Option<Manifest>,
    /// The row as `/backup/matrix` has it, without receipts. `None` until this replica has
    /// examined the repository.
    pub reported: Option<Row>,
    /// The error of each bucket to which nothing can be copied, by URL.
    pub bucket_errors: BTreeMap<String, String>,
    /// A snapshot of unknown origin for each bucket that has one, by URL.
    pub unknown_snapshots: BTreeMap<String, FileId>,
    /// The same for each replica, by name.
    pub unknown_on_replicas: BTreeMap<String, FileId>,
}

impl Copies {
    /// Returns `None` if the node has no repository. `known` is this replica's last view of it.
    pub fn of(
        node: &str,
        known: Option<&NodeOverview>,
        catalog: &dyn Catalog,
        reports: &CopyReports,
    ) -> Option<Copies> {
        let newest = last_good(catalog, node).unwrap_or_default().0;
        let mut current = NodeOverview::default();
        current.copies = match known {
            Some(known) => known.copies,
            None => {
                let manifest = &newest.as_ref()?.manifest;
                manifest.wanted.unwrap_or(manifest.holders.len())
            }
        };
        current.last_good = newest;

        let mut copies = Copies {
            row: reports.row(node, &current),
            newest: current.last_good.map(|good| good.manifest),
            reported: known.map(|known| reports.row(node, known)),
            bucket_errors: reports.bucket_errors(node),
            unknown_snapshots: reports.unknown_snapshots(node),
            unknown_on_replicas: reports.unknown_on_replicas(node),
        };
        copies.count_receipts(catalog, reports);
        Some(copies)
    }

    fn count_receipts(&mut self, catalog: &dyn Catalog, reports: &CopyReports) {
        let Some(newest) = self.newest.as_ref().filter(|it| is_recent(it)) else { return };
        let Row { node, copies, .. } = &mut self.row;

        // Both are sorted by replica.
        for ((replica, copy), report) in copies.iter_mut().zip(reports.of(node)) {
            if !matches!(&*copy.state, "behind" | "unknown") || !has_receipt(newest, replica) {
                continue;
            }

            if reports.is_away(replica) {
                copy.state = "away".into();
            } else if let Ok(snapshots) = newest_first(catalog, node)
                && has_confirmed_the_rest(replica, report, snapshots)
            {
                copy.state = "ok".into();
            }
        }
    }

    /// Returns the cells of the replicas, and then those of the buckets.
    pub fn cells(&self) -> Vec<CopyReport> {
        let cell = |(holder, copy): (&String, &Copy)| CopyReport {
            holder: holder.clone(),
            bucket: self.row.buckets.contains_key(holder),
            state: match &*copy.state {
                "behind" if self.newest.is_none() => "empty".into(),
                state => state.into(),
            },
            scrubbed: copy.verified.clone(),
        };
        self.row.copies.iter().chain(&self.row.buckets).map(cell).collect()
    }
}

fn is_recent(manifest: &Manifest) -> bool {
    let age = |at| Timestamp::now().duration_since(at).abs();
    manifest.finished_at().is_some_and(|at| age(at) < RECEIPT_AGE_MAX)
}

fn has_receipt(manifest: &Manifest, replica: &str) -> bool {
    manifest.holders.iter().any(|holder| holder.replica == replica)
}

/// Returns whether `replica` has given a receipt for each kept snapshot that its report does not
/// cover. `snapshots` are the node's, newest first.
fn has_confirmed_the_rest(
    replica: &str,
    report: Option<&CopyStatus>,
    snapshots: impl Iterator<Item = (String, Manifest)>,
) -> bool {
    if report.is_some_and(|it| it.behind) {
        return false;
    }

    // Without a report of a whole copy, the disk may have been emptied since an old receipt.
    let reported = report.and_then(|it| it.snapshot.as_ref());
    let is_confirmed = |manifest: &Manifest| {
        has_receipt(manifest, replica) && (reported.is_some() || is_recent(manifest))
    };

    let mut rest = snapshots.take_while(|(name, _)| Some(name) != reported);
    rest.all(|(_, manifest)| !manifest.is_kept() || is_confirmed(&manifest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::manifest::{State, timestamp};

    const STORED: &str = include_str!("../../../../tests/releases/backup-state/manifest.json");

    /// Makes the snapshots `0`, `1` and so on from words: `r` has a receipt of the replica `r`,
    /// `old` is an hour old, and `bad` is not kept.
    fn snapshots(words: &str) -> Vec<(String, Manifest)> {
        let snapshot = |(number, word): (usize, &str)| {
            let mut manifest: Manifest = serde_json::from_str(STORED).unwrap();
            let age = SignedDuration::from_hours(word.contains("old").into());
            manifest.finished = timestamp(Timestamp::now() - age);
            manifest.holders.truncate(1);
            manifest.holders[0].replica = word[..1].into();
            manifest.state = if word == "bad" { State::Bad } else { State::Complete };
            manifest.going = None;
            (number.to_string(), manifest)
        };
        words.split(' ').enumerate().map(snapshot).collect()
    }

    /// B23
    #[test]
    fn receipts_count_only_if_they_cover_all_that_the_report_does_not() {
        let whole = |name: &str| Some(CopyStatus { snapshot: Some(name.into()), ..<_>::default() });
        let cases = [
            (None, "r", true),
            (None, "r r", true),
            (None, "other r", false),
            (None, "r-old r", false),
            (Some(CopyStatus::default()), "r", true),
            (Some(CopyStatus::default()), "r-old r", false),
            (Some(CopyStatus { behind: true, ..CopyStatus::default() }), "r r", false),
            (whole("1"), "other other r", true),
            (whole("0"), "other other r", false),
            (whole("0"), "other r-old r", true),
            (whole("0"), "other bad r", true),
        ];

        for (report, words, counts) in cases {
            let snapshots = snapshots(words).into_iter().rev();
            let judged = has_confirmed_the_rest("r", report.as_ref(), snapshots);
            assert_eq!(judged, counts, "{words} after {report:?}");
        }
    }
}
