//! Restricts viewers to what every user can read through a mount.
//!
//! Viewers also get no commands, and none of the messages that may quote one or its output.

use crate::backup_api::backups::{NodeReport, SnapshotReport};
use crate::backup_api::readers::{Reader, named_readers};
use crate::console::access::is_public;
use crate::tree::{Ino, Kind, Tree};

/// The entries of a node's directory that hold the facts in its reports.
const REPORTED: [&str; 6] = ["host", "status", ".history", "snapshots", "prune", "paused"];

/// A node whose reports every user may read.
pub struct PublicNode<'a> {
    tree: &'a Tree,
    directory: Ino,
}

impl<'a> PublicNode<'a> {
    /// Returns `None` if the node is private or does not exist.
    pub fn find(tree: &'a Tree, name: &str) -> Option<PublicNode<'a>> {
        let directory = tree.lookup(Ino::BACKUP_NODE, name.as_bytes()).ok()?;
        let node = PublicNode { tree, directory };
        let entries = REPORTED.iter().filter_map(|name| node.entry(name));
        let is_open = entries.chain([Ino::BACKUP_NODE, directory]).all(|ino| is_public(tree, ino));
        is_open.then_some(node)
    }

    fn entry(&self, name: &str) -> Option<Ino> {
        self.tree.lookup(self.directory, name.as_bytes()).ok()
    }

    /// Returns whether every user may read the node's streams.
    pub fn has_public_streams(&self) -> bool {
        let backup = self.entry("backup").and_then(|ino| self.tree.attributes(ino));
        backup.is_some_and(|it| it.kind == Kind::Stream && is_public(self.tree, it.ino))
            && named_readers(self.tree, self.directory).contains(&Reader::Everyone)
    }

    pub fn redact(&self, report: &mut NodeReport, are_shared_public: bool) {
        let is_own_public = self.entry("strategy").is_none_or(|ino| is_public(self.tree, ino));
        report.problems.iter_mut().for_each(|problem| problem.detail = None);
        if let Some(progress) = report.running.as_mut().filter(|it| it.activity.contains('`')) {
            progress.activity = "running a command".into();
        }
        for task in &mut report.tasks {
            task.source.command = None;
            if !(is_own_public && are_shared_public) {
                (task.period, task.keep) = (None, None);
                // `status` has the first.
                task.next_runs.truncate(1);
            }
        }
    }
}

/// Returns whether every user may read all shared strategies. A task can have a name of its own,
/// so a report does not tell from which of them its settings come.
pub fn are_shared_strategies_public(tree: &Tree) -> bool {
    let mut are_public = true;
    let listed = tree.list(Ino::BACKUP_STRATEGY, 0, &mut |entry| {
        are_public &= entry.name.starts_with(b".") || is_public(tree, entry.ino);
        are_public
    });
    listed.is_ok() && are_public
}

pub fn redact_snapshot(snapshot: &mut SnapshotReport) {
    (snapshot.problem, snapshot.source.command) = (None, None);
}
