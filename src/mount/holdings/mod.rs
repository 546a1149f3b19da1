//! Which descriptor or process holds each lock, ticket and bound entry of a mount's session.
//!
//! The tree knows only the session. This record is kept current in shared memory, so that the guard
//! can stop the holders without the daemon, and the next daemon can resume after a crash.

mod actions;
mod file;
pub(super) mod holders;

pub(crate) use actions::{Cause, GuardAction, Signal};
pub(crate) use file::{Header, HoldingsFile};

use crate::procfs::sighting::Sighting;
use crate::tree::{Ino, LockOwner, SessionId, Zxid};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Record {
    File(OpenFile),
    Lock(FileLock),
    Ticket(HeldTicket),
    Owner(EntryOwner),
    Wait(WaitingCall),
}

/// A handle of a file on which this mount has had or awaited a lock since it was opened, or that
/// had a writer at a handover.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct OpenFile {
    pub fh: u64,
    pub ino: Ino,
    pub flags: i32,
    /// The process that opened it, or 0.
    pub opener: u32,
    /// Whether `keepfs lock` watches its lock, and ends its own job.
    pub is_job: bool,
    /// Whether the keeper has failed a write.
    pub has_failed_write: bool,
}

/// A lock that was granted through a handle.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct FileLock {
    pub fh: u64,
    /// The inode of the descriptor.
    pub ino: Ino,
    pub kind: LockKind,
    pub session: SessionId,
    /// The process that asked for it, or 0.
    pub locker: u32,
    /// Whether it stands for more than the file's own data, unlike a byte range or a barrier.
    pub is_whole: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum LockKind {
    Range(LockOwner),
    /// With `by_flock` it ends with the handle. Otherwise it also has a [`HeldTicket`].
    Ticket {
        directory: Ino,
        ticket: Ino,
        by_flock: bool,
    },
}

/// A ticket that can outlast its descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct HeldTicket {
    pub ticket: Ino,
    pub session: SessionId,
    /// The process whose pid it contains.
    pub process: Option<Sighting>,
    /// Whether that process may be signaled. Any user can write any pid.
    pub is_guarded: bool,
    /// Whether its last close was by an exit, or there was none yet: `open` may still fail.
    pub closed_by_exit: bool,
    /// Its queue, once its process or its taker is recorded.
    pub directory: Option<Ino>,
    /// The script that took it, if that may be signaled. Never set together with `process`: a slot
    /// has room for only one.
    pub taker: Option<Sighting>,
}

impl HeldTicket {
    /// Returns the process that may run only while the ticket is held.
    pub fn guarded_process(&self) -> Option<Sighting> {
        self.process.filter(|_| self.is_guarded).or(self.taker)
    }
}

/// A process whose exit removes an ephemeral entry.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct EntryOwner {
    pub key: u64,
    pub parent: Ino,
    pub ino: Ino,
    pub process: Sighting,
}

/// A call that has joined a queue. After a crash, the next daemon gets it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct WaitingCall {
    pub thread: u32,
    /// The inode of its request.
    pub ino: Ino,
    pub place: Place,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Place {
    Range {
        fh: u64,
        waiter: Zxid,
        is_conversion: bool,
    },
    /// An `flock` in a `lock` directory.
    Flock {
        fh: u64,
        ticket: Ino,
    },
    /// An `open` of a ticket.
    Open,
    /// The same, while the reply is sent. A crash fails it.
    Granted {
        fh: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordId {
    /// The open file itself, or one of its locks.
    Handle(u64, Option<LockKind>),
    Ticket(Ino),
    Wait(WaitingCall),
    Owner(u64),
}

impl Record {
    pub fn id(&self) -> RecordId {
        match self {
            Record::File(file) => RecordId::Handle(file.fh, None),
            Record::Lock(lock) => RecordId::Handle(lock.fh, Some(lock.kind)),
            Record::Ticket(held) => RecordId::Ticket(held.ticket),
            Record::Owner(owner) => RecordId::Owner(owner.key),
            Record::Wait(call) => RecordId::Wait(*call),
        }
    }

    pub fn file(self) -> Option<OpenFile> {
        if let Record::File(file) = self { Some(file) } else { None }
    }

    pub fn lock(self) -> Option<FileLock> {
        if let Record::Lock(lock) = self { Some(lock) } else { None }
    }

    /// Returns the session of a lock or a ticket.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Record::Lock(FileLock { session, .. }) | Record::Ticket(HeldTicket { session, .. }) => {
                Some(*session)
            }
            Record::File(_) | Record::Owner(_) | Record::Wait(_) => None,
        }
    }

    /// Returns the inode under which the record is indexed: its ticket, or else its file.
    fn subject(&self) -> Ino {
        match *self {
            Record::Lock(FileLock { kind: LockKind::Ticket { ticket, .. }, .. })
            | Record::Ticket(HeldTicket { ticket, .. }) => ticket,
            Record::File(OpenFile { ino, .. })
            | Record::Lock(FileLock { ino, .. })
            | Record::Wait(WaitingCall { ino, .. })
            | Record::Owner(EntryOwner { ino, .. }) => ino,
        }
    }
}

/// The records, with a copy in a file if the mount is persistent or guarded.
#[derive(Default)]
pub(crate) struct Holdings {
    records: BTreeMap<RecordId, Stored>,
    by_subject: BTreeSet<(Ino, RecordId)>,
    free_slots: Vec<usize>,
    pub file: Option<Arc<HoldingsFile>>,
}

struct Stored {
    slot: usize,
    record: Record,
}

