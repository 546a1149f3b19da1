//! [`Txn`], the context in which one log entry is applied, and its primitive operations.
//!
//! There is no rollback. A command validates first and mutates afterward, using the infallible
//! operations here, so a rejected command changes nothing. The operations panic if an inode or
//! entry that was just looked up is missing: the tree is then corrupt, and continuing would spread
//! the damage.

use super::inode::Inode;
use super::inode::directory::Directory;
use super::inode::parent_hint::ParentHint;
use super::locks::Grant;
use super::types::cookie_key::Cookie;
use super::{Change, Ino, Refusal, Role, SessionId, Stamp, Time, Tree, Zxid};

pub(super) const ENTRY_EXISTS: &str = "a directory entry that was just looked up exists";
pub(super) const INODE_EXISTS: &str = "a linked or orphaned inode exists";

/// The application of one log entry to the tree.
pub(super) struct Txn<'t> {
    pub tree: &'t mut Tree,
    /// The session that proposed the entry, or the ZooKeeper session that it acts for.
    pub session: SessionId,
    /// The changes made so far, in order.
    pub changes: Vec<Change>,
    pub actor: Actor,
}

/// For whom an entry acts, as its host reports it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Actor {
    /// Root, or a daemon itself.
    Root,
    /// Root, in a restore or an undo.
    RootGraft,
    User,
}

impl<'t> Txn<'t> {
    pub fn new(tree: &'t mut Tree, session: SessionId) -> Txn<'t> {
        Txn { tree, session, changes: Vec::new(), actor: Actor::Root }
    }
}

/// Lookups and checks.
impl Txn<'_> {
    pub fn zxid(&self) -> Zxid {
        self.tree.zxid
    }

    pub fn stamp(&self) -> Stamp {
        self.tree.stamp
    }

    /// Returns the entry's timestamp as an inode time.
    pub fn now(&self) -> Time {
        Time::of(self.tree.stamp)
    }

    /// Returns the proposing session.
    ///
    /// # Errors
    /// `SessionExpired` if the entry has no live session.
    pub fn live_session(&self) -> Result<SessionId, Refusal> {
        if self.tree.sessions.contains(self.session) {
            Ok(self.session)
        } else {
            Err(Refusal::SessionExpired)
        }
    }

    /// Returns the inode, or `Stale` if it does not exist.
    pub fn inode(&self, ino: Ino) -> Result<&Inode, Refusal> {
        self.tree.inodes.get(ino).ok_or(Refusal::Stale)
    }

    /// Returns the directory, or `Stale` or `NotADirectory`.
    pub fn directory(&self, ino: Ino) -> Result<&Directory, Refusal> {
        self.inode(ino)?.directory().ok_or(Refusal::NotADirectory)
    }

    /// Returns a directory that can receive new entries.
    ///
    /// # Errors
    /// `Stale`, `NotADirectory`, or `NotFound` if it was removed.
    pub fn linked_directory(&self, ino: Ino) -> Result<&Directory, Refusal> {
        let inode = self.inode(ino)?;
        let directory = inode.directory().ok_or(Refusal::NotADirectory)?;
        if inode.links == 0 { Err(Refusal::NotFound) } else { Ok(directory) }
    }

    /// Returns the cookie and inode of `name` in `parent`.
    ///
    /// # Errors
    /// `Stale`, `NotADirectory`, `NotFound`.
    pub fn entry(&self, parent: Ino, name: &[u8]) -> Result<(Cookie, Ino), Refusal> {
        self.directory(parent)?.entries.find(name).ok_or(Refusal::NotFound)
    }
}

