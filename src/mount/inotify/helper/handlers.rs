//! FUSE handlers for the inotify helper's requests. None of them changes the tree.
//!
//! Replies from the overlay have a zero TTL, so the kernel does not serve them to other processes.

use super::actions::{Action, GREETING, Path};
use crate::mount::control;
use crate::mount::inotify::Inotify;
use crate::mount::inotify::event::{EntryKey, Event};
use crate::mount::inotify::overlay::{Overlay, OverlayInode, deleted_alias};
use crate::mount::kernel::attr::{self, GENERATION, TTL_NONE};
use crate::mount::view::View;
use crate::tree::{Ino, Kind, Tree};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, INodeNo, ReplyAttr, ReplyEmpty, ReplyEntry,
    ReplyOpen,
};
use std::sync::Arc;
use std::time::Duration;

/// The handle returned for the helper's opens. No real handle has this number.
const HELPER_HANDLE: FileHandle = FileHandle(u64::MAX);
/// Maximum wait of a lookup for a replayed rename. The lookup may hold a lock that the helper
/// needs.
const RENAME_WAIT_MAX: Duration = Duration::from_millis(20);

impl Inotify {
    /// Returns whether a request comes from the helper, and so must succeed without changing
    /// anything.
    pub(crate) fn is_helper(&self, thread: u32) -> bool {
        self.replay.is_helper(thread)
    }

    /// Returns whether a LOOKUP from any process but the helper must wait for a replayed rename.
    ///
    /// While the helper renames a directory, the kernel cannot relocate its dentry for other
    /// processes: it retries their path walk once, then fails with ESTALE. So a lookup of either
    /// parent waits for the rename.
    pub(crate) fn delays_lookup(&self, parent: Ino, name: &[u8]) -> bool {
        let leads_to =
            |directory: &Ino| self.core.cluster.tree().lookup(parent, name) == Ok(*directory);
        let parents = self.replay.with_overlay(|overlay| overlay.rename_parents()).flatten();
        parents.iter().flatten().any(leads_to)
    }

    /// Runs `lookup` on the pool once the replayed rename is done, or after [`RENAME_WAIT_MAX`].
    pub(crate) fn after_rename(self: &Arc<Self>, lookup: impl FnOnce() + Send + 'static) {
        let inotify = Arc::clone(self);
        self.core.pending.pool.run(move || {
            inotify.replay.wait_for_helper(RENAME_WAIT_MAX);
            lookup();
        });
    }

    /// Handles the helper's LOOKUP: resolves the name as it was before the replayed change. If
    /// the overlay does not change the result, passes `reply` on to `lookup_in_tree`.
    pub(crate) fn helper_lookup(
        &self,

        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
        lookup_in_tree: impl FnOnce(ReplyEntry),
    ) {
        if parent == control::DIRECTORY && name == GREETING.as_bytes() {
            self.replay.mark_identified();
            return reply.error(Errno::ENOENT);
        }
        let current = self.core.cluster.tree().lookup(parent, name).ok();
        let shown = self.replay.with_overlay(|overlay| overlay.lookup(parent, name)).flatten();
        if shown.is_some_and(|shown| shown.map(|it| it.ino) != current)
            && self.replay.with_overlay(|overlay| overlay.checks_mounts) == Some(true)
            && self.replay.have_mounts_changed()
        {
            // After any other error the kernel drops the dentry and detaches the mounts on it.
            return reply.error(Errno::ENOMEM);
        }
        if shown.is_some() && self.check_overlay(Overlay::is_rename_aliased) {
            // ESTALE makes the kernel look up both names again.
            return reply.error(Errno::ESTALE);
        }
        match shown {
            Some(Some(shown)) if current != Some(shown.ino) => {
                self.reply_from_overlay(shown, reply)
            }
            Some(Some(_)) => lookup_in_tree(reply),
            Some(None) => reply.error(Errno::ENOENT),
            None => lookup_in_tree(reply),
        }
    }

