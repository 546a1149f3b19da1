//! Computation of the invalidations that a batch of changes requires.

use super::entries::EntrySet;
use crate::backup_api::snapshots::directory_names;
use crate::mount::backup::snapshots::LATEST;
use crate::mount::kernel::attr::may_cache_entries;
use crate::mount::kernel::lookup_counts::LookupCounts;
use crate::mount::kernel::{Dentry, Pages};
use crate::tree::{Change, Ino, Kind, Name, Role, SNAPSHOTS_NAME, Tree};
use std::collections::{BTreeMap, BTreeSet};

/// The inodes and entries to invalidate for one batch, without duplicates.
#[derive(Debug, Default, PartialEq)]
pub struct InvalidationPlan {
    /// The inodes whose attributes are invalidated, and whether their pages are too.
    pub inodes: BTreeMap<Ino, Pages>,
    pub(super) names: EntrySet,
    /// The entries of directories whose role no longer allows their contents to be cached.
    pub uncacheable_dirs: BTreeSet<(Ino, Name)>,
}

/// The state against which a batch is evaluated.
pub struct PlanContext<'a> {
    pub tree: &'a Tree,
    pub inodes: &'a LookupCounts,
}

impl PlanContext<'_> {
    fn is_snapshots(&self, directory: Ino) -> bool {
        self.tree.attributes(directory).is_some_and(|it| it.role == Role::Snapshots)
    }
}

impl InvalidationPlan {
    /// Adds a change that the kernel knows nothing about, such as one made by another session.
    pub fn add_remote(&mut self, change: &Change, context: &PlanContext<'_>) {
        match change {
            Change::Attributes { ino } => {
                self.add_attributes(*ino, context);
                self.add_role_change(*ino, context);
                self.add_znode_listing(*ino, context);
            }
            Change::Data { ino, .. } | Change::Stored { ino, .. } => {
                self.add_data(*ino, context);
                self.add_amended_manifest(*ino, context);
            }
            // The invalidation can come late, when something is mounted on the new name.
            Change::Added { parent, name, ino } => {
                self.add_entry(*parent, name, Dentry::Expire, context);
                self.add_attributes(*ino, context);
            }
            Change::Removed { parent, name, ino } => {
                self.add_entry(*parent, name, Dentry::Drop, context);
                self.add_attributes(*ino, context);
            }
            Change::Replaced { parent, name, old, new } => {
                self.add_entry(*parent, name, Dentry::Drop, context);
                self.add_attributes(*old, context);
                self.add_attributes(*new, context);
            }
            Change::Freed { ino } => self.add_attributes(*ino, context),
            Change::Moved { .. }
            | Change::Orphaned { .. }
            | Change::Granted { .. }
            | Change::Broken { .. }
            | Change::SessionOpened { .. }
            | Change::SessionMoved { .. }
            | Change::SessionEnded { .. }
            | Change::Members
            | Change::Programs
            | Change::Level { .. } => {}
        }
    }

    /// Adds a change that this kernel requested, and has therefore applied to its own cache.
    ///
    /// Only the daemon's side effects need invalidation: tickets, queue entries, sequential names,
    /// snapshots, and pages that a reader loaded while a write was in flight.
    pub fn add_local(&mut self, change: &Change, context: &PlanContext<'_>) {
        match change {
            Change::Attributes { ino } => {
                self.add_role_change(*ino, context);
                self.add_znode_listing(*ino, context);
                let Some(attributes) = context.tree.attributes(*ino) else { return };
                let by_daemon = match attributes.kind {
                    Kind::Stream => true,
                    Kind::Directory => !may_cache_entries(context.tree, *ino),
                    _ => false,
                };
                if by_daemon {
                    self.add_attributes(*ino, context);
                }
            }
            Change::Data { ino, .. } => {
                let attributes = context.tree.attributes(*ino);
                let is_stream = attributes.is_some_and(|current| current.kind == Kind::Stream);
                if is_stream || context.inodes.may_hold_pages(*ino) {
                    self.add_data(*ino, context);
                }
                self.add_amended_manifest(*ino, context);
            }
            Change::Added { parent, .. }
            | Change::Removed { parent, .. }
            | Change::Replaced { parent, .. }
                if !may_cache_entries(context.tree, *parent)
                    || context.tree.claims_of(*parent).is_some() =>
            {
                self.add_remote(change, context);
            }
            _ => {}
        }
    }

