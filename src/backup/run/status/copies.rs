//! The copy matrix for the snapshots that are the newest at this moment.
//!
//! Replicas publish the state of their copies some seconds after a backup. Until then, the receipts
//! in its manifest stand in, so that a good backup does not show as too few copies.

use super::matrix::{Copy, CopyReports, Row};
use crate::backup::catalog::Catalog;
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::repair::overview::{NodeOverview, last_good};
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
        };
        copies.count_receipts(reports);
        Some(copies)
    }

    fn count_receipts(&mut self, reports: &CopyReports) {
        let is_recent = |at| Timestamp::now().duration_since(at).abs() < RECEIPT_AGE_MAX;
        let recent = self.newest.iter().filter(|it| it.finished_at().is_some_and(is_recent));
        for holder in recent.flat_map(|manifest| &manifest.holders) {
            if let Some(copy) = self.row.copies.get_mut(&holder.replica)
                && matches!(&*copy.state, "behind" | "unknown")
            {
                copy.state = if reports.is_away(&holder.replica) { "away" } else { "ok" }.into();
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
