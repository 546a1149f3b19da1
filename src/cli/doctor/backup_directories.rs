//! Recommends `keepfs backup store` for the `backup` directories whose scripts keepfs has split.

use super::{Finding, Severity};
use crate::backup::model::delivery::Delivery;
use crate::limits::DELIVERIES_COMPARED_MAX;
use crate::util::escape;
use jiff::SignedDuration;
use std::fs;
use std::path::{Path, PathBuf};

/// A node's last day, up to its newest snapshot. It is short enough to leave out the previous run
/// of a daily job whose time varies.
const LAST_DAY: SignedDuration = SignedDuration::from_hours(20);

pub fn examine(mount: &Path) -> Vec<Finding> {
    let check = |node: PathBuf| {
        if !node.join("backup").is_dir() || !has_several_unmarked(&node) {
            return None;
        }

        let name = node.file_name()?;
        let message = format!(
            "the last day of node {} has several snapshots, and keepfs can only guess where its \
             scripts end",
            name.display()
        );
        let remedy =
            format!("run each as `keepfs backup store {} -- SCRIPT`", escape::argument(name));
        Some(Finding::new("backup script", mount, Severity::Warning, message).with_remedy(remedy))
    };

    sorted_entries(&mount.join("backup/node")).into_iter().filter_map(check).collect()
}

/// Returns whether the node's last day has two deliveries that `store` has not made.
fn has_several_unmarked(node: &Path) -> bool {
    let snapshots = sorted_entries(&node.join("snapshots"));
    let newest_first = snapshots.iter().rev().filter(|it| !it.ends_with("latest"));
    let read = |it: &PathBuf| Delivery::from_json(&fs::read(it.join("manifest")).ok()?);

    let mut all = newest_first.take(DELIVERIES_COMPARED_MAX).filter_map(read).peekable();
    let Some(end) = all.peek().map(|it| it.finished) else { return false };
    let last_day = all.take_while(|it| end.duration_since(it.finished) <= LAST_DAY);

    last_day.filter(|it| it.command().is_none()).nth(1).is_some()
}

fn sorted_entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|it| it.path()));
    paths.sort();
    paths
}