/// Operations on directory entries.
impl Txn<'_> {
    /// Appends a change to the entry's outcome.
    pub fn emit(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Adds an entry for `ino`. The name must be unused.
    pub fn add_entry(&mut self, parent: Ino, name: &[u8], ino: Ino) {
        self.add_untracked_entry(parent, name, ino);
        self.track_added(parent, name, ino);
    }

    /// Like [`Txn::add_entry`], for a caller that updates the znode table itself.
    pub fn add_untracked_entry(&mut self, parent: Ino, name: &[u8], ino: Ino) {
        self.tree.note_unused_name(parent, name);
        let cookie = self.directory_mut(parent).entries.add(name, ino);
        self.tree.bytes += name.len() as u64;
        self.tree.ledger.resize(parent, 0, name.len() as u64);
        self.tree.add_parent_hint(ino, ParentHint::new(parent, cookie));
        self.tree.charge(parent, ino);
        self.own_if_ephemeral(parent, cookie, ino);
        self.emit(Change::Added { parent, name: name.into(), ino });
    }

    /// Points an entry to `new`. The caller must update the link count of the previous inode.
    pub fn replace_entry(&mut self, parent: Ino, cookie: Cookie, new: Ino) {
        self.tree.note_entry(parent, cookie);
        self.disown_entry(parent, cookie);
        let directory = self.directory_mut(parent);
        let old = directory.entries.set(cookie, new).expect(ENTRY_EXISTS);
        let name = directory.entries.get(cookie).expect(ENTRY_EXISTS).name.as_bytes().into();
        self.remove_parent_hint(old, ParentHint::new(parent, cookie));
        self.tree.add_parent_hint(new, ParentHint::new(parent, cookie));
        self.tree.charge(parent, new);
        self.own_if_ephemeral(parent, cookie, new);
        self.emit(Change::Replaced { parent, name, old, new });
        self.track_replaced(parent, old, new);
    }

    /// Removes an entry. The caller must update the inode's link count.
    pub fn remove_entry(&mut self, parent: Ino, cookie: Cookie) {
        self.track_removal(parent, cookie);
        self.tree.note_entry(parent, cookie);
        self.disown_entry(parent, cookie);
        let entry = self.directory_mut(parent).entries.remove(cookie).expect(ENTRY_EXISTS);
        let name = entry.name.as_bytes();
        self.subtract_usage(name.len() as u64);
        self.tree.ledger.resize(parent, name.len() as u64, 0);
        self.remove_parent_hint(entry.ino, ParentHint::new(parent, cookie));
        self.emit(Change::Removed { parent, name: name.into(), ino: entry.ino });
    }

    fn remove_parent_hint(&mut self, ino: Ino, hint: ParentHint) {
        self.inode_mut(ino).remove_parent_hint(hint);
    }

    fn directory_mut(&mut self, ino: Ino) -> &mut Directory {
        self.tree.directory_mut(ino).expect("a directory that was just looked up exists")
    }

    /// Returns an inode for writing. Panics if it does not exist.
    pub fn inode_mut(&mut self, ino: Ino) -> &mut Inode {
        self.tree.inodes.get_mut(ino).expect(INODE_EXISTS)
    }

    fn subtract_usage(&mut self, bytes: u64) {
        let remaining = self.tree.bytes.checked_sub(bytes);
        self.tree.bytes = remaining.expect("the tree's byte count includes all stored data");
    }

    /// Records a change to the entries of `parent`. `links` is the change in its number of
    /// subdirectories.
    pub fn touch_listing(&mut self, parent: Ino, links: i32) {
        let (zxid, now) = (self.zxid(), self.now());
        let inode = self.inode_mut(parent);
        inode.mtime = now;
        inode.ctime = now;
        // A removed directory that is being emptied keeps a link count of 0.
        if inode.links > 0 {
            let updated = inode.links.checked_add_signed(links);
            inode.links = updated.expect("a directory has a link for each of its subdirectories");
        }
        let directory = inode.directory_mut().expect("only a directory has a listing");
        directory.state.pzxid = zxid;
        directory.state.cversion += 1;
        self.emit(Change::Attributes { ino: parent });
    }

    /// Makes the proposing session the entry's owner if `parent` is an `ephemeral` directory.
    fn own_if_ephemeral(&mut self, parent: Ino, cookie: Cookie, ino: Ino) {
        if self.directory(parent).is_ok_and(|found| found.state.role == Role::Ephemeral) {
            self.assign_to_session(parent, cookie, ino);
        }
    }

    /// Makes the proposing session the entry's owner.
    pub fn assign_to_session(&mut self, parent: Ino, cookie: Cookie, ino: Ino) {
        let session = self.session;
        let Some(owner) = self.tree.session_mut(session) else { return };
        owner.ephemerals.insert((parent, cookie), ());
        if let Some(directory) = self.tree.directory_mut(parent) {
            directory.owners.insert(cookie, session);
        }
        if let Some(inode) = self.tree.inodes.get_mut(ino) {
            inode.set_owner(session);
        }
    }

    /// Detaches the entry from its owning session, if it has one.
    pub fn disown_entry(&mut self, parent: Ino, cookie: Cookie) {
        let Some(Some(directory)) = self.tree.inodes.get(parent).map(Inode::directory) else {
            return;
        };
        if directory.owners.is_empty() {
            return;
        }
        let ino = directory.entries.get(cookie).map(|entry| entry.ino);
        let owners = self.tree.directory_mut(parent).map(|directory| &mut directory.owners);
        let Some(session) = owners.and_then(|owners| owners.remove(cookie)) else { return };
        if let Some(owner) = self.tree.owner_mut(session) {
            owner.ephemerals.remove((parent, cookie));
        }
        if let Some(inode) = ino.and_then(|ino| self.tree.inodes.get_mut(ino))
            && inode.owner() == session
        {
            inode.set_owner(SessionId::NONE);
        }
    }
}

/// Operations on inodes.
impl Txn<'_> {
    /// Inserts an inode and returns its newly allocated number.
    pub fn add_inode(&mut self, inode: Inode) -> Ino {
        let ino = Ino(self.tree.next_ino);
        self.tree.next_ino += 1;
        self.tree.bytes += inode.stored();
        self.tree.inodes.insert(ino, inode);
        ino
    }

    /// Runs `change` on an inode and updates the tree's byte count. Returns `None` if the inode
    /// does not exist.
    pub fn update_inode<T>(&mut self, ino: Ino, change: impl FnOnce(&mut Inode) -> T) -> Option<T> {
        let inode = self.tree.inodes.get_mut(ino)?;
        let before = inode.stored();
        let old_length = inode.file_length();
        let result = change(inode);
        let after = inode.stored();
        let new_length = inode.file_length();

        self.tree.track_resize(ino, old_length, new_length);
        self.tree.ledger.resize(ino, before, after);
        self.tree.bytes += after;
        self.subtract_usage(before);
        Some(result)
    }

    /// Deletes an inode together with its locks and its fence.
    pub fn free(&mut self, ino: Ino) {
        self.tree.note_slots(ino);
        self.tree.put_writers(ino, None);
        self.tree.discharge(ino);
        if let Some(inode) = self.tree.inodes.remove(ino) {
            self.subtract_usage(inode.stored());
            self.tree.locks.forget(ino);
            self.tree.fenced.remove(ino);
            self.emit(Change::Freed { ino });
        }
    }

    /// Emits a [`Change::Granted`] for each grant.
    pub fn emit_grants(&mut self, grants: impl IntoIterator<Item = Grant>) {
        let granted = grants.into_iter().map(|grant| Change::Granted {
            session: grant.session,
            ino: grant.ino,
            waiter: grant.waiter,
            token: grant.token,
        });
        self.changes.extend(granted);
    }
}
