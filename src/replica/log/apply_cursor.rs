//! Selects the entries to apply, including committed ones that are not yet on the local disk.
//!
//! A committed entry is durable on a majority, so no writer needs to wait for this replica's disk.
//! raft-rs hands out only entries that are durable here. The others come from the log cache, and
//! are skipped when raft-rs hands them out later. Its applied index can thus trail the tree's.
//!
//! A membership change waits for the local disk, because it changes raft-rs's own state.

use super::LogCache;
use raft::RaftLog;
use raft::eraftpb::{Entry, EntryType};

/// The maximum bytes of entries applied in one batch, which bounds how long readers are blocked.
pub(crate) const APPLY_BYTES: u64 = 1 << 20;

/// How far committed entries have been passed on.
pub(crate) struct ApplyCursor {
    /// The last entry that raft-rs has handed out.
    durable: u64,
    /// The last entry that was given to the driver.
    emitted: u64,
}

impl ApplyCursor {
    /// Starts after the snapshot at `index`.
    pub(crate) fn after(index: u64) -> ApplyCursor {
        ApplyCursor { durable: index, emitted: index }
    }

    /// Returns the last entry that raft-rs has handed out.
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Takes the committed entries of a Ready, and returns those that are new to the driver.
    pub(crate) fn take_durable(&mut self, mut entries: Vec<Entry>) -> Vec<Entry> {
        self.durable = entries.last().map_or(self.durable, |last| last.index);
        entries.retain(|entry| entry.index > self.emitted);
        self.emitted = self.emitted.max(self.durable);
        entries
    }

    /// Appends the next committed entries that are not durable here to `batch`.
    pub(crate) fn take_unsynced(&mut self, log: &RaftLog<LogCache>, batch: &mut Vec<Entry>) {
        assert!(log.unstable_entries().is_empty(), "the cache must hold the whole end of the log");
        if self.emitted < log.persisted {
            return;
        }

        let mut bytes = batch.iter().map(super::size).sum::<usize>() as u64;
        while self.emitted < log.committed
            && bytes < APPLY_BYTES
            && let Some(entry) = log.store.cached(self.emitted + 1)
            && entry.get_entry_type() == EntryType::EntryNormal
        {
            bytes += super::size(entry) as u64;
            batch.push(entry.clone());
            self.emitted = entry.index;
        }
    }
}
