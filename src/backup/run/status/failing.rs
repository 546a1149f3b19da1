//! The gauge `keepfs_backup_failing`. It comes from the tree, so every replica reports every node.

use super::files::{BackupDir, Node};
use super::history::History;
use super::summary::read_text;
use super::task_status::TaskStatuses;
use crate::backup::catalog::Catalog;
use crate::util::prometheus::Page;

/// The starts of the lines of `status` that report a failure.
const FAILURE_LINES: [&str; 4] = ["state = failed", "failed = ", "drill failed = ", "problem = "];

/// Renders the gauge in the Prometheus text format.
pub fn render(backup_dir: &BackupDir, catalog: &dyn Catalog) -> String {
    let (mut page, nodes) = (Page::new("keepfs_backup"), backup_dir.nodes());
    let help = "1 if the state in `keepfs backup status` is failed, and during a retry.";
    let value = |node| u8::from(is_failing(backup_dir, catalog, node));
    page.gauges("failing", help, "node", nodes.iter().map(|node| (&*node.name, value(node))));
    page.finish()
}

/// Returns whether `status` reports a failure, or omits one during a retry.
pub fn is_failing(backup_dir: &BackupDir, catalog: &dyn Catalog, node: &Node) -> bool {
    let status = read_text(backup_dir, node, "status");
    if status.lines().any(|line| FAILURE_LINES.iter().any(|start| line.starts_with(start))) {
        return true;
    }
    if !status.starts_with("state = running") {
        return false;
    }
    // `status` omits a task's failure during its retry, which must not reset an alert.
    let history = History::load(backup_dir, node);
    let statuses = TaskStatuses { backup_dir, catalog, node, history: &history };
    backup_dir.tasks(node).0.iter().any(|task| statuses.finished(task).failed.is_some())
}
