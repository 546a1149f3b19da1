//! Takes the paths that an undo must leave alone out of its plan.

use super::report::Reason;
use crate::cluster::job_runs::latest_runs;
use crate::edits::graft::ancestors;
use crate::tree::Tree;
use crate::tree::graft::{Action, PlannedEdit};
use bincode::{Decode, Encode};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The paths to leave alone, from the root of the tree.
#[derive(Default, Encode, Decode)]
pub(super) struct Sparing {
    /// The new path of each file that the command has moved, by its old one.
    pub moves: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The paths for which that has made a difference, or which a move needed.
    pub left: BTreeMap<Vec<u8>, Reason>,
    wanted: BTreeMap<Vec<u8>, Spared>,
}

#[derive(Clone, Copy, Encode, Decode)]
struct Spared {
    reason: Reason,
    includes_subtree: bool,
}

/// Returns the start of the last run, if the path has the records of a job of `keepfs once`.
pub(super) fn last_run(tree: &Tree, path: &[u8]) -> Option<Timestamp> {
    Some(latest_runs(tree, tree.at_path(path)?, 1).first()?.run.started)
}

impl Sparing {
    /// Spares a path. A file that was moved away from it stays too, or its content would be lost.
    pub fn spare(&mut self, path: &[u8], reason: Reason, includes_subtree: bool) {
        let spared = Spared { reason, includes_subtree };
        let spared = self.wanted.entry(path.to_vec()).or_insert(spared);
        spared.includes_subtree |= includes_subtree;

        if let Some(destination) = self.moves.remove(path) {
            self.spare(&destination, Reason::Moved, true);
        }
    }

    /// Spares the path of an edit if it is locked, or if `source` lacks its job's last run. A
    /// locked file that has moved gets no unlocked copy at its old path.
    pub fn protect(&mut self, path: &[u8], source: &Tree, now: &Tree) {
        let is_named = |ino: &_| now.attributes(*ino).is_some_and(|it| it.links > 0);
        if source.at_path(path).filter(is_named).is_some_and(|it| now.lock_holder(it).is_some()) {
            return self.spare(path, Reason::Locked, false);
        }

        let Some(ino) = now.at_path(path) else { return };
        if now.lock_holder(ino).is_some() {
            self.spare(path, Reason::Locked, false);
        } else if last_run(now, path).is_some_and(|run| Some(run) > last_run(source, path)) {
            self.spare(path, Reason::JobRecord, false);
        }
    }

    /// Removes the edits of the spared paths, and those that depend on them.
    pub fn apply(&mut self, plan: &mut VecDeque<PlannedEdit>) {
        loop {
            let length = plan.len();
            self.drop_edits(plan);
            if plan.len() == length {
                return;
            }
        }
    }

    fn drop_edits(&mut self, plan: &mut VecDeque<PlannedEdit>) {
        let above = self.left.keys().flat_map(|path| ancestors(path));
        let above = BTreeSet::from_iter(above.map(<[u8]>::to_vec));
        // A directory that cannot be removed cannot be replaced either.
        let mut occupied = BTreeSet::new();

        plan.retain(|PlannedEdit { edit, action, .. }| {
            let path = &edit.path;
            if *action == Some(Action::Remove) && above.contains(path) {
                occupied.insert(path.clone());
            }
            if edit.linked_path().is_some_and(|file| self.left.contains_key(file)) {
                self.spare(path, Reason::Linked, false);
            }

            let Some((top, reason)) = self.spared_top(path) else {
                return !occupied.contains(path);
            };
            self.left.entry(top.to_vec()).or_insert(reason);
            if *action == Some(Action::Create) {
                self.spare(path, reason, true);
            }
            false
        });
    }

    /// Returns the spared path that covers `path`.
    fn spared_top<'p>(&self, path: &'p [u8]) -> Option<(&'p [u8], Reason)> {
        let with_subtree = |above: &'p [u8]| {
            Some((above, self.wanted.get(above).filter(|it| it.includes_subtree)?.reason))
        };
        ancestors(path)
            .filter_map(with_subtree)
            .last()
            .or_else(|| Some((path, self.wanted.get(path)?.reason)))
    }
}
