//! Makes it a failure of the tree's backup node when the tree is no longer saved.
//!
//! The replica that saves the tree records its own errors. But it may hang, or not know of its
//! duty, so every replica also compares the tree with its last backup.

use super::status::task_status::ABORTED;
use super::tree_backup::{NODE, TreeBackup};
use crate::backup::error::error_text;
use crate::edits::saved_tree::SavedTree;
use crate::error::Error;
use jiff::Timestamp;

/// The number of checks in a row, one period apart, that may find the tree unsaved.
const UNSAVED_CHECKS_MAX: u32 = 2;

impl TreeBackup {
    /// Checks once per period that the tree is being saved, until the service stops.
    pub(in crate::backup) fn watch(self) {
        let mut last_seen = self.newest_whole_name();
        let mut unsaved_checks = 0;
        while self.shutdown.sleep(self.period) {
            if self.backup_dir.0.tree().is_rehearsal() {
                continue;
            }

            // A new snapshot spares the walk through the tree.
            let newest = self.newest_whole_name();
            match if newest == last_seen { self.is_saved() } else { Ok(true) } {
                Ok(true) => unsaved_checks = 0,
                Ok(false) => unsaved_checks += 1,
                // Without a quorum, nothing can be saved or recorded.
                Err(error) => log::debug!("cannot check the tree's backup: {error}"),
            }
            last_seen = newest;

            if unsaved_checks > UNSAVED_CHECKS_MAX && !self.has_failure() {
                let why = "the tree has changed, and has not been saved for several periods: \
                           resume the node if it is paused, or see the log and `tree_backup` of \
                           the first replica by name that is up";
                log::error!("{why}");
                self.record_failure(why);
            }
        }
    }

    /// Records how an attempt to save the tree has ended. Success includes an unchanged tree.
    pub(super) fn record_attempt(&self, result: &Result<(), Error>) {
        match result {
            Err(_) if self.shutdown.is_stopping() => {}
            Err(error) => self.record_failure(&error_text(error)),
            Ok(()) if self.has_failure() => self.write_record(""),
            Ok(()) => {}
        }
    }

    fn newest_whole_name(&self) -> Option<String> {
        self.newest().filter(|newest| newest.is_whole()).map(|newest| newest.name())
    }

    fn is_saved(&self) -> Result<bool, Error> {
        let mark = SavedTree::take(&*self.backup_dir.0, b"/")?.tree.change_mark();
        Ok(self.backup_dir.node(NODE).is_some_and(|node| self.has_saved(&node, mark)))
    }

    /// Returns whether a failure is on record that no snapshot has followed.
    fn has_failure(&self) -> bool {
        let Some(node) = self.backup_dir.node(NODE) else { return false };
        let failed = self.backup_dir.aborted_stream(&node).map(|(at, _)| at);
        failed > self.newest().and_then(|newest| newest.finished_at())
    }

    /// Records a failure as an aborted stream.
    fn record_failure(&self, why: &str) {
        self.write_record(&format!("{} {why}\n", Timestamp::now()));
    }

    fn write_record(&self, text: &str) {
        let node = self.backup_dir.node(NODE).map_or_else(|| self.node(), Ok);
        let written =
            node.and_then(|it| self.backup_dir.put(it.directory, ABORTED, text.as_bytes()));
        if let Err(error) = written {
            log::warn!("cannot record the state of the tree's backup: {error}");
        }
    }
}
