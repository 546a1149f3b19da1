//! The copy matrix for the snapshots that are the newest at this moment.
//!
//! Replicas publish the state of their copies some seconds after a backup. Until then, the receipts
//! in its manifest stand in, so that a good backup does not show as too few copies.

use super::snapshots::Reporter;
use crate::backup::model::manifest::Manifest;
use crate::backup::repair::overview::{NodeOverview, Overview, last_good};
use crate::backup::run::status::files::Node;
use crate::backup::run::status::matrix::{self, Copy, Row};
use crate::cluster::backups::CopyReport;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// How long a receipt counts in place of its replica's report.
const RECEIPT_AGE_MAX: SignedDuration = SignedDuration::from_mins(1);

/// One node's row of the matrix, and the snapshot to which it refers.
pub struct Copies {
    pub row: Row,
    pub newest: Option<Manifest>,
}

/// Returns the copies of each node that has a repository.
pub fn of(reporter: &Reporter, overview: &Overview, nodes: &[Node]) -> BTreeMap<String, Copies> {
    let mut all = overview.all();
    for Node { name, .. } in nodes {
        let newest = last_good(&*reporter.catalog, name).unwrap_or_default().0;
        if let Some(known) = all.get_mut(name) {
            known.last_good = newest;
        } else if let Some(newest) = newest {
            let new: &mut NodeOverview = all.entry(name.clone()).or_default();
            new.copies = newest.manifest.wanted.unwrap_or(newest.manifest.holders.len());
            new.last_good = Some(newest);
        }
    }
    let rows = matrix::rows(&reporter.backup_dir, &all);
    let copies = |(row, (name, node)): (Row, (String, NodeOverview))| {
        let mut copies = Copies { row, newest: node.last_good.map(|good| good.manifest) };
        copies.count_receipts(reporter);
        (name, copies)
    };
    rows.into_iter().zip(all).map(copies).collect()
}

impl Copies {
    fn count_receipts(&mut self, reporter: &Reporter) {
        let is_recent = |at| Timestamp::now().duration_since(at).abs() < RECEIPT_AGE_MAX;
        let recent = self.newest.iter().filter(|it| it.finished_at().is_some_and(is_recent));
        for holder in recent.flat_map(|manifest| &manifest.holders) {
            if let Some(copy) = self.row.copies.get_mut(&holder.replica)
                && matches!(&*copy.state, "behind" | "unknown")
            {
                let is_active = reporter.backup_dir.is_active(&holder.replica);
                copy.state = if is_active { "ok" } else { "away" }.into();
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