    /// Adds a change by which this mount has published a draft. The kernel has cached no entry for
    /// it, because a name is not cached while it has an unnamed file.
    pub fn add_published(&mut self, change: &Change, context: &PlanContext<'_>) {
        match change {
            Change::Added { parent, .. } | Change::Replaced { parent, .. } => {
                self.add_data(*parent, context);
                change.touched().for_each(|ino| self.add_attributes(ino, context));
            }
            _ => self.add_remote(change, context),
        }
    }

    fn add_attributes(&mut self, ino: Ino, context: &PlanContext<'_>) {
        if context.inodes.may_be_cached(ino) {
            self.inodes.entry(ino).or_insert(Pages::Keep);
        }
    }

    /// Adds the data of a file or the listing of a directory.
    fn add_data(&mut self, ino: Ino, context: &PlanContext<'_>) {
        self.add_attributes(ino, context);
        if context.inodes.may_be_cached(ino) && context.inodes.may_hold_pages(ino) {
            self.inodes.insert(ino, Pages::Invalidate);
        }
    }

    fn add_entry(&mut self, parent: Ino, name: &Name, dentry: Dentry, context: &PlanContext<'_>) {
        if !context.inodes.is_held(parent) {
            return;
        }
        self.add_data(parent, context);
        if may_cache_entries(context.tree, parent) || **name == *SNAPSHOTS_NAME {
            self.add_name(parent, name, dentry);
        } else if context.is_snapshots(parent) {
            for shown in directory_names(&String::from_utf8_lossy(name)) {
                self.add_name(parent, shown.as_bytes(), dentry);
            }
            self.add_latest(parent, context);
        }
    }

    fn add_name(&mut self, parent: Ino, name: &[u8], dentry: Dentry) {
        let planned = self.names.entry((parent, name.into())).or_insert(dentry);
        if dentry == Dentry::Drop {
            *planned = Dentry::Drop;
        }
    }

    /// Adds `latest` if the directory is a node's `snapshots`. An expired entry could be renewed by
    /// a reply that the kernel has not processed yet, so it is dropped.
    pub(super) fn add_latest(&mut self, directory: Ino, context: &PlanContext<'_>) {
        if context.is_snapshots(directory) && context.inodes.is_held(directory) {
            self.add_name(directory, LATEST, Dentry::Drop);
        }
    }

    /// Adds `latest` if the file is a manifest, which says whether its snapshot is complete.
    fn add_amended_manifest(&mut self, file: Ino, context: &PlanContext<'_>) {
        if let Some(directory) = context.tree.directory_of(file) {
            self.add_latest(directory, context);
        }
    }

    /// Adds the listing of a znode directory, which shows `.zk-data` only while that is not empty.
    fn add_znode_listing(&mut self, ino: Ino, context: &PlanContext<'_>) {
        if context.tree.znodes().data_file(ino).is_some() {
            self.add_data(ino, context);
        }
    }

