//! Lock commands: tickets in `lock` directories and byte ranges of files.
//!
//! A ticket is a file that represents a place in a queue. If several tickets share a name, only the
//! first in the queue has the directory entry. The others are hidden until their turn: they have a
//! link count of 1 but no entry.

use super::orphan::UNLISTED;
use crate::tree::inode::Inode;
use crate::tree::inode::directory::Directory;
use crate::tree::jobs::REGISTRY;
use crate::tree::locks::{EndedTicket, LockGrant, Owner, Span};
use crate::tree::txn::Txn;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::types::name::check_name;
use crate::tree::{
    Change, Create, Ino, Lock, LockOwner, LockView, Name, NewNode, Refusal, Reply, TicketInfo,
    Tree, Zxid,
};

impl Txn<'_> {
    /// Creates a ticket in a `lock` or `barrier` directory. The caller must have validated the name
    /// and the directory.
    pub fn create_ticket(&mut self, create: &Create) -> Result<Reply, Refusal> {
        let unknown_process = TicketInfo { pid: 0, uid: 0, command: Box::default() };
        let process = create.ticket.as_ref().unwrap_or(&unknown_process);
        if self.directory(create.parent)?.entries.find(&create.name).is_some() {
            return Err(Refusal::AlreadyExists);
        }
        self.add_ticket(create, process, None)
    }

    /// Queues a ticket behind the existing tickets of that name, if there are any.
    pub fn join_queue(
        &mut self,
        directory: Ino,
        name: &Name,
        process: &TicketInfo,
        create: &Create,
        wait: bool,
    ) -> Result<Reply, Refusal> {
        check_name(name)?;
        let queue = self.linked_directory(directory)?;
        if !queue.state.role.has_tickets() {
            return Err(Refusal::Invalid);
        }
        let taken = queue.entries.find(name).map(|(cookie, _)| cookie);
        let create = Create { parent: directory, name: name.clone(), wait, ..create.clone() };
        self.add_ticket(&create, process, taken)
    }

    /// Creates and queues a ticket. If its name is taken, `behind` is the cookie of that entry.
    fn add_ticket(
        &mut self,
        create: &Create,
        process: &TicketInfo,
        behind: Option<Cookie>,
    ) -> Result<Reply, Refusal> {
        if create.node != NewNode::File {
            return Err(Refusal::NotPermitted);
        }
        let session = self.live_session()?;
        self.check_lock_process(process)?;
        self.check_space(create.parent, 1, create.name.len() as u64)?;
        self.check_new_znode(create.parent, &create.name)?;
        if !self.has_room_for_locks(1) {
            return Err(Refusal::NoLocks);
        }
        let mut inode = self.new_inode(create)?;
        inode.set_owner(session);
        let (ino, name) = (Ino(self.tree.next_ino), create.name.clone());
        let (zxid, stamp) = (self.zxid(), self.stamp());
        let (granted, others) = self.tree.locks.enqueue_ticket(
            create.parent,
            ino,
            name,
            session,
            zxid,
            stamp,
            process,
            create.wait,
        )?;
        self.add_inode(inode);
        self.tree.charge(create.parent, ino);
        match behind {
            Some(cookie) => self.tree.hide_ticket(create.parent, cookie, ino),
            None => {
                self.add_entry(create.parent, &create.name, ino);
                self.touch_listing(create.parent, 0);
            }
        }
        self.track_ticket(create.parent, &create.name, ino);
        self.emit_grants(others);
        Ok(match granted {
            LockGrant::Held { token } => Reply::Granted { ino, token },
            LockGrant::Queued { waiter } => Reply::Queued { ino, waiter },
        })
    }

    /// Removes one of the proposing session's tickets.
    pub fn drop_ticket(&mut self, directory: Ino, ticket: Ino) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        let found = self.tree.locks.ticket(ticket).filter(|found| found.ino == directory);
        if found.ok_or(Refusal::NotFound)?.session != session {
            return Err(Refusal::NotPermitted);
        }
        self.remove_ticket(ticket);
        Ok(Reply::Done)
    }

    /// Removes a ticket from its queue and directory, and grants the lock to the next waiter.
    pub fn remove_ticket(&mut self, ticket: Ino) {
        let zxid = self.zxid();
        let location = self.tree.locks.ticket_place(ticket);
        let Some((directory, sequence, name)) = location else { return };
        let name = name.clone();
        let granted = self.tree.locks.remove_ticket(ticket, zxid);
        self.unlink_ticket(directory, &name, ticket, sequence);
        self.emit_grants(granted);
    }

    /// Unlinks a dequeued ticket and passes its directory entry to the next ticket of the same
    /// name.
    fn unlink_ticket(&mut self, directory: Ino, name: &[u8], ticket: Ino, sequence: u64) {
        self.track_deletion(directory, ticket);
        let Ok(found) = self.directory(directory) else { return };
        let Some((cookie, visible)) = found.entries.find(name) else { return };
        if visible != ticket {
            self.unhide_ticket(directory, (cookie, sequence));
            self.release_name(ticket);
            return self.tree.record_last_path(ticket, directory, UNLISTED);
        }
        if let Some((key, next)) = found.next_hidden(cookie) {
            self.unhide_ticket(directory, key);
            self.replace_entry(directory, cookie, next);
        } else {
            self.remove_entry(directory, cookie);
        }
        self.touch_listing(directory, 0);
        self.release_name(ticket);
    }

    /// Removes a ticket from the directory's hidden tickets.
    fn unhide_ticket(&mut self, directory: Ino, key: (Cookie, u64)) {
        if let Some(directory) = self.tree.directory_mut(directory) {
            directory.hidden.remove(key);
        }
    }

    pub fn lock(&mut self, lock: &Lock) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        self.inode(lock.ino)?;
        let span = Span { start: lock.start, end: lock.end };
        if !lock.wait && self.tree.is_foreign_sqlite_shm(lock.ino, span, session) {
            return Err(Refusal::WouldBlock);
        }
        let (zxid, stamp) = (self.zxid(), self.stamp());
        self.check_lock_process(&lock.who)?;

        let has_room = self.has_room_for_locks(1)
            && (lock.ino != REGISTRY || self.tree.token_has_room_for_job(session));
        if !has_room && self.tree.locks.would_grow(session, zxid, lock) {
            return Err(Refusal::NoLocks);
        }
        let (granted, others) = self.tree.locks.lock(session, zxid, stamp, lock)?;
        self.emit_grants(others);
        Ok(match granted {
            LockGrant::Held { token } => Reply::Granted { ino: lock.ino, token },
            LockGrant::Queued { waiter } => Reply::Queued { ino: lock.ino, waiter },
        })
    }

    pub fn unlock(
        &mut self,
        ino: Ino,
        owner: LockOwner,
        start: u64,
        end: u64,
    ) -> Result<Reply, Refusal> {
        let owner = Owner { session: self.live_session()?, owner };
        let span = Span { start, end };
        if let Some(uid) = self.tree.locks.user_of_split_range(ino, owner, span) {
            self.act_for(uid);
            if !self.has_room_for_locks(1) {
                return Err(Refusal::NoLocks);
            }
        }

        let zxid = self.zxid();
        let granted = self.tree.locks.unlock(ino, owner, span, zxid)?;
        self.emit_grants(granted);
        Ok(Reply::Done)
    }

    /// Forcibly releases all holders and grants the lock to the next waiters. Returns `NotFound` if
    /// the lock is not held.
    pub fn break_lock(&mut self, ino: Ino) -> Result<Reply, Refusal> {
        self.live_session()?;
        let mut holders = self.tree.locks.of(ino);
        holders.retain(|lock| lock.token.is_some());
        if holders.is_empty() {
            return Err(Refusal::NotFound);
        }
        for LockView { ticket, session, owner, .. } in holders {
            if let Some((_, ticket)) = ticket {
                self.remove_ticket(ticket);
                continue;
            }
            let zxid = self.zxid();
            self.emit(Change::Broken { session, ino, owner });
            let granted =
                self.tree.locks.unlock(ino, Owner { session, owner }, Span::WHOLE, zxid)?;
            self.emit_grants(granted);
        }
        Ok(Reply::Done)
    }

    /// Cancels a lock request, and releases the lock if it was granted. An unknown request is not
    /// an error.
    pub fn cancel_wait(&mut self, ino: Ino, waiter: Zxid) -> Result<Reply, Refusal> {
        let (session, zxid) = (self.live_session()?, self.zxid());
        match self.tree.locks.ticket(ino) {
            Some(found) if found.waiter == waiter && found.session == session => {
                self.remove_ticket(ino);
            }
            _ => {
                let granted = self.tree.locks.cancel(ino, session, waiter, zxid);
                self.emit_grants(granted);
            }
        }
        Ok(Reply::Done)
    }

    /// Cancels a range request only if it is still queued.
    pub fn leave_queue(&mut self, ino: Ino, waiter: Zxid) -> Result<Reply, Refusal> {
        match self.tree.locks.outcome(ino, waiter) {
            Some(LockGrant::Queued { .. }) => self.cancel_wait(ino, waiter),
            _ => Ok(Reply::Done),
        }
    }

    /// Releases locks and tickets of ended sessions, within the budget `work`.
    pub fn release_ended_locks(&mut self, work: &mut usize) {
        let zxid = self.zxid();
        let ended = self.tree.locks.take_back(zxid, work);
        for EndedTicket { directory, name, ticket, sequence } in ended.tickets {
            self.unlink_ticket(directory, &name, ticket, sequence);
        }
        self.emit_grants(ended.grants);
    }
}

