//! Brings an inherited kernel cache up to date with the changes that no daemon has processed.
//!
//! The keeper has invalidated all attributes. Names and pages are invalidated here, before the
//! first request is served. Those that wait for a request finish afterward, and only then does the
//! watermark move: no lock is granted over a stale cache.

use super::entries::dropped;
use super::plan::{InvalidationPlan, PlanContext};
use super::{Invalidator, invalidate_once};
use crate::mount::Mount;
use crate::mount::inotify::saved_events::SavedEvent;
use crate::mount::inotify::saved_names::SavedNames;
use crate::mount::inotify::{EntryKey, Event};
use crate::mount::kernel::Pages;
use crate::tree::{Attributes, Change, Ino, SessionId, Time, Tree, Zxid};
use bincode::{Decode, Encode};
use crossbeam_channel::{Receiver, unbounded};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// If no page invalidation finishes for this long, the remaining ones wait for requests.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(100);

/// What the kernel may cache at a handover, and the work on it that is left to the successor.
#[derive(Encode, Decode)]
pub(crate) struct SavedCache {
    names: SavedNames,
    stale_entries: Vec<EntryKey>,
    stale_pages: Vec<Ino>,
    undelivered: Vec<SavedEvent>,
}

impl SavedCache {
    pub fn of(mount: &Mount, tree: &Tree) -> SavedCache {
        let kernel = mount.core.channel.kernel.get().expect("the mount has been served");
        let undelivered = mount.inotify.replay.take_undelivered();

        SavedCache {
            names: SavedNames::of(tree, mount.core.cache.inodes.all().into_iter()),
            stale_entries: kernel.entries.take(),
            stale_pages: kernel.pages.take(),
            undelivered: undelivered.into_iter().map(SavedEvent::of).collect(),
        }
    }

    /// Adds the files that may be mapped. The kernel keeps a page whose write-back has failed.
    pub fn add_mapped_files(&mut self, mount: &Mount) {
        let mappers = mount.core.handles.all().into_iter().filter(|handle| handle.may_map());
        self.stale_pages.extend(mappers.map(|handle| handle.ino));
    }
}

/// The point up to which an earlier daemon has kept the cache coherent.
pub(crate) struct Gap {
    pub zxid: Zxid,
    pub time: Time,
    /// `None` after a crash.
    pub saved: Option<SavedCache>,
    /// The session of the restored locks.
    pub session: Option<SessionId>,
}

impl Gap {
    fn has_new_content(&self, inode: &Attributes) -> bool {
        inode.mzxid.max(inode.pzxid) > self.zxid
    }

    /// Returns whether anything but the content has changed.
    fn has_new_attributes(&self, inode: &Attributes) -> bool {
        let is_only_written = self.has_new_content(inode) && inode.ctime == inode.mtime;
        inode.czxid <= self.zxid && inode.ctime > self.time && !is_only_written
    }
}

/// A catch-up whose invalidations have begun.
pub(super) struct CatchUp {
    gap: Gap,
    tree: Tree,
    /// The changes of names, if they are known.
    name_events: Option<Vec<Event>>,
    /// Disconnects when all pages are invalidated.
    pages: Receiver<()>,
}

