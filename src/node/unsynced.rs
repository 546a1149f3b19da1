//! The entries that are applied, but not yet in the log on disk.
//!
//! An observer that catches up must get them from here. At their indexes, the disk may still hold
//! uncommitted entries of an earlier leader.

use crate::disk::Disk;
use crate::tree::Zxid;
use parking_lot::Mutex;
use raft::eraftpb::Entry;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;

/// Consecutive entries, which share their data with the replica's log cache.
#[derive(Default)]
pub struct UnsyncedEntries(Mutex<VecDeque<Entry>>);

impl UnsyncedEntries {
    /// Adds entries that are about to be applied, and forgets all up to index `durable`.
    pub fn update(&self, applied: &[Entry], durable: Zxid) {
        let mut entries = self.0.lock();
        let synced = entries.partition_point(|entry| entry.index <= durable);
        entries.drain(..synced);
        entries.extend(applied.iter().filter(|entry| entry.index > durable).cloned());
    }

    /// Returns about `max_bytes` from the start of `range`, all of which must be applied.
    pub fn read(
        &self,
        disk: &dyn Disk,
        range: Range<Zxid>,
        max_bytes: u64,
    ) -> io::Result<Vec<Entry>> {
        let entries = self.0.lock();
        let first = entries.front().map_or(Zxid::MAX, |entry| entry.index);
        if range.start < first {
            drop(entries);
            return disk.entries(range.start, range.end.min(first), max_bytes);
        }

        let mut bytes = 0;
        let is_wanted = |entry: &&Entry| {
            let has_room = bytes < max_bytes;
            bytes += entry.data.len() as u64;
            has_room && entry.index < range.end
        };
        let skipped = (range.start - first) as usize;
        Ok(entries.iter().skip(skipped).take_while(is_wanted).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{LogWrite, RaftLog};

    fn entries(indexes: Range<Zxid>, term: u64) -> Vec<Entry> {
        let entry = |index| Entry { index, term, data: vec![0; 10].into(), ..Entry::default() };
        indexes.map(entry).collect()
    }

    #[test]
    fn applied_entries_hide_those_of_an_earlier_leader_on_disk() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RaftLog::open(directory.path()).unwrap();
        disk.write(&[LogWrite { entries: entries(1..6, 1), ..LogWrite::default() }]).unwrap();
        let unsynced = UnsyncedEntries::default();

        unsynced.update(&entries(3..6, 2), 2);
        assert_eq!(unsynced.read(&disk, 1..6, 1000).unwrap(), entries(1..3, 1));
        assert_eq!(unsynced.read(&disk, 3..5, 1000).unwrap(), entries(3..5, 2));
        assert_eq!(unsynced.read(&disk, 4..6, 1).unwrap(), entries(4..5, 2));

        unsynced.update(&[], 5);
        assert!(unsynced.0.lock().is_empty());
    }
}
