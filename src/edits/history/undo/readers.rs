//! Finds the paths to which an undo would give new readers.

use super::Search;
use super::search::LastCommand;
use crate::edits::graft::widening::Widening;
use crate::tree::Ino;
use crate::tree::graft::{PlannedEdit, Readers};
use crate::tree::history::{Operation, Past};
use std::collections::{BTreeMap, BTreeSet};

/// The widenings of a plan, by their paths from the root of the tree.
pub(super) type Widenings = BTreeMap<Vec<u8>, Widening>;

/// What a reverted command has made private. To take that back is what the user asks for.
pub(super) struct OwnChanges {
    /// The inodes whose mode, owner or ACL the command has set.
    restricted: BTreeSet<Ino>,
    /// The inodes that other commands have changed meanwhile.
    shared: BTreeSet<Ino>,
}

impl OwnChanges {
    pub fn of(last: &LastCommand) -> OwnChanges {
        use Operation::{Acl, Chmod, Chown};

        let own = last.group.entries.iter().flat_map(|entry| &entry.changes);
        let restricted = own.filter(|change| matches!(change.operation, Chmod | Chown | Acl));
        let others = last.interleaved.iter().flat_map(|entry| &entry.changes);

        OwnChanges {
            restricted: restricted.map(|change| change.ino).collect(),
            shared: others.map(|change| change.ino).collect(),
        }
    }

    /// The last command of a path has made all that differs there, but not what has happened to a
    /// file under another name.
    fn explain(&self, ino: Ino, is_at_path: bool) -> bool {
        !self.shared.contains(&ino) && (is_at_path || self.restricted.contains(&ino))
    }
}

impl Search<'_> {
    /// Compares what `edits` bring back from `past` with what has their paths now, and with the
    /// same files wherever they are now, or as they were last.
    pub fn widenings(
        &self,
        edits: &[PlannedEdit],
        past: &Past,
        own: Option<&OwnChanges>,
    ) -> Widenings {
        let author = self.undo.viewer.caller.uid;
        let latest = |ino: Ino| {
            let removed = || past.later_attributes.get(&ino).copied().map(Readers::from);
            Readers::of(self.now, ino).or_else(removed)
        };

        let widening = |planned: &PlannedEdit| {
            let path = &planned.edit.path;
            let restored = planned.readers.as_ref()?;
            let present = self.now.at_path(path);
            let is_asked_for = |ino| own.is_some_and(|it| it.explain(ino, Some(ino) == present));

            let files = present.into_iter().chain(past.tree.at_path(path));
            let mut compared = files.filter(|ino| !is_asked_for(*ino)).filter_map(&latest);
            let found = compared.find_map(|old| Widening::of(path, &old, restored, author))?;
            Some((path.clone(), found))
        };
        edits.iter().filter_map(widening).collect()
    }
}
