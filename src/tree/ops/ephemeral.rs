//! Entries owned by a session: ephemeral entries and claims.
//!
//! An entry of an `ephemeral` directory is removed when its session ends, or earlier if its process
//! exits or its lease expires. A claim is an entry that was moved out of a `queue` directory.
//! Instead of being removed, it returns to the queue.

use super::rename::{EntryPath, ResolvedEntry};
use crate::tree::txn::{ENTRY_EXISTS, Txn};
use crate::tree::types::cookie_key::Cookie;
use crate::tree::{
    Change, EphemeralOptions, Ino, Name, Refusal, Reply, Role, SessionId, Time, Tree,
};

/// The subdirectory of a queue into which opening a file moves it.
pub const CLAIMED: &str = ".claimed";

/// An ephemeral entry that expires unless it is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leased {
    pub ino: Ino,
    /// The time of the last renewal, which is the inode's `ctime`.
    pub renewed: Time,
    /// The duration of the lease, in seconds.
    pub lease: u32,
}

impl Txn<'_> {
    /// Ends an entry owned by the proposing session. With `unrenewed`, does so only if its lease
    /// has expired at the timestamp of this log entry.
    ///
    /// # Errors
    /// `NotFound` if the session owns no such entry, `WouldBlock` if the lease has not expired.
    pub fn end_ephemeral(&mut self, ino: Ino, unrenewed: bool) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        let own = self.tree.owned_entries(ino).find(|(_, owner)| *owner == session);
        let ((parent, cookie), _) = own.ok_or(Refusal::NotFound)?;
        if unrenewed {
            let lease = self.tree.terms(parent).map_or(0, |terms| terms.lease);
            let expiry = self.inode(ino)?.ctime.seconds().saturating_add(lease.into());
            if lease == 0 || self.now().seconds() <= expiry {
                return Err(Refusal::WouldBlock);
            }
        }
        self.end_entry(parent, cookie);
        Ok(Reply::Done)
    }

    /// Ends the entry `name` of `ino`, whose process has exited.
    ///
    /// # Errors
    /// `NotFound` if the session owns no such entry.
    pub fn end_named(&mut self, parent: Ino, name: &[u8], ino: Ino) -> Result<Reply, Refusal> {
        if self.tree.owned(parent, name) != Some((ino, self.live_session()?)) {
            return Err(Refusal::NotFound);
        }
        self.end_entry(parent, self.entry(parent, name)?.0);
        Ok(Reply::Done)
    }

    /// Checks that `ino` may get a name in `to`, replacing the entry `from` if given. A claim's
    /// origin is stored in the inode, so a claimed inode must not have a second session-owned name.
    ///
    /// # Errors
    /// `Busy`, from level 2 on.
    pub fn check_single_claim(
        &self,
        ino: Ino,
        from: Option<(Ino, Cookie)>,
        to: Ino,
    ) -> Result<(), Refusal> {
        let is_claimed = self.inode(ino)?.ext.as_ref().is_some_and(|rare| rare.claimed.is_some());
        let involves_claim = from.is_some_and(|(from, _)| self.tree.is_claim(from, to))
            || is_claimed && self.tree.role(to) == Some(Role::Ephemeral);
        let has_another = || self.tree.owned_entries(ino).any(|(entry, _)| Some(entry) != from);
        if involves_claim && self.tree.level() >= 2 && has_another() {
            Err(Refusal::Busy)
        } else {
            Ok(())
        }
    }

    /// Removes an entry of any kind whose session, process or lease has ended. A claim returns to
    /// its queue instead.
    pub fn end_entry(&mut self, parent: Ino, cookie: Cookie) {
        let entries = self.directory(parent).map(|directory| &directory.entries);
        let Some(ino) = entries.ok().and_then(|entries| Some(entries.get(cookie)?.ino)) else {
            return;
        };
        let claimed = self.inode(ino).ok().and_then(|inode| inode.ext.as_ref()?.claimed.clone());
        match claimed {
            Some(from) => self.requeue((parent, cookie), ino, &from),
            None => self.force_remove(parent, cookie),
        }
    }

    /// Records a claim if the rename moved an entry out of a `queue`. The proposing session owns
    /// the entry until it is removed or moved again.
    pub fn claim(&mut self, from: &EntryPath, to: &EntryPath, moved: Ino) {
        if !self.tree.is_claim(from.parent, to.parent) {
            return;
        }
        let Ok((cookie, _)) = self.entry(to.parent, &to.name) else { return };
        self.assign_to_session(to.parent, cookie, moved);
        let from = Box::new((from.parent, from.name.clone()));
        self.inode_mut(moved).update_ext(|rare| rare.claimed = Some(from));
    }

    /// Returns a claim to its queue under its original name, or under `NAME.INO` if that is taken.
    /// If this is impossible, the entry stays where it is and loses its owner; in a removed
    /// directory it is deleted.
    fn requeue(&mut self, (parent, cookie): (Ino, Cookie), ino: Ino, from: &(Ino, Name)) {
        let (queue, name) = (from.0, &from.1);
        let fallback: Name =
            [&name[..name.len().min(200)], format!(".{ino}").as_bytes()].concat().into();
        let is_free = |name: &&Name| {
            let queue = self.linked_directory(queue);
            queue.is_ok_and(|queue| queue.entries.find(name).is_none())
        };
        let free_name = [name, &fallback].into_iter().find(is_free).cloned();
        let would_cycle = self.is_within(queue, ino) != Ok(false);
        let (is_directory, from) = (self.directory(ino).is_ok(), self.entry_path(parent, cookie));
        let can_move = !would_cycle && self.check_crossing(ino, parent, queue).is_ok();
        match free_name {
            Some(name) if can_move && self.may_requeue_znode(parent, queue, &name) => {
                let resolved = ResolvedEntry { cookie, ino, is_directory };
                self.move_entry(&from, resolved, &EntryPath { parent: queue, name }, None);
            }
            _ if self.linked_directory(parent).is_err() => self.force_remove(parent, cookie),
            _ => {
                self.disown_entry(parent, cookie);
                self.emit(Change::Attributes { ino });
            }
        }
    }

    fn entry_path(&self, parent: Ino, cookie: Cookie) -> EntryPath {
        let entries = self.directory(parent).map(|directory| &directory.entries);
        let entry = entries.ok().and_then(|entries| entries.get(cookie));
        EntryPath { parent, name: entry.expect(ENTRY_EXISTS).name.as_bytes().into() }
    }
}

