//! Counts the backup nodes by health. The counts name no node, so viewers may see them.

use crate::backup_api::backups::{Backups, Health};
use serde::Serialize;

#[derive(Clone, Copy, Serialize)]
pub(super) struct BackupCounts {
    nodes: usize,
    ok: usize,
    failed: usize,
    /// The nodes that lack a first backup.
    waiting: usize,
    /// The nodes that would be ok if all their copies were there.
    lacking_copy: usize,
}

impl BackupCounts {
    /// Returns `None` without a current report.
    pub fn of(backups: &dyn Backups) -> Option<BackupCounts> {
        let nodes = backups.nodes().ok().filter(|report| report.stale.is_none())?.state.nodes;
        let count = |health| nodes.iter().filter(|node| node.health == health).count();

        Some(BackupCounts {
            nodes: nodes.len(),
            ok: count(Health::Ok),
            failed: count(Health::Failed),
            waiting: nodes.iter().filter(|node| node.health.is_waiting()).count(),
            lacking_copy: nodes.iter().filter(|node| node.lacks_only_copies()).count(),
        })
    }
}