impl Holdings {
    /// Continues the records in `file`. Only one process at a time may change them.
    pub fn open(file: &Arc<HoldingsFile>) -> Holdings {
        let mut holdings = Holdings { file: Some(Arc::clone(file)), ..Holdings::default() };

        for (slot, record) in file.slots().enumerate() {
            match record {
                Some(record) => holdings.index(slot, record),
                None => holdings.free_slots.push(slot),
            }
        }
        holdings
    }

    /// Returns whether nothing is held or awaited.
    pub fn is_idle(&self) -> bool {
        self.records.values().all(|stored| stored.record.file().is_some())
    }

    pub fn all(&self) -> Vec<Record> {
        self.records.values().map(|stored| stored.record).collect()
    }

    pub fn get(&self, id: RecordId) -> Option<Record> {
        self.records.get(&id).map(|stored| stored.record)
    }

    /// Returns the records about a file or a ticket.
    pub fn about(&self, ino: Ino) -> impl Iterator<Item = Record> {
        let ids = (ino, RecordId::Handle(0, None))..=(ino, RecordId::Owner(u64::MAX));
        self.by_subject.range(ids).map(|(_, id)| self.records[id].record)
    }

    /// Returns the locks of a handle.
    pub fn locks_of(&self, fh: u64) -> Vec<FileLock> {
        let following = self.records.range((Excluded(RecordId::Handle(fh, None)), Unbounded));
        following.map_while(|(_, stored)| stored.record.lock().filter(|it| it.fh == fh)).collect()
    }

    pub fn set(&mut self, record: Record) {
        let slot = match self.records.get(&record.id()) {
            Some(stored) if stored.record == record => return,
            Some(stored) => {
                assert_eq!(stored.record.subject(), record.subject(), "an id has one subject");
                stored.slot
            }
            None => self.free_slots.pop().unwrap_or(self.records.len()),
        };

        self.index(slot, record);
        self.file.iter().for_each(|file| file.set_slot(slot, Some(record)));
    }

    pub fn remove(&mut self, id: RecordId) {
        let Some(Stored { slot, record }) = self.records.remove(&id) else { return };

        self.by_subject.remove(&(record.subject(), id));
        self.free_slots.push(slot);
        self.file.iter().for_each(|file| file.set_slot(slot, None));
    }

    /// Removes the locks of a handle.
    pub fn unlock(&mut self, fh: u64) {
        self.locks_of(fh).into_iter().for_each(|lock| self.remove(Record::Lock(lock).id()));
    }

    pub fn close(&mut self, fh: u64) {
        self.unlock(fh);
        self.remove(RecordId::Handle(fh, None));
    }

    pub fn record_failed_write(&mut self, fh: u64) {
        if let Some(Record::File(file)) = self.get(RecordId::Handle(fh, None)) {
            self.set(Record::File(OpenFile { has_failed_write: true, ..file }));
        }
    }

    pub fn record_ticket_close(&mut self, ticket: Ino, closed_by_exit: bool) {
        if let Some(Record::Ticket(held)) = self.get(RecordId::Ticket(ticket)) {
            self.set(Record::Ticket(HeldTicket { closed_by_exit, ..held }));
        }
    }

    /// Returns a granted ticket that does not end with any process.
    pub fn unbound_ticket(&self, ticket: Ino) -> Option<HeldTicket> {
        match self.get(RecordId::Ticket(ticket)) {
            Some(Record::Ticket(held)) if held.process.is_none() => Some(held),
            _ => None,
        }
    }

    /// Removes a ticket, and the locks that stand for it.
    pub fn end_ticket(&mut self, ticket: Ino) {
        for record in Vec::from_iter(self.about(ticket)) {
            let kind = record.lock().map(|lock| lock.kind);
            if matches!(kind, Some(LockKind::Ticket { .. })) {
                self.remove(record.id());
            }
        }
        self.remove(RecordId::Ticket(ticket));
    }

    /// Removes the locks and tickets of the sessions before `session`.
    pub fn forget_before(&mut self, session: SessionId) {
        let is_older = |record: &&Record| record.session().is_some_and(|its| its < session);
        self.all().iter().filter(is_older).for_each(|record| self.remove(record.id()));
    }

    /// Removes the locks of an owner on a file.
    pub fn end_owner(&mut self, ino: Ino, owner: LockOwner) {
        let is_owned = |it: &Record| it.lock().is_some_and(|it| it.kind == LockKind::Range(owner));
        let owned = Vec::from_iter(self.about(ino).filter(is_owned));
        owned.iter().for_each(|record| self.remove(record.id()));
    }

    fn index(&mut self, slot: usize, record: Record) {
        self.by_subject.insert((record.subject(), record.id()));
        self.records.insert(record.id(), Stored { slot, record });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a record of the largest size.
    fn lock(number: u64) -> Record {
        let ino = Ino(u64::MAX - number);
        let kind = LockKind::Ticket { directory: ino, ticket: ino, by_flock: true };
        let session = SessionId(u64::MAX);
        Record::Lock(FileLock { fh: ino.0, ino, kind, session, locker: u32::MAX, is_whole: true })
    }

    #[test]
    fn a_successor_continues_the_records_and_reuses_their_slots() {
        let file = Arc::new(HoldingsFile::create().unwrap());
        let mut first = Holdings::open(&file);
        (1..=3).for_each(|number| first.set(lock(number)));
        first.close(u64::MAX - 1);

        let mut second = Holdings::open(&file);
        second.set(lock(4));
        second.set(lock(5));
        second.end_ticket(Ino(u64::MAX - 2));

        let expected = [Some(4), None, Some(3), Some(5)].map(|number| number.map(lock));
        assert_eq!(Vec::from_iter(file.slots()), expected);
    }
}