impl Directory {
    /// Returns the key and inode of the first hidden ticket behind an entry.
    fn next_hidden(&self, cookie: Cookie) -> Option<((Cookie, u64), Ino)> {
        let (key, ticket) = self.hidden.from((cookie, 0)).next()?;
        (key.0 == cookie).then_some((key, *ticket))
    }
}

impl Tree {
    /// Records that a ticket is hidden behind the entry `cookie`, which has the same name.
    fn hide_ticket(&mut self, directory: Ino, cookie: Cookie, ticket: Ino) {
        let location = self.locks.ticket_place(ticket);
        let (_, sequence, _) = location.expect("a hidden ticket is in its queue");
        if let Some(directory) = self.directory_mut(directory) {
            directory.hidden.insert((cookie, sequence), ticket);
        }
    }

    /// Rebuilds the hidden tickets of all directories from their queues and entries.
    pub(crate) fn rebuild_hidden_tickets(&mut self) {
        for directory in Vec::from_iter(self.locks.directories()) {
            self.rebuild_hidden_tickets_of(directory);
        }
    }

    pub(in crate::tree) fn rebuild_hidden_tickets_of(&mut self, directory: Ino) {
        let Some(found) = self.inodes.get_mut(directory).and_then(Inode::directory_mut) else {
            return;
        };

        let tickets = self.locks.tickets_after(directory, 0);
        let hidden = tickets.filter_map(|(sequence, name, ticket)| {
            let (cookie, visible) = found.entries.find(name)?;
            (visible != ticket).then_some(((cookie, sequence), ticket))
        });
        found.hidden = hidden.collect();
    }
}