    /// Adds a directory whose role has changed to one that forbids caching its entries.
    fn add_role_change(&mut self, ino: Ino, context: &PlanContext<'_>) {
        let directory = context.tree.attributes(ino).is_some_and(|a| a.kind == Kind::Directory);
        if directory
            && context.inodes.is_held(ino)
            && !may_cache_entries(context.tree, ino)
            && context.inodes.take_entries_flag(ino)
        {
            self.uncacheable_dirs
                .extend(context.tree.place(ino).map(|(at, name)| (at, name.into())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: Ino = Ino::ROOT;
    const FILE: Ino = Ino(20);

    /// Returns a table in which the kernel holds `FILE`, its pages and the root's listing.
    fn inodes() -> LookupCounts {
        let inodes = LookupCounts::new(Ino::ROOT);
        inodes.count_lookup(FILE);
        inodes.mark_pages_cached(FILE);
        inodes.mark_pages_cached(PARENT);
        inodes
    }

    fn plan(inodes: &LookupCounts, own: bool, change: Change) -> InvalidationPlan {
        let tree = Tree::new();
        let context = PlanContext { tree: &tree, inodes };
        let mut plan = InvalidationPlan::default();
        if own {
            plan.add_local(&change, &context);
        } else {
            plan.add_remote(&change, &context);
        }
        plan
    }

    fn added(parent: Ino) -> Change {
        Change::Added { parent, name: b"f"[..].into(), ino: FILE }
    }

    #[test]
    fn uncached_inodes_are_not_invalidated() {
        let nothing = LookupCounts::new(Ino::ROOT);
        let data = Change::Data { ino: FILE, offset: 0, length: 1 };
        assert_eq!(plan(&nothing, false, data), InvalidationPlan::default());
        assert_eq!(
            plan(&nothing, false, Change::Attributes { ino: FILE }),
            InvalidationPlan::default()
        );
        assert_eq!(plan(&nothing, false, added(Ino(30))), InvalidationPlan::default());
    }

    #[test]
    fn a_remote_write_invalidates_pages_if_any_may_be_cached() {
        let data = Change::Data { ino: FILE, offset: 0, length: 1 };
        let read = plan(&inodes(), false, data.clone());
        assert_eq!(read.inodes, BTreeMap::from([(FILE, Pages::Invalidate)]));
        let unread = LookupCounts::new(Ino::ROOT);
        unread.count_lookup(FILE);
        let unread = plan(&unread, false, data);
        assert_eq!(unread.inodes, BTreeMap::from([(FILE, Pages::Keep)]));
    }

    #[test]
    fn a_remote_create_invalidates_the_entry_and_the_listing() {
        let plan = plan(&inodes(), false, added(PARENT));
        assert_eq!(plan.names, EntrySet::from([((PARENT, b"f"[..].into()), Dentry::Expire)]));
        let expected = BTreeMap::from([(PARENT, Pages::Invalidate), (FILE, Pages::Keep)]);
        assert_eq!(plan.inodes, expected);
    }

    #[test]
    fn a_name_that_a_batch_removes_is_dropped_in_any_order() {
        let tree = Tree::new();
        let context = PlanContext { tree: &tree, inodes: &inodes() };
        let removed = Change::Removed { parent: PARENT, name: b"f"[..].into(), ino: FILE };

        for changes in [[&added(PARENT), &removed], [&removed, &added(PARENT)]] {
            let mut plan = InvalidationPlan::default();
            changes.iter().for_each(|change| plan.add_remote(change, &context));
            assert_eq!(Vec::from_iter(plan.names.into_values()), [Dentry::Drop]);
        }
    }

    #[test]
    fn a_local_change_invalidates_only_pages_read_concurrently() {
        assert_eq!(plan(&inodes(), true, added(PARENT)), InvalidationPlan::default());
        assert_eq!(
            plan(&inodes(), true, Change::Attributes { ino: FILE }),
            InvalidationPlan::default()
        );
        let data = Change::Data { ino: FILE, offset: 0, length: 1 };
        let read_meanwhile = plan(&inodes(), true, data.clone());
        assert_eq!(read_meanwhile.inodes, BTreeMap::from([(FILE, Pages::Invalidate)]));
        let unread = LookupCounts::new(Ino::ROOT);
        unread.count_lookup(FILE);
        assert_eq!(plan(&unread, true, data), InvalidationPlan::default());
    }

    #[test]
    fn a_local_ticket_invalidates_its_directory_but_no_entry() {
        let inodes = inodes();
        inodes.count_lookup(Ino::BACKUP_LOCK);
        let plan = plan(&inodes, true, added(Ino::BACKUP_LOCK));
        assert_eq!(plan.names, EntrySet::new());
        assert!(plan.inodes.contains_key(&Ino::BACKUP_LOCK));
    }
}