impl Tree {
    /// Returns the options that apply to a new entry in `to`. `from` is the source directory of a
    /// rename. A claim is always bound to the claiming process.
    pub fn terms_of_new(&self, from: Option<Ino>, to: Ino) -> EphemeralOptions {
        let is_claim = from.is_some_and(|from| self.is_claim(from, to));
        let terms = self.terms(to).unwrap_or_default();
        EphemeralOptions { bound: terms.bound || is_claim, ..terms }
    }

    /// Returns whether a rename from directory `from` to directory `to` is a claim.
    fn is_claim(&self, from: Ino, to: Ino) -> bool {
        self.role(from) == Some(Role::Queue) && self.role(to) != Some(Role::Queue)
    }

    /// Returns whether the inode was moved out of a queue, and returns there if its owner ends.
    pub(crate) fn is_claimed(&self, ino: Ino) -> bool {
        let ext = self.inodes.get(ino).and_then(|inode| inode.ext.as_ref());
        ext.is_some_and(|ext| ext.claimed.is_some())
    }

    /// Returns the [`CLAIMED`] subdirectory, if `queue` is a queue and has one.
    pub fn claims_of(&self, queue: Ino) -> Option<Ino> {
        let claimed =
            (self.role(queue)? == Role::Queue).then(|| self.lookup(queue, CLAIMED.as_bytes()));
        claimed?.ok().filter(|ino| self.role(*ino) == Some(Role::Plain))
    }

    /// Returns whether `directory` is the [`CLAIMED`] subdirectory of a queue.
    pub fn takes_claims(&self, directory: Ino) -> bool {
        self.parent(directory).and_then(|queue| self.claims_of(queue)) == Some(directory)
    }

    fn role(&self, directory: Ino) -> Option<Role> {
        Some(self.inodes.get(directory)?.directory()?.state.role)
    }

    /// Returns the session's entries that have a lease.
    pub fn leased(&self, session: SessionId) -> Vec<Leased> {
        let Some(session) = self.sessions.get(session) else { return Vec::new() };
        let entries = session.ephemerals.iter().map(|(place, ())| place);
        let leased = entries.filter_map(|(parent, cookie)| {
            let directory = self.inodes.get(parent)?.directory()?;
            let lease = directory.state.terms.lease;
            let ino = (lease > 0).then(|| directory.entries.get(cookie))??.ino;
            Some(Leased { ino, renewed: self.inodes.get(ino)?.ctime, lease })
        });
        leased.collect()
    }

    /// Returns the directory and name of each entry of a session that ends with a process.
    pub(crate) fn bound_entries(&self, session: SessionId) -> Vec<(Ino, Name)> {
        let Some(session) = self.sessions.get(session) else { return Vec::new() };

        let bound = session.ephemerals.iter().filter_map(|((parent, cookie), ())| {
            let directory = self.inodes.get(parent)?.directory()?;
            let entry = directory.entries.get(cookie)?;
            let is_bound = directory.state.terms.bound || self.is_claimed(entry.ino);
            is_bound.then(|| (parent, entry.name.as_bytes().into()))
        });
        bound.collect()
    }

    /// Returns the inode and owning session of an entry, or `None` if it is missing or has no
    /// owner.
    pub fn owned(&self, parent: Ino, name: &[u8]) -> Option<(Ino, SessionId)> {
        let directory = self.inodes.get(parent)?.directory()?;
        let (cookie, ino) = directory.entries.find(name)?;
        Some((ino, *directory.owners.get(cookie)?))
    }

    /// Returns the session-owned entries of an inode, each with its owner.
    fn owned_entries(&self, ino: Ino) -> impl Iterator<Item = ((Ino, Cookie), SessionId)> {
        let hints = self.inodes.get(ino).into_iter().flat_map(|inode| inode.parent_hints());
        let per_hint = hints.filter_map(move |hint| {
            let (parent, (first, end)) = (hint.parent()?, hint.cookie_range());
            let directory = self.inodes.get(parent)?.directory()?;
            let candidates =
                directory.owners.from(first).take_while(move |(cookie, _)| *cookie < end);
            let refers_to_inode =
                move |cookie| directory.entries.get(cookie).is_some_and(|entry| entry.ino == ino);
            let matching = candidates.filter(move |(cookie, _)| refers_to_inode(*cookie));
            Some(matching.map(move |(cookie, owner)| ((parent, cookie), *owner)))
        });
        per_hint.flatten()
    }
}
