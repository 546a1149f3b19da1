//! Keeps the znode table and its events in step with the inodes, for every kind of command.
//!
//! The `track_*` functions are called by the tree's primitive operations, and do nothing outside
//! the znodes.

use super::acl::AclList;
use super::event_path::{EventPath, SharedPath, SharedPaths};
use super::events::{EventKind, ZnodeChange};
use super::path::{self, DATA_NAME};
use super::request::Namespace;
use super::table::{Origin, Znode};
use super::view::{Location, ZnodeView, Znodes};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::inode::Inode;
use crate::tree::space::SubtreeUsage;
use crate::tree::txn::Txn;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::{Change, Ino, WRITERS_LEVEL};

/// The valid path by which a client has named a znode. It saves the event a walk up to the root.
#[derive(Clone, Copy)]
pub(super) struct KnownPath<'a> {
    pub namespace: Namespace,
    pub path: &'a str,
}

impl KnownPath<'_> {
    fn parent(self) -> Option<Self> {
        Some(KnownPath { path: path::split(self.path)?.0, ..self })
    }
}

impl Txn<'_> {
    /// Handles a new directory entry. A ticket is tracked by its queue instead.
    pub fn track_added(&mut self, parent: Ino, name: &[u8], ino: Ino) {
        let Some(directory) = self.tree.znodes().of(parent) else { return };
        if name == DATA_NAME && directory.data_file().is_some() {
            let length = directory.data_length();
            if length > 0 {
                self.tree.adjust_totals(parent, SubtreeUsage::of_resize(0, length));
                self.record_data_change(parent, None);
            }
        } else if !directory.role().has_tickets() {
            let acl = AclList::default().after_chmod(0, self.inode_mut(ino).mode());
            self.tree.put_znode(ino, self.new_znode(Origin::Mount, acl));
            self.record_creation(parent, ino, None);
        }
    }

    /// Handles a directory entry that is about to be removed.
    pub fn track_removal(&mut self, parent: Ino, cookie: Cookie) {
        let Some(directory) = self.tree.znodes().of(parent) else { return };
        let entry = directory.inode.directory().and_then(|found| found.entries.get(cookie));
        let Some(ino) = entry.map(|entry| entry.ino) else { return };
        if directory.data_file() != Some(ino) {
            self.track_deletion(parent, ino);
        } else if let length @ 1.. = directory.data_length() {
            self.tree.adjust_totals(parent, SubtreeUsage::of_resize(length, 0));
            self.record_data_change(parent, None);
        }
    }

    /// Handles a rename over an entry. The znode stays and gets new data.
    pub fn track_replaced(&mut self, parent: Ino, old: Ino, new: Ino) {
        if self.tree.znodes().data_file(parent) == Some(new) {
            let [before, after] = [old, new].map(|it| self.inode(it).map_or(0, Inode::file_length));
            self.tree.adjust_totals(parent, SubtreeUsage::of_resize(before, after));
            return self.record_data_change(parent, None);
        }

        self.tree.remove_from_totals(parent, old);
        if let Some(znode) = self.tree.take_znode(old) {
            let inode = self.inode_mut(new);
            inode.set_mode(inode.mode() & !0o006 | znode.acl.mode(inode.is_directory()) & 0o006);
            self.tree.put_znode(new, znode);
            self.tree.add_to_totals(parent, new);
            self.record_data_change(new, None);
        }
    }

    /// Handles a directory that is about to be removed, and removes its data file.
    pub fn track_directory_removal(&mut self, parent: Ino, ino: Ino) {
        let has_data_file = self.tree.znodes().data_file(ino).is_some();
        self.track_deletion(parent, ino);
        if has_data_file && let Ok((cookie, _)) = self.entry(ino, DATA_NAME) {
            self.force_remove(ino, cookie);
        }
    }

    /// Handles a file whose data has changed.
    pub fn track_write(&mut self, ino: Ino) {
        self.track_write_at(ino, None);
    }

    /// Like [`Txn::track_write`], with the path of the znode whose data the file holds.
    pub(super) fn track_write_at(&mut self, ino: Ino, known: Option<KnownPath<'_>>) {
        if self.tree.znodes.nodes.contains(ino) {
            self.record_data_change(ino, known);
        } else if self.tree.znodes().is_enabled()
            && let Some(parent) = self.tree.directory_of(ino)
            && self.tree.znodes().data_file(parent) == Some(ino)
        {
            self.record_data_change(parent, known);
            // The data file may have appeared in the listing or vanished from it.
            self.emit(Change::Attributes { ino: parent });
        }
    }

    /// Handles a `chmod`. The root of a namespace keeps its ACL, so that its mode can keep local
    /// users out. So does a ticket, which the next client in the queue must be able to watch.
    pub fn track_chmod(&mut self, ino: Ino, old_mode: u32) {
        let Some(view) = self.tree.znodes().of(ino) else { return };
        let keeps_acl = view.parent().is_none() || view.znode.alias().is_some();
        if keeps_acl || (old_mode ^ view.inode.mode()) & 0o006 == 0 {
            return;
        }

        let was_private = view.znode.aversion == 0 && view.is_private();
        self.replace_acl(ino, view.acl().after_chmod(old_mode, view.inode.mode()));
        if was_private && self.tree.level >= WRITERS_LEVEL {
            self.announce_readable(ino);
        }
    }

    /// Repeats the creation events of a subtree that no client could read so far. Tools that copy
    /// create a private file or directory, and set its mode last.
    fn announce_readable(&mut self, top: Ino) {
        let mut found = vec![top];
        let mut next = 0;

        while let Some(view) = found.get(next).and_then(|ino| self.tree.znodes().of(*ino)) {
            next += 1;
            if !view.is_private() {
                let room = WORK_IN_ONE_ENTRY_MAX - found.len();
                found.extend(view.child_entries().take(room).map(|(_, child)| child.ino));
                self.notify(ZnodeChange::Created, view.ino, None, None);
            }
        }
    }

    /// Deletes the znode of an inode that still has its entry, or of a ticket.
    pub fn track_deletion(&mut self, parent: Ino, ino: Ino) {
        if !self.tree.znodes.nodes.contains(ino) {
            return;
        }
        self.notify(ZnodeChange::Deleted, ino, Some(parent), None);
        self.tree.remove_from_totals(parent, ino);
        self.tree.take_znode(ino);
        self.record_children_change(parent, 0, None);
    }

    /// Returns a znode that the current entry creates.
    pub(super) fn new_znode(&self, origin: Origin, acl: AclList) -> Znode {
        let (zxid, now) = (self.zxid(), self.tree.milliseconds());
        let (czxid, mzxid, pzxid) = (zxid, zxid, zxid);
        Znode { czxid, mzxid, pzxid, ctime: now, mtime: now, origin, acl, ..Znode::default() }
    }

    /// Counts and announces a znode that is in the table and in its parent.
    pub(super) fn record_creation(&mut self, parent: Ino, ino: Ino, known: Option<KnownPath<'_>>) {
        self.tree.add_to_totals(parent, ino);
        self.notify(ZnodeChange::Created, ino, Some(parent), known);
        self.record_children_change(parent, 1, known.and_then(KnownPath::parent));
    }

    /// Sets a znode's ACL, and the mode of its data file.
    pub(super) fn replace_acl(&mut self, ino: Ino, acl: AclList) {
        if let Some(data_file) = self.tree.znodes().data_file(ino) {
            self.set_mode_from_acl(data_file, &acl);
        }
        self.tree.edit_znode(ino, |znode| {
            (znode.acl, znode.aversion) = (acl, znode.aversion.wrapping_add(1));
        });
    }

    pub(super) fn set_mode_from_acl(&mut self, ino: Ino, acl: &AclList) {
        let inode = self.inode_mut(ino);
        inode.set_mode(acl.mode(inode.is_directory()));
        self.touch_xattrs(ino);
    }

    pub(super) fn record_event(&mut self, kind: EventKind) {
        self.tree.znodes.events.push(self.tree.zxid, kind);
    }

    fn record_children_change(&mut self, parent: Ino, created: i32, known: Option<KnownPath<'_>>) {
        if let Some(znode) = self.tree.znodes.nodes.get_mut(parent) {
            znode.pzxid = self.tree.zxid;
            znode.children_created = znode.children_created.wrapping_add(created);
            self.notify(ZnodeChange::ChildrenChanged, parent, None, known);
        }
    }

    fn record_data_change(&mut self, ino: Ino, known: Option<KnownPath<'_>>) {
        let now = self.tree.milliseconds();
        if let Some(znode) = self.tree.znodes.nodes.get_mut(ino) {
            (znode.mzxid, znode.mtime, znode.is_null) = (self.tree.zxid, now, false);
            znode.version = znode.version.wrapping_add(1);
            self.notify(ZnodeChange::DataChanged, ino, None, known);
        }
    }

    /// Records an event under each name of a znode. `parent` is needed for a ticket that has
    /// neither a directory entry nor a place in its queue any more.
    fn notify(
        &mut self,
        change: ZnodeChange,
        ino: Ino,
        parent: Option<Ino>,
        known: Option<KnownPath<'_>>,
    ) {
        let Some(view) = self.tree.znodes().of(ino) else { return };
        let acl = view.effective_acl();
        if let Some(KnownPath { namespace, path }) = known.filter(|_| view.znode.alias().is_none())
        {
            let path = EventPath::whole(path);
            return self.record_event(EventKind::Changed { change, namespace, path, acl });
        }

        let mut shared = self.tree.znodes.events.shared_paths.take();
        let paths = event_paths(self.tree.znodes(), ino, parent, &mut shared);
        self.tree.znodes.events.shared_paths = shared;

        for (namespace, path) in paths.into_iter().flatten() {
            self.record_event(EventKind::Changed { change, namespace, path, acl: acl.clone() });
        }
    }
}

