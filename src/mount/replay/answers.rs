//! The daemon's side of what the helper does in the mount: nothing of it changes anything.
//!
//! All answers are for now: whoever comes next has the kernel ask again.

use super::actions::{Action, GREETING, Path};
use super::event::{Event, Place};
use super::scene::Shown;
use crate::mount::kernel::attr::{self, GENERATION, TTL_NONE};
use crate::mount::view::View;
use crate::mount::{Caller, Mount, control};
use crate::tree::{Ino, Tree};
use fuser::{
    Errno, FileAttr, FileHandle, FopenFlags, INodeNo, ReplyAttr, ReplyEmpty, ReplyEntry, ReplyOpen,
};
use std::sync::Arc;

/// What the helper has open: no handle has this number.
const HANDLE: FileHandle = FileHandle(u64::MAX);

impl Mount {
    /// Whether a request is the helper's, who is only to be told that it is done.
    pub fn is_replayed(&self, thread: u32) -> bool {
        self.replay.is_helper(thread)
    }

    /// A name as it was before the change that is replayed.
    pub fn replayed_lookup(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        if parent == control::DIRECTORY && name == GREETING.as_bytes() {
            self.replay.greeted();
            return reply.error(Errno::ENOENT);
        }
        let now = self.cluster.tree().lookup(parent, name).ok();
        match self.replay.scene(|scene| scene.lookup(parent, name)).flatten() {
            Some(Some(shown)) if now != Some(shown.ino) => self.show(shown, reply),
            Some(Some(_)) => self.lookup(caller, parent, name, reply),
            Some(None) => reply.error(Errno::ENOENT),
            None => self.lookup(caller, parent, name, reply),
        }
    }

    /// MKNOD, MKDIR, SYMLINK.
    pub fn replayed_entry(&self, reply: ReplyEntry) {
        match self.replay.scene(|scene| scene.made).flatten() {
            Some(_) if !self.is_scene_current() => reply.error(Errno::EAGAIN),
            Some(made) => self.show(made, reply),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// UNLINK, RMDIR, RENAME.
    pub fn replayed_change(&self, reply: ReplyEmpty) {
        match self.replay.scene(|_| ()) {
            Some(()) if !self.is_scene_current() => reply.error(Errno::EAGAIN),
            Some(()) => reply.ok(),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// SETATTR: the attributes are what they are.
    pub fn replayed_attributes(&self, ino: Ino, reply: ReplyAttr) {
        let _in_order = self.reply_in_order();
        let attributes = self.cluster.tree().attributes(ino);
        match attributes {
            Some(attributes) => reply.attr(&TTL_NONE, &self.view.attr(&attributes)),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// OPEN: no handle is made of it, and no FLUSH follows.
    pub fn replayed_open(&self, reply: ReplyOpen) {
        let direct = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_KEEP_CACHE;
        reply.opened(HANDLE, direct | FopenFlags::FOPEN_NOFLUSH);
    }

    fn is_scene_current(&self) -> bool {
        let tree = self.cluster.tree();
        self.replay.scene(|scene| scene.is_current(&tree)).unwrap_or(false)
    }

    fn show(&self, shown: Shown, reply: ReplyEntry) {
        let _in_order = self.reply_in_order();
        let attr = attr_of(shown, &self.view, &self.cluster.tree());
        self.memory.inodes.looked_up(shown.ino);
        reply.entry_with_ttls(&TTL_NONE, &TTL_NONE, &attr, GENERATION);
    }

    /// What the helper is to do for this event, by paths as they are now. `None`: it has none any
    /// more.
    pub(super) fn action(&self, event: &Event) -> Option<Action> {
        let tree = self.cluster.tree();
        let path = |(directory, name): &Place| path(&self.view, &tree, *directory, name);
        Some(match event {
            Event::Made { at, kind, .. } => Action::Make { at: path(at)?, kind: (*kind).into() },
            Event::Removed { at, kind, .. } => {
                Action::Remove { at: path(at)?, kind: (*kind).into() }
            }
            Event::Moved { from, to, exchanged, .. } => {
                Action::Move { from: path(from)?, to: path(to)?, exchange: *exchanged }
            }
            Event::Written { at, .. } => Action::Write { at: path(at)? },
            Event::Closed { at, .. } => Action::Close { at: path(at)? },
            Event::Touched { at, .. } => Action::Touch { at: path(at)? },
        })
    }

    /// What tells the kernel where a directory is, if it holds it.
    pub(super) fn finding(&self, directory: Ino) -> Option<Action> {
        let tree = self.cluster.tree();
        let (parent, name) =
            tree.place(directory).filter(|_| self.memory.inodes.is_known(directory))?;
        Some(Action::Find { at: path(&self.view, &tree, parent, name)? })
    }

    /// Takes the names of an event back from the kernel once more. May wait for the locks of their
    /// directories.
    pub(super) fn forget_places(&self, event: &Event) {
        let Some(kernel) = self.link.kernel.get() else { return };
        for (directory, name) in event.places() {
            let _ = kernel.forget_name(*directory, name);
        }
    }
}

/// What is mounted is `.` in itself.
fn path(view: &View, tree: &Tree, directory: Ino, name: &[u8]) -> Option<Path> {
    if view.root != Ino::ROOT && tree.lookup(directory, name) == Ok(view.root) {
        return Some(Path { directory: [].into(), name: (*b".").into() });
    }
    let directory = view.path(directory, tree)?;
    let below_root = directory.strip_prefix(b"/").unwrap_or(&directory);
    Some(Path { directory: below_root.into(), name: name.into() })
}

fn attr_of(shown: Shown, view: &View, tree: &Tree) -> FileAttr {
    let known = tree.attributes(shown.ino).map(|attributes| view.attr(&attributes));
    let mut attr = known.unwrap_or(FileAttr {
        ino: INodeNo(shown.ino.0),
        kind: attr::file_type(shown.kind),
        perm: 0o600,
        ..attr::absent()
    });
    if shown.is_removed {
        // The kernel takes one off.
        attr.nlink += 1;
    }
    attr
}
