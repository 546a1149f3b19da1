//! Derives events from the difference between two trees, after a Raft snapshot is installed or
//! a mount is taken over.
//!
//! The events lead from the old tree to the new one, but may differ from the operations that
//! actually ran.

use super::event::{EntryKey, Event};
use crate::mount::view::View;
use crate::tree::{Attributes, Ino, Kind, Tree};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

/// The tree before and after a Raft snapshot was installed.
pub struct SnapshotDiff {
    pub before: Tree,
    pub after: Tree,
}

/// A directory entry that only one of the trees binds to this inode.
type ChangedEntry = (EntryKey, Target);

/// What a directory entry refers to.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct Target {
    pub ino: Ino,
    pub kind: Kind,
}

/// The names of a tree.
pub(super) trait Namespace {
    fn resolve(&self, directory: Ino, name: &[u8]) -> Option<Ino>;
    /// Visits nothing if the inode is not a directory.
    fn for_each_entry(&self, directory: Ino, visit: &mut dyn FnMut(&[u8], Target));
    fn ancestors(&self, directory: Ino) -> Vec<Ino>;
}

impl Namespace for Tree {
    fn resolve(&self, directory: Ino, name: &[u8]) -> Option<Ino> {
        self.lookup(directory, name).ok()
    }

    fn for_each_entry(&self, directory: Ino, visit: &mut dyn FnMut(&[u8], Target)) {
        let _ = self.list(directory, 0, &mut |entry| {
            visit(entry.name, Target { ino: entry.ino, kind: entry.kind });
            true
        });
    }

    fn ancestors(&self, directory: Ino) -> Vec<Ino> {
        self.above(directory).collect()
    }
}

/// Earlier and current names, as one mount shows them.
pub(super) struct NameDiff<'a> {
    pub before: &'a dyn Namespace,
    pub after: &'a Tree,
    pub view: &'a View,
}

struct Move {
    from: EntryKey,
    to: EntryKey,
    attributes: Attributes,
}

impl SnapshotDiff {
    /// Returns whether the mode, owner or xattrs changed, or the timestamps changed without a
    /// write.
    pub(super) fn has_attribute_change(&self, new: &Attributes) -> bool {
        self.before.attributes(new.ino).is_some_and(|old| {
            let is_written = (old.mzxid, old.pzxid) != (new.mzxid, new.pzxid);
            old.aversion != new.aversion
                || !is_written && (old.atime, old.mtime) != (new.atime, new.mtime)
        })
    }

    /// Returns the events that turn the old entries of the `cached` directories into the new ones.
    pub(super) fn namespace_events(&self, cached: &[Ino], view: &View) -> Vec<Event> {
        let version = |tree: &Tree, ino| tree.attributes(ino).map(|it| it.pzxid);
        // In a projection, the directories above the subtrees have no version.
        let has_no_version =
            |ino| self.after.is_projection() && version(&self.after, ino) == Some(0);
        let differs = |ino: &Ino| {
            has_no_version(*ino) || version(&self.before, *ino) != version(&self.after, *ino)
        };
        let changed = cached.iter().copied().filter(differs).collect();

        NameDiff { before: &self.before, after: &self.after, view }.events(&changed)
    }
}

impl NameDiff<'_> {
    /// Returns the events that turn the old entries of `directories` into the new ones.
    pub fn events(&self, directories: &BTreeSet<Ino>) -> Vec<Event> {
        let mut deleted = only_in(self.before, self.after, directories, self.view);
        let mut added = only_in(self.after, self.before, directories, self.view);
        let moves = self.take_moves(&mut deleted, &mut added);

        // Remove a directory after its contents.
        deleted.sort_by_cached_key(|(at, _)| std::cmp::Reverse(self.before.ancestors(at.0).len()));
        let sources = moves.iter().map(|it| it.from.0);
        let source_ancestors: BTreeSet<Ino> =
            sources.flat_map(|at| self.before.ancestors(at).into_iter().chain([at])).collect();
        let (last, first): (Vec<_>, _) =
            deleted.into_iter().partition(|it| source_ancestors.contains(&it.1.ino));
        added.sort_by_cached_key(|(_, new)| self.after.attributes(new.ino).map(|it| it.czxid));

        let removed = |(at, it): ChangedEntry| Event::Removed { at, ino: it.ino, kind: it.kind };
        let made = |(at, it): ChangedEntry| Event::Made { at, ino: it.ino, kind: it.kind };
        let mut events: Vec<Event> = first.into_iter().map(removed).collect();
        events.extend(order_moves(moves));
        events.extend(last.into_iter().map(removed).chain(added.into_iter().map(made)));
        events
    }

    /// Extracts the renames from `deleted` and `added`. An inode that lost one name and gained
    /// another counts as renamed, even into a directory that is not cached.
    fn take_moves(
        &self,
        deleted: &mut Vec<ChangedEntry>,
        added: &mut Vec<ChangedEntry>,
    ) -> Vec<Move> {
        let (mut moves, mut taken) = (Vec::new(), BTreeSet::new());
        deleted.retain(|(from, old)| {
            let is_new = |(directory, name): &EntryKey| {
                self.before.resolve(*directory, name) != Some(old.ino)
                    && self.view.contains(*directory, self.after)
            };
            let places = self.after.places(old.ino).map(|(at, name)| (at, name.into()));
            let to = places.filter(is_new).find(|to| taken.insert(to.clone()));
            let found = to.zip(self.after.attributes(old.ino));
            found
                .map(|(to, attributes)| moves.push(Move { from: from.clone(), to, attributes }))
                .is_none()
        });
        added.retain(|(at, _)| !taken.contains(at));
        moves
    }
}

/// Returns the entries of `directories` that exist in `one` but not in `other`.
fn only_in(
    one: &dyn Namespace,
    other: &dyn Namespace,
    directories: &BTreeSet<Ino>,
    view: &View,
) -> Vec<ChangedEntry> {
    let is_shown = |ino: &Ino| {
        [Ino::ROOT, *ino].contains(&view.root) || one.ancestors(*ino).contains(&view.root)
    };

    let mut unique = Vec::new();
    for directory in directories.iter().copied().filter(is_shown) {
        one.for_each_entry(directory, &mut |name, target| {
            if other.resolve(directory, name) != Some(target.ino) {
                unique.push(((directory, name.into()), target));
            }
        });
    }
    unique
}

/// Orders renames by ctime. A rename whose target is the source of a later one becomes an exchange.
fn order_moves(mut moves: Vec<Move>) -> Vec<Event> {
    moves.sort_by_key(|it| it.attributes.ctime);
    let mut waiting: BTreeMap<EntryKey, usize> =
        moves.iter().enumerate().map(|(number, it)| (it.from.clone(), number)).collect();
    let mut events = Vec::new();
    for number in 0..moves.len() {
        let Move { from, to, attributes } = &moves[number];
        let (from, to, ino, kind) = (from.clone(), to.clone(), attributes.ino, attributes.kind);
        waiting.remove(&from);
        if from == to {
            continue;
        }
        let other = waiting.remove(&to).map(|other| {
            waiting.insert(from.clone(), other);
            moves[other].from = from.clone();
            (moves[other].attributes.ino, moves[other].attributes.kind)
        });
        // Exchanging two hard links of one file is a no-op.
        if other != Some((ino, kind)) {
            events.push(Event::Moved { from, to, ino, kind, other, exchanged: other.is_some() });
        }
    }
    events
}