/// Returns the path of a znode by its name, and by its alias.
fn event_paths(
    znodes: Znodes<'_>,
    ino: Ino,
    queue: Option<Ino>,
    shared: &mut Option<SharedPaths>,
) -> [Option<(Namespace, EventPath)>; 2] {
    let Some(view) = znodes.of(ino) else { return [None, None] };
    let alias = view.znode.alias();

    let by_name = match view.parent() {
        _ if alias.is_some() && alias == view.znode.name() => None,
        Some(parent) if !view.is_directory() => {
            view.name().and_then(|name| event_path(parent, Some(name), shared))
        }
        _ => event_path(view, None, shared),
    };
    let by_alias = alias.and_then(|alias| {
        event_path(view.parent().or_else(|| znodes.of(queue?))?, Some(alias), shared)
    });
    [by_name, by_alias]
}

/// Returns the path of the child `name` of a directory, or of the directory itself. Returns `None`
/// if a directory above it was removed.
fn event_path(
    directory: ZnodeView<'_>,
    name: Option<&str>,
    shared: &mut Option<SharedPaths>,
) -> Option<(Namespace, EventPath)> {
    let Some(shared) = shared else {
        let Location { namespace, path } = directory.location()?;
        let joined = name.map(|name| path::join(&path, name));
        return Some((namespace, EventPath::whole(joined.unwrap_or(path))));
    };

    let SharedPath { namespace, path } = share_path(directory, shared)?;
    Some((namespace, EventPath::within(path, name)))
}

/// Adds a directory and those above it to `shared`, and returns its path.
fn share_path(directory: ZnodeView<'_>, shared: &mut SharedPaths) -> Option<SharedPath> {
    let mut missing = Vec::new();
    let mut current = directory;
    let mut above = loop {
        if let Some(known) = shared.get(current.ino) {
            break known;
        }
        let Some(parent) = current.parent() else {
            break shared.insert(current.ino, current.location()?.namespace, EventPath::whole(""));
        };
        missing.push(current);
        current = parent;
    };

    for view in missing.into_iter().rev() {
        let path = EventPath::within(above.path, Some(view.name()?));
        above = shared.insert(view.ino, above.namespace, path);
    }
    Some(above)
}