    /// Handles the helper's MKNOD, MKDIR or SYMLINK.
    pub(crate) fn helper_create(&self, reply: ReplyEntry) {
        match self.replay.with_overlay(|overlay| overlay.created).flatten() {
            Some(_) if !self.check_overlay(Overlay::is_current) => reply.error(Errno::EAGAIN),
            Some(made) => self.reply_from_overlay(made, reply),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// Handles the helper's UNLINK, RMDIR or RENAME.
    pub(crate) fn helper_remove_or_rename(&self, reply: ReplyEmpty) {
        let tree = self.core.cluster.tree();
        let checks = self
            .replay
            .with_overlay(|overlay| (overlay.is_current(&tree), overlay.was_looked_up(&tree)));
        drop(tree);
        match checks {
            Some((false, _)) => reply.error(Errno::EAGAIN),
            Some((true, true)) => {
                self.replay.with_overlay(|overlay| overlay.is_done = true);
                reply.ok();
            }
            Some((true, false)) | None => reply.error(Errno::ESTALE),
        }
    }

    /// Handles the helper's SETATTR by replying with unchanged attributes.
    pub(crate) fn helper_attributes(&self, ino: Ino, reply: ReplyAttr) {
        let _in_order = self.core.lock_replies();
        let shown = self.replay.with_overlay(|overlay| overlay.inode(ino)).flatten();
        let tree = self.core.cluster.tree();
        let attr = match shown {
            Some(shown) => Some(attr_of(shown, &self.core.view, &tree)),
            None => tree
                .attributes(ino)
                .map(|attributes| with_min_links(self.core.view.attr(&attributes))),
        };
        drop(tree);
        match attr {
            Some(attr) => reply.attr(&TTL_NONE, &attr),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// Returns whether a GETATTR comes from the helper and targets an inode that has no path in the
    /// tree any more.
    pub(crate) fn is_helper_on_deleted(&self, thread: u32, ino: Ino) -> bool {
        if !self.is_helper(thread) {
            return false;
        }
        let is_shown = self.replay.with_overlay(|overlay| overlay.inode(ino)).flatten().is_some();
        let tree = self.core.cluster.tree();
        (is_shown || tree.attributes(ino).is_some()) && is_deleted(ino, &tree)
    }

    /// Handles the helper's OPEN. Allocates no handle and suppresses the FLUSH.
    pub(crate) fn helper_open(&self, reply: ReplyOpen) {
        let direct = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_KEEP_CACHE;
        reply.opened(HELPER_HANDLE, direct | FopenFlags::FOPEN_NOFLUSH);
    }

    /// Evaluates `predicate` on the current overlay. Returns `false` if there is no overlay.
    fn check_overlay(&self, predicate: fn(&Overlay, &Tree) -> bool) -> bool {
        let tree = self.core.cluster.tree();
        self.replay.with_overlay(|overlay| predicate(overlay, &tree)).unwrap_or(false)
    }

    fn reply_from_overlay(&self, shown: OverlayInode, reply: ReplyEntry) {
        let _in_order = self.core.lock_replies();
        let attr = attr_of(shown, &self.core.view, &self.core.cluster.tree());
        self.core.cache.inodes.count_lookup(shown.ino);
        reply.entry_with_ttls(&TTL_NONE, &TTL_NONE, &attr, GENERATION);
    }

    /// Returns the helper action for `event`, using current paths, and those of the event's
    /// directories that have been deleted.
    ///
    /// Returns `None` if the event is outside the mounted subtree.
    pub(crate) fn action_for_event(&self, event: &Event) -> Option<(Action, Vec<Ino>)> {
        let tree = self.core.cluster.tree();
        let directories = event.places().map(|(directory, _)| *directory);
        let deleted: Vec<Ino> = directories.filter(|it| is_deleted(*it, &tree)).collect();
        let path = |(directory, name): &EntryKey| match deleted.contains(directory) {
            true => Some(path_in_deleted(&self.core.view, *directory, name)),
            false => entry_path(&self.core.view, &tree, *directory, name),
        };
        let action = match event {
            Event::Made { at, kind, .. } => Action::Make { at: path(at)?, kind: (*kind).into() },
            Event::Removed { at, kind, .. } => {
                Action::Remove { at: path(at)?, kind: (*kind).into() }
            }
            Event::Moved { from, to, exchanged, .. } => {
                Action::Move { from: path(from)?, to: path(to)?, exchange: *exchanged }
            }
            Event::Written { at, .. } => Action::Modify { at: path(at)? },
            Event::Closed { at, ino } => Action::Close { at: path(at)?, ino: ino.0 },
            Event::Touched { at, .. } => Action::Touch { at: path(at)? },
        };
        Some((action, deleted))
    }

    /// Returns the overlay and action that report the deletion of an inode to the kernel, or `None`
    /// if the inode still has links or the kernel does not cache it.
    pub(crate) fn delete_self_action(&self, ino: Ino, kind: Kind) -> Option<(Overlay, Action)> {
        let is_unlinked = self.core.cluster.tree().attributes(ino).is_none_or(|it| it.links == 0);
        let at = Path { directory: (*b".keepfs").into(), name: deleted_alias(ino)[..].into() };
        let overlay =
            Event::Removed { at: (control::DIRECTORY, deleted_alias(ino)), ino, kind }.scene();
        let action = Action::Remove { at, kind: kind.into() };
        (is_unlinked && self.core.cache.inodes.is_held(ino)).then_some((overlay, action))
    }

    /// Returns the action that makes the kernel look up a directory at its current path, or `None`
    /// if the kernel does not cache the directory.
    pub(crate) fn lookup_action(&self, directory: Ino) -> Option<Action> {
        let tree = self.core.cluster.tree();
        let (parent, name) =
            tree.place(directory).filter(|_| self.core.cache.inodes.is_held(directory))?;
        Some(Action::Find { at: entry_path(&self.core.view, &tree, parent, name)? })
    }

    /// Invalidates the event's dentries again. May block on the kernel's locks of their
    /// directories.
    pub(crate) fn invalidate_event_entries(&self, event: &Event) {
        let Some(kernel) = self.core.channel.kernel.get() else { return };
        for (directory, name) in event.places() {
            let _ = kernel.invalidate_entry(*directory, name);
        }
        // The kernel cannot relocate a directory's dentry during a rename, so invalidate its alias
        // too.
        if let Event::Moved { ino, kind: Kind::Directory, .. } = event {
            let _ = kernel.invalidate_entry(control::DIRECTORY, &deleted_alias(*ino));
        }
    }
}

/// Returns the helper's path to an entry. The root of a subtree mount is `.` in itself.
fn entry_path(view: &View, tree: &Tree, directory: Ino, name: &[u8]) -> Option<Path> {
    if view.root != Ino::ROOT && tree.lookup(directory, name) == Ok(view.root) {
        return Some(Path { directory: [].into(), name: (*b".").into() });
    }
    let directory = view.path(directory, tree)?;
    let below_root = directory.strip_prefix(b"/").unwrap_or(&directory);
    Some(Path { directory: below_root.into(), name: name.into() })
}

/// Returns the helper's path to an entry of a deleted directory, through that directory's alias.
fn path_in_deleted(view: &View, directory: Ino, name: &[u8]) -> Path {
    let alias = [b".keepfs/", &*deleted_alias(directory)].concat();
    Path {
        directory: if directory == view.root { [].into() } else { alias.into() },
        name: name.into(),
    }
}

/// Returns whether the inode or one of its ancestors has been deleted.
fn is_deleted(ino: Ino, tree: &Tree) -> bool {
    let top = tree.above(ino).last().unwrap_or(ino);
    top != Ino::ROOT && tree.attributes(top).is_none_or(|attributes| attributes.links == 0)
}

fn attr_of(shown: OverlayInode, view: &View, tree: &Tree) -> FileAttr {
    let known = tree.attributes(shown.ino).map(|attributes| view.attr(&attributes));
    let mut attr = known.unwrap_or(FileAttr {
        ino: INodeNo(shown.ino.0),
        kind: attr::file_type(shown.kind),
        // The owner is unknown, and the helper may run as any user.
        perm: 0o777,
        ..attr::negative_entry()
    });
    if shown.is_removed {
        // The kernel decrements the count when the helper removes the name.
        attr.nlink += 1;
    }
    with_min_links(attr)
}

/// Gives a directory at least one link. The kernel removes the watches of a directory without
/// links, but they must still receive the events for its entries.
fn with_min_links(attr: FileAttr) -> FileAttr {
    let min_links = u32::from(attr.kind == FileType::Directory);
    FileAttr { nlink: attr.nlink.max(min_links), ..attr }
}
