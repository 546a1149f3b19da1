//! Reconstructs events for log entries that this mount skipped.
//!
//! The tree records when each inode was created and last written. Other changes can be derived only
//! if the earlier tree is available: see [`SnapshotDiff`].

use super::event::{Event, entries_of};
use super::queue::ReplayInput;
use super::snapshot_diff::{Namespace, SnapshotDiff};
use crate::mount::inotify::Inotify;
use crate::tree::{Attributes, Ino, Kind, Tree, Zxid};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

impl Inotify {
    /// Returns the events of the skipped log `entries` for all inodes that the kernel caches, and
    /// for their children.
    pub(crate) fn missed_events(
        &self,
        entries: RangeInclusive<Zxid>,
        diff: Option<&SnapshotDiff>,
    ) -> Vec<ReplayInput> {
        if !self.replay.is_open() {
            return Vec::new();
        }

        let Some(diff) = diff else {
            return self.events_of(entries, &self.core.cluster.frozen(), None, |_| false);
        };
        let name_events = diff.namespace_events(&self.cached(), &self.core.view);
        self.events_of(entries, &diff.after, Some(name_events), |it| diff.has_attribute_change(it))
    }

    fn cached(&self) -> Vec<Ino> {
        let mut cached = self.core.cache.inodes.all();
        cached.push(self.core.view.root);
        cached
    }

    /// Returns the events of the log `entries` that lead to `tree`. Without `name_events`, new
    /// inodes are reported as created, and changed directories as touched.
    pub(crate) fn events_of(
        &self,
        entries: RangeInclusive<Zxid>,
        tree: &Tree,
        name_events: Option<Vec<Event>>,
        has_new_attributes: impl Fn(&Attributes) -> bool,
    ) -> Vec<ReplayInput> {
        let mut changed = BTreeSet::new();
        let mut examine = |ino| {
            let is_changed = |it: Attributes| {
                it.czxid.max(it.mzxid).max(it.pzxid) >= *entries.start() || has_new_attributes(&it)
            };
            changed.extend(tree.attributes(ino).is_some_and(is_changed).then_some(ino));
        };
        for ino in self.cached() {
            examine(ino);
            tree.for_each_entry(ino, &mut |_, child| examine(child.ino));
        }
        changed.retain(|ino| self.core.view.contains(*ino, tree));

        let mut later = Vec::new();
        for attributes in changed.into_iter().filter_map(|ino| tree.attributes(ino)) {
            let Attributes { ino, kind, czxid, mzxid, pzxid, .. } = attributes;
            let is_new = entries.contains(&czxid);
            let is_written = kind == Kind::File && entries.contains(&mzxid);
            let is_touched = has_new_attributes(&attributes)
                || name_events.is_none() && kind == Kind::Directory && entries.contains(&pzxid);
            for at in entries_of(ino, tree) {
                if is_new && name_events.is_none() {
                    later.push((czxid, Event::Made { at: at.clone(), ino, kind }));
                }
                if is_written && (!is_new || attributes.size > 0) {
                    later.push((mzxid, Event::Written { at: at.clone(), ino, kind }));
                    if !tree.is_being_written(ino) {
                        later.push((mzxid, Event::Closed { at: at.clone(), ino }));
                    }
                }
                if is_touched {
                    later.push((Zxid::MAX, Event::Touched { at, ino, kind }));
                }
            }
        }
        later.sort_by_key(|(zxid, _)| *zxid);

        let later = later.into_iter().map(|(_, event)| event);
        name_events.into_iter().flatten().chain(later).map(ReplayInput::Foreign).collect()
    }
}
