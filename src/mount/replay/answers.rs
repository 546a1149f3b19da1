//! The daemon's side of what the helper does in the mount: nothing of it changes anything.
//!
//! All answers are for now: whoever comes next has the kernel ask again.

use super::actions::{Action, GREETING, Path};
use super::event::{Event, Place};
use super::scene::{Scene, Shown, detour};
use crate::mount::kernel::attr::{self, GENERATION, TTL_NONE};
use crate::mount::view::View;
use crate::mount::{Caller, Mount, control};
use crate::tree::{Ino, Kind, Name, Tree};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, INodeNo, ReplyAttr, ReplyEmpty, ReplyEntry,
    ReplyOpen,
};
use std::sync::Arc;
use std::time::Duration;

/// What the helper has open: no handle has this number.
const HANDLE: FileHandle = FileHandle(u64::MAX);
/// How long a lookup waits for a move at most: it may hold a lock that the helper needs.
const CROSSING: Duration = Duration::from_millis(20);

impl Mount {
    /// Whether a request is the helper's, who is only to be told that it is done.
    pub fn is_replayed(&self, thread: u32) -> bool {
        self.replay.is_helper(thread)
    }

    /// Anybody else's LOOKUP. While the helper moves a directory, the kernel cannot take it to its
    /// new name for others: it walks their path once more, and then fails with ESTALE. So a walk
    /// into one of the two parents waits for the move.
    pub fn lookup_in_turn(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        let leads_to = |one: &Ino| self.cluster.tree().lookup(parent, name) == Ok(*one);
        let crossing = self.replay.scene(|scene| scene.crossing()).flatten();
        if !crossing.iter().flatten().any(leads_to) {
            return self.lookup(caller, parent, name, reply);
        }
        let (mount, name) = (Arc::clone(self), Name::from(name));
        self.waiting.aside.run(move || {
            mount.replay.wait_for_helper(CROSSING);
            mount.lookup(caller, parent, &name, reply);
        });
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
        let shown = self.replay.scene(|scene| scene.lookup(parent, name)).flatten();
        if shown.is_some_and(|shown| shown.map(|it| it.ino) != now)
            && self.replay.scene(|scene| scene.minds_mounts) == Some(true)
            && self.replay.have_mounts_changed()
        {
            // After any other error the kernel drops the name, and what is mounted on it.
            return reply.error(Errno::ENOMEM);
        }
        if shown.is_some() && self.ask_scene(Scene::is_mistaken) {
            // The kernel then asks for both names.
            return reply.error(Errno::ESTALE);
        }
        match shown {
            Some(Some(shown)) if now != Some(shown.ino) => self.show(shown, reply),
            Some(Some(_)) => self.lookup(caller, parent, name, reply),
            Some(None) => reply.error(Errno::ENOENT),
            None => self.lookup(caller, parent, name, reply),
        }
    }