impl Invalidator {
    /// Invalidates what has changed in the gap, as far as that is possible without serving.
    pub(crate) fn begin_catch_up(&mut self, gap: Gap) {
        let tree = self.mount.core.cluster.frozen();
        let saved = gap.saved.as_ref().filter(|_| tree.zxid() >= gap.zxid);
        let name_events = saved.map(|it| it.names.events_until(&tree, &self.mount.core.view));
        let mut plan = self.plan_inodes(&gap, &tree);

        match &name_events {
            Some(events) => {
                plan.names.extend(dropped(events.iter().flat_map(Event::places).cloned()))
            }
            None => self.plan_unknown_names(&tree, &mut plan),
        }
        if let Some(saved) = &gap.saved {
            plan.names.extend(dropped(saved.stale_entries.iter().cloned()));
            plan.inodes.extend(saved.stale_pages.iter().map(|ino| (*ino, Pages::Invalidate)));
        }

        let (finished, pages) = unbounded();
        for ino in std::mem::take(&mut plan.inodes).into_keys() {
            let mount = Arc::clone(&self.mount);
            let finished = finished.clone();
            self.mount.core.pending.pool.run(move || {
                invalidate_once(&mount, ino, Pages::Invalidate);
                let _ = finished.send(());
            });
        }
        drop(finished);

        self.invalidate(plan);
        while pages.recv_timeout(PROGRESS_TIMEOUT).is_ok() {}
        self.session = gap.session;
        self.catch_up = Some(CatchUp { gap, tree, name_events, pages });
    }

    /// Plans the cached inodes that have changed. If the tree is older than the cache, any may.
    fn plan_inodes(&self, gap: &Gap, tree: &Tree) -> InvalidationPlan {
        let context = PlanContext { tree, inodes: &self.mount.core.cache.inodes };
        let is_changed = |inode: Attributes| {
            // The directories above a projection's subtrees show no times.
            tree.is_projection() && inode.is_directory()
                || tree.zxid() < gap.zxid
                || inode.ctime > gap.time
                || gap.has_new_content(&inode)
        };

        let mut plan = InvalidationPlan::default();
        for ino in context.inodes.all() {
            let inode = tree.attributes(ino);
            if inode.is_some_and(|it| it.ctime > gap.time && it.aversion > 0) {
                // The role of a directory may have changed.
                plan.add_remote(&Change::Attributes { ino }, &context);
            }
            if inode.is_none_or(is_changed) {
                plan.inodes.insert(ino, Pages::Invalidate);
                plan.add_latest(ino, &context);
            }
        }
        plan
    }

    /// Invalidates all names, or else plans those of the changed directories.
    fn plan_unknown_names(&mut self, tree: &Tree, plan: &mut InvalidationPlan) {
        let may_be_directory = |ino: &Ino| tree.attributes(*ino).is_none_or(|it| it.is_directory());
        let directories = Vec::from_iter(plan.inodes.keys().copied().filter(may_be_directory));
        if directories.is_empty() || self.invalidate_all_entries().is_ok() {
            return;
        }

        // Nothing else drops the names that the root has lost, so submounts must give way.
        if directories.contains(&self.mount.core.view.root)
            && self.kernel.invalidate_all_entries().is_ok()
        {
            return;
        }

        for directory in directories {
            plan.names.extend(dropped(tree.names(directory).map(|name| (directory, name.into()))));
            // Removed names are unknown, but are dropped with their directory's own entry.
            let own_entry = tree.place(directory).map(|(parent, name)| (parent, name.into()));
            plan.names.extend(dropped(own_entry));
        }
    }

    /// Waits for the remaining invalidations, and then makes the gap visible.
    pub(super) fn finish_catch_up(&mut self) {
        let Some(CatchUp { mut gap, tree, name_events, pages }) = self.catch_up.take() else {
            return;
        };
        while pages.recv().is_ok() {}

        let invalidation = &self.mount.core.invalidation;
        invalidation.watermark.advance(tree.zxid());
        self.recheck_orphans();

        let inotify = &self.mount.inotify;
        if inotify.replay.is_open() {
            let undelivered = gap.saved.take().into_iter().flat_map(|saved| saved.undelivered);
            let mut input = Vec::from_iter(undelivered.map(SavedEvent::restore));
            let missed = gap.zxid + 1..=tree.zxid();
            let is_touched = |inode: &Attributes| gap.has_new_attributes(inode);
            input.extend(inotify.events_of(missed, &tree, name_events, is_touched));
            inotify.replay.receive(input);
        }
        invalidation.is_catching_up.store(false, Ordering::SeqCst);
    }
}
