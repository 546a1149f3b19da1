//! Tracking of the path by which a thread reached a file in a queue whose files are claimed by
//! `open`.
//!
//! OPEN names an inode, not a path. By the time it arrives, another worker may have claimed,
//! processed and moved the file. The kernel therefore caches no entries of such a queue, and LOOKUP
//! records for each thread the entry that it returned.

use crate::tree::{Ino, Name, Tree};
use bincode::{Decode, Encode};
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The number of threads in one generation. Between one and two generations are remembered.
const GENERATION_SIZE: usize = 4096;

/// Each thread's last lookup in such a queue, in two generations: newer and older.
#[derive(Default)]
pub struct QueueLookups(pub(super) Mutex<Generations>);

pub(super) type Generations = [BTreeMap<u32, QueueLookup>; 2];

#[derive(Clone, Encode, Decode)]
pub(super) struct QueueLookup {
    ino: Ino,
    /// The queue and name through which the thread reached the inode, if it came through a queue.
    entry: Option<(Ino, Name)>,
    /// Whether the thread has already been answered ESTALE. The kernel retries only once.
    is_retry: bool,
}

/// The action for a read-only `open`.
pub enum OpenAction {
    Plain,
    Claim(Claim),
    Fail(Errno),
}

/// A queue entry to claim, and the directory to move it to.
pub struct Claim {
    pub queue: Ino,
    pub name: Name,
    pub claimed: Ino,
}

impl QueueLookups {
    /// Records that a LOOKUP by `thread` resolved this entry to `ino`.
    pub fn record_lookup(&self, tree: &Tree, thread: u32, (parent, name): (Ino, &[u8]), ino: Ino) {
        if tree.claims_of(parent).is_some() && tree.parent(ino).is_none() {
            let is_retry = self.take(thread, ino).is_some_and(|walk| walk.is_retry);
            self.insert(thread, QueueLookup { ino, entry: Some((parent, name.into())), is_retry });
        } else if let Some(walk) = self.take(thread, ino).filter(|walk| walk.is_retry) {
            self.insert(thread, QueueLookup { entry: None, ..walk });
        }
    }

    /// Decides how to handle an OPEN. If the thread's path to the file is uncertain, ESTALE makes
    /// the kernel resolve it again.
    pub fn open_action(&self, tree: &Tree, thread: u32, ino: Ino) -> OpenAction {
        let directory = tree.directory_of(ino);
        let is_queued = directory.is_some_and(|parent| tree.claims_of(parent).is_some());
        let lookup = self.take(thread, ino);
        if thread == 0 {
            return if is_queued { OpenAction::Fail(Errno::EPERM) } else { OpenAction::Plain };
        }
        let is_retry = lookup.as_ref().is_some_and(|walk| walk.is_retry);
        match lookup.and_then(|walk| walk.entry) {
            Some((queue, name)) => match tree.claims_of(queue) {
                Some(claimed) if tree.lookup(queue, &name) == Ok(ino) => {
                    return OpenAction::Claim(Claim { queue, name, claimed });
                }
                _ if is_retry => return OpenAction::Fail(Errno::ENOENT),
                _ => {}
            },
            None if is_retry => return OpenAction::Plain,
            None if is_queued || directory.is_some_and(|parent| tree.takes_claims(parent)) => {}
            None => return OpenAction::Plain,
        }
        self.insert(thread, QueueLookup { ino, entry: None, is_retry: true });
        OpenAction::Fail(Errno::ESTALE)
    }

    fn insert(&self, thread: u32, lookup: QueueLookup) {
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= GENERATION_SIZE {
            *older = std::mem::take(newer);
        }
        older.remove(&thread);
        newer.insert(thread, lookup);
    }

    fn take(&self, thread: u32, ino: Ino) -> Option<QueueLookup> {
        let mut generations = self.0.lock();
        let generation = generations
            .iter_mut()
            .find(|lookups| lookups.get(&thread).is_some_and(|walk| walk.ino == ino))?;
        generation.remove(&thread)
    }
}
