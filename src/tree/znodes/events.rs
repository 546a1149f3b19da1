//! The recent znode events, from which gateways fire watches.
//!
//! The change feed names inodes, and the tree may have moved on when a subscriber reads it. A watch
//! needs the path and ACL at the time of the change, so the tree keeps these for a while. They are
//! part of neither snapshots nor the state hash.
//!
//! A gateway says which events it has yet to send. Those are kept much longer, and all of its
//! connections send from this one copy.

use super::acl::AclList;
use super::event_path::{EventPath, SharedPaths};
use super::request::{Attachment, Namespace};
use crate::limits::{UNSENT_EVENT_BYTES_MAX, ZNODE_EVENT_BYTES_MAX};
use crate::tree::{SessionId, Zxid};
use bincode::{Decode, Encode};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A chunk takes no more events once it has this many, or this size in bytes.
const CHUNK_EVENTS: usize = 128;
const CHUNK_BYTES: usize = 16 << 10;
/// The number of earlier events that are searched for an event's ACL, so that it counts once.
const ACL_LOOKBACK: usize = 4;

/// The position of an event among those that this host's tree has recorded, from 1.
pub(crate) type EventNumber = u64;

/// One effect of a log entry on the znodes or their sessions.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ZnodeEvent {
    pub number: EventNumber,
    pub zxid: Zxid,
    pub kind: EventKind,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EventKind {
    /// A znode changed. Only clients to which `acl` gives READ may learn of it.
    Changed { change: ZnodeChange, namespace: Namespace, path: EventPath, acl: AclList },
    /// A session was opened, resumed, or given up by its gateway.
    Attached(Attachment),
    /// A session ended. The deletions of its ephemeral znodes follow.
    SessionEnded(SessionId),
    /// A write exceeded a limit of the quota of `subject`. A hard limit has refused it.
    OverQuota { subject: Box<str>, limit: i64, unit: &'static str, is_hard: bool },
}

/// The kinds of change that fire watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ZnodeChange {
    Created,
    Deleted,
    DataChanged,
    ChildrenChanged,
}

/// The latest events, within [`ZNODE_EVENT_BYTES_MAX`]. Those that a gateway needs are kept within
/// [`UNSENT_EVENT_BYTES_MAX`], in addition to the size of their largest entry.
#[derive(Clone, Default)]
pub(super) struct EventLog {
    /// Oldest first.
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// All events of later entries are retained.
    complete_after: Zxid,
    latest: EntrySize,
    largest_needed: EntrySize,
    /// The first event that this host's gateway needs; 0 without a gateway. The gateway sets it
    /// under the tree's read lock.
    first_needed: Arc<AtomicU64>,
    /// Set while the ephemeral znodes of a session are deleted.
    pub shared_paths: Option<SharedPaths>,
}

/// The events of one entry.
#[derive(Clone, Copy, Default)]
struct EntrySize {
    zxid: Zxid,
    last: EventNumber,
    bytes: usize,
}

/// Consecutive events, which clones of the tree share, and which are dropped together.
#[derive(Clone)]
struct Chunk {
    events: Arc<Vec<ZnodeEvent>>,
    first: EventNumber,
    /// The zxid of the last event.
    last: Zxid,
    bytes: usize,
}

impl Chunk {
    fn is_full(&self) -> bool {
        self.events.len() >= CHUNK_EVENTS || self.bytes >= CHUNK_BYTES
    }

    /// Returns the number that follows those of its events.
    fn end(&self) -> EventNumber {
        self.first + self.events.len() as u64
    }
}

impl EventLog {
    pub fn starting_after(zxid: Zxid) -> EventLog {
        EventLog { complete_after: zxid, ..EventLog::default() }
    }

    pub fn push(&mut self, zxid: Zxid, kind: EventKind) {
        let number = self.latest.last + 1;
        let shared_bytes = self.shared_paths.as_mut().map(|it| std::mem::take(&mut it.new_bytes));
        let bytes = self.bytes_of(&kind) + shared_bytes.unwrap_or(0);

        if self.chunks.back().is_none_or(Chunk::is_full) {
            let events = Arc::new(Vec::new());
            self.chunks.push_back(Chunk { events, first: number, last: zxid, bytes: 0 });
        }
        let newest = self.chunks.back_mut().expect("a chunk has room");
        newest.last = zxid;
        newest.bytes += bytes;
        Arc::make_mut(&mut newest.events).push(ZnodeEvent { number, zxid, kind });
        self.bytes += bytes;

        let earlier_bytes = if self.latest.zxid == zxid { self.latest.bytes } else { 0 };
        self.latest = EntrySize { zxid, last: number, bytes: earlier_bytes + bytes };
        self.trim();
    }