    /// MKNOD, MKDIR, SYMLINK.
    pub fn replayed_entry(&self, reply: ReplyEntry) {
        match self.replay.scene(|scene| scene.made).flatten() {
            Some(_) if !self.ask_scene(Scene::is_current) => reply.error(Errno::EAGAIN),
            Some(made) => self.show(made, reply),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// UNLINK, RMDIR, RENAME.
    pub fn replayed_change(&self, reply: ReplyEmpty) {
        let tree = self.cluster.tree();
        let judged = self.replay.scene(|scene| (scene.is_current(&tree), scene.was_seen(&tree)));
        drop(tree);
        match judged {
            Some((false, _)) => reply.error(Errno::EAGAIN),
            Some((true, true)) => {
                self.replay.scene(|scene| scene.is_done = true);
                reply.ok();
            }
            Some((true, false)) | None => reply.error(Errno::ESTALE),
        }
    }

    /// SETATTR: the attributes are what they are.
    pub fn replayed_attributes(&self, ino: Ino, reply: ReplyAttr) {
        let _in_order = self.reply_in_order();
        let shown = self.replay.scene(|scene| scene.shown(ino)).flatten();
        let tree = self.cluster.tree();
        let attr = match shown {
            Some(shown) => Some(attr_of(shown, &self.view, &tree)),
            None => tree.attributes(ino).map(|attributes| linked(self.view.attr(&attributes))),
        };
        drop(tree);
        match attr {
            Some(attr) => reply.attr(&TTL_NONE, &attr),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// Whether a GETATTR is the helper's, of what it has come to and the tree has no path to.
    pub fn is_replayed_gone(&self, thread: u32, ino: Ino) -> bool {
        if !self.is_replayed(thread) {
            return false;
        }
        let is_shown = self.replay.scene(|scene| scene.shown(ino)).flatten().is_some();
        let tree = self.cluster.tree();
        (is_shown || tree.attributes(ino).is_some()) && is_gone(ino, &tree)
    }

    /// OPEN: no handle is made of it, and no FLUSH follows.
    pub fn replayed_open(&self, reply: ReplyOpen) {
        let direct = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_KEEP_CACHE;
        reply.opened(HANDLE, direct | FopenFlags::FOPEN_NOFLUSH);
    }

    /// False if there is none.
    fn ask_scene(&self, question: fn(&Scene, &Tree) -> bool) -> bool {
        let tree = self.cluster.tree();
        self.replay.scene(|scene| question(scene, &tree)).unwrap_or(false)
    }

    fn show(&self, shown: Shown, reply: ReplyEntry) {
        let _in_order = self.reply_in_order();
        let attr = attr_of(shown, &self.view, &self.cluster.tree());
        self.memory.inodes.looked_up(shown.ino);
        reply.entry_with_ttls(&TTL_NONE, &TTL_NONE, &attr, GENERATION);
    }

    /// What the helper is to do for this event, by paths as they are now, and which of its
    /// directories have none. `None`: it lies outside of what is mounted.
    pub(super) fn action(&self, event: &Event) -> Option<(Action, Vec<Ino>)> {
        let tree = self.cluster.tree();
        let directories = event.places().map(|(directory, _)| *directory);
        let gone: Vec<Ino> = directories.filter(|it| is_gone(*it, &tree)).collect();
        let path = |(directory, name): &Place| match gone.contains(directory) {
            true => Some(path_in_gone(&self.view, *directory, name)),
            false => path(&self.view, &tree, *directory, name),
        };
        let action = match event {
            Event::Made { at, kind, .. } => Action::Make { at: path(at)?, kind: (*kind).into() },
            Event::Removed { at, kind, .. } => {
                Action::Remove { at: path(at)?, kind: (*kind).into() }
            }
            Event::Moved { from, to, exchanged, .. } => {
                Action::Move { from: path(from)?, to: path(to)?, exchange: *exchanged }
            }
            Event::Written { at, ino, .. } => Action::Write { at: path(at)?, ino: ino.0 },
            Event::Closed { at, ino } => Action::Close { at: path(at)?, ino: ino.0 },
            Event::Touched { at, .. } => Action::Touch { at: path(at)? },
        };
        Some((action, gone))
    }

    /// What tells the kernel that an inode has no name any more, if that is so and it holds it.
    pub(super) fn ending(&self, ino: Ino, kind: Kind) -> Option<(Scene, Action)> {
        let is_nameless = self.cluster.tree().attributes(ino).is_none_or(|it| it.links == 0);
        let at = Path { directory: (*b".keepfs").into(), name: detour(ino)[..].into() };
        let scene = Event::Removed { at: (control::DIRECTORY, detour(ino)), ino, kind }.scene();
        let action = Action::Remove { at, kind: kind.into() };
        (is_nameless && self.memory.inodes.is_known(ino)).then_some((scene, action))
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
        // In the middle of a rename, the kernel fetches no directory from elsewhere.
        if let Event::Moved { ino, kind: Kind::Directory, .. } = event {
            let _ = kernel.forget_name(control::DIRECTORY, &detour(*ino));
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

fn path_in_gone(view: &View, directory: Ino, name: &[u8]) -> Path {
    let way = [b".keepfs/", &*detour(directory)].concat();
    Path {
        directory: if directory == view.root { [].into() } else { way.into() },
        name: name.into(),
    }
}

/// Whether it was removed, or a directory above it.
fn is_gone(ino: Ino, tree: &Tree) -> bool {
    let top = tree.above(ino).last().unwrap_or(ino);
    top != Ino::ROOT && tree.attributes(top).is_none_or(|attributes| attributes.links == 0)
}

fn attr_of(shown: Shown, view: &View, tree: &Tree) -> FileAttr {
    let known = tree.attributes(shown.ino).map(|attributes| view.attr(&attributes));
    let mut attr = known.unwrap_or(FileAttr {
        ino: INodeNo(shown.ino.0),
        kind: attr::file_type(shown.kind),
        // Whose it was is not known, and the helper may be anybody.
        perm: 0o777,
        ..attr::absent()
    });
    if shown.is_removed {
        // The kernel takes one off.
        attr.nlink += 1;
    }
    linked(attr)
}

/// The kernel ends the watches of a directory that it finds without links, and those are still to
/// hear what became of the names in it.
fn linked(attr: FileAttr) -> FileAttr {
    let least = u32::from(attr.kind == FileType::Directory);
    FileAttr { nlink: attr.nlink.max(least), ..attr }
}