    /// Returns the memory that an event would add.
    fn bytes_of(&self, kind: &EventKind) -> usize {
        let referenced = match kind {
            EventKind::Changed { path, acl, .. } if self.has_counted(acl) => path.own_bytes(),
            EventKind::Changed { path, acl, .. } => path.own_bytes() + acl.bytes() as usize,
            EventKind::OverQuota { subject, .. } => subject.len(),
            EventKind::Attached(_) | EventKind::SessionEnded(_) => 0,
        };
        size_of::<ZnodeEvent>() + referenced
    }

    fn has_counted(&self, acl: &AclList) -> bool {
        let earlier = self.chunks.iter().rev().flat_map(|chunk| chunk.events.iter().rev());
        earlier.take(ACL_LOOKBACK).any(|event| match &event.kind {
            EventKind::Changed { acl: other, .. } => other.is_clone_of(acl),
            _ => false,
        })
    }

    /// Drops the oldest events that exceed the limits.
    fn trim(&mut self) {
        let first_needed = self.first_needed.load(Ordering::Relaxed);
        if self.latest.bytes > self.largest_needed.bytes || self.largest_needed.last < first_needed
        {
            self.largest_needed = self.latest;
        }

        while let Some(oldest) = self.chunks.front() {
            let is_needed = first_needed != 0 && first_needed < oldest.end();
            let limit = if is_needed {
                UNSENT_EVENT_BYTES_MAX + self.largest_needed.bytes
            } else {
                ZNODE_EVENT_BYTES_MAX
            };
            if self.bytes <= limit {
                return;
            }

            self.bytes -= oldest.bytes;
            self.complete_after = oldest.last;
            self.chunks.pop_front();
        }
    }

    /// Keeps all future events, and the past ones from `first` on, until the next call.
    pub fn retain(&self, first: Option<EventNumber>) {
        self.first_needed.store(first.unwrap_or(self.latest.last + 1), Ordering::Relaxed);
    }

    pub fn get(&self, number: EventNumber) -> Option<&ZnodeEvent> {
        let index = self.chunks.partition_point(|chunk| chunk.first <= number).checked_sub(1)?;
        let chunk = &self.chunks[index];
        chunk.events.get((number - chunk.first) as usize)
    }

    /// Returns the events of the entries after `zxid`, or `None` if some are no longer retained.
    pub fn after(&self, zxid: Zxid) -> Option<impl Iterator<Item = &ZnodeEvent>> {
        let first = self.chunks.partition_point(|chunk| chunk.last <= zxid);
        let later = self.chunks.range(first..).flat_map(move |Chunk { events, .. }| {
            &events[events.partition_point(|event| event.zxid <= zxid)..]
        });
        (zxid >= self.complete_after).then_some(later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn creation(path_bytes: usize) -> EventKind {
        EventKind::Changed {
            change: ZnodeChange::Created,
            namespace: Namespace::Main,
            path: EventPath::whole("a".repeat(path_bytes)),
            acl: AclList::default(),
        }
    }

    #[test]
    fn the_events_after_an_entry_are_complete_or_refused() {
        const ENTRIES: Zxid = 500;
        let zxids_after = |zxid: Zxid| (zxid + 1..=ENTRIES).flat_map(|zxid| [zxid; 7]);
        let mut log = EventLog::default();
        zxids_after(0).for_each(|zxid| log.push(zxid, creation(3000)));

        assert!(log.after(100).is_none());
        for zxid in 0..=ENTRIES {
            match log.after(zxid) {
                Some(events) => assert!(events.map(|event| event.zxid).eq(zxids_after(zxid))),
                None => assert!(zxid < 130),
            }
        }
    }

    #[test]
    fn needed_events_are_kept_within_a_limit_that_one_entry_cannot_exceed() {
        const MIB: usize = 1 << 20;
        let limit = (UNSENT_EVENT_BYTES_MAX / MIB) as u64;
        let mut log = EventLog::default();
        log.retain(None);

        (0..=limit).for_each(|_| log.push(1, creation(MIB)));
        (2..limit).for_each(|zxid| log.push(zxid, creation(MIB)));
        assert_eq!(log.after(0).unwrap().count() as u64, 2 * limit - 1);
        assert_eq!(log.get(1).unwrap().number, 1);

        (limit..limit + 3).for_each(|zxid| log.push(zxid, creation(MIB)));
        assert!(log.after(0).is_none() && log.get(1).is_none());

        log.retain(None);
        log.push(2 * limit, creation(1));
        assert!(log.bytes <= ZNODE_EVENT_BYTES_MAX);
    }
}
