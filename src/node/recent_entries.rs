//! The applied entries that some observer has yet to get, encoded once for all of them.

use crate::peers::fanout::announcement;
use crate::peers::rpc::observer::{Digest, entries_frame};
use crate::tree::Zxid;
use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// The limit on the memory of the frames, apart from the newest.
const BYTES_MAX: usize = 8 << 20;
/// The approximate memory of a frame beyond its bytes.
const FRAME_OVERHEAD: usize = 160;

/// Entries `first..=last`, encoded as one frame.
pub struct EntryFrame {
    pub first: Zxid,
    pub last: Zxid,
    pub frame: Bytes,
    announcement: OnceLock<Option<Digest>>,
}

/// Frames in the order of their entries.
#[derive(Default)]
pub struct RecentEntries {
    frames: VecDeque<Arc<EntryFrame>>,
    bytes: usize,
}

/// Returns an entry's encoded proposal, which is empty for Raft's internal entries.
fn proposal_of(entry: &Entry) -> &[u8] {
    match entry.get_entry_type() {
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    }
}

impl EntryFrame {
    /// Encodes the entries. Returns `None` if there are none or they cannot be encoded.
    pub fn new(entries: &[Entry]) -> Option<EntryFrame> {
        let (first, last) = (entries.first()?.index, entries.last()?.index);
        let frame = entries_frame(first, entries.iter().map(proposal_of)).inspect_err(|error| {
            log::warn!("cannot encode entries {first}..={last} for observers: {error}")
        });

        Some(EntryFrame { first, last, frame: frame.ok()?.into(), announcement: OnceLock::new() })
    }

    /// Returns the digest that observers with a relay get in its place, or `None` if it is too
    /// small for that.
    pub fn announcement(&self) -> Option<Digest> {
        *self.announcement.get_or_init(|| announcement(&self.frame))
    }

    fn weight(&self) -> usize {
        self.frame.len() + FRAME_OVERHEAD
    }
}

impl RecentEntries {
    /// Adds the newest frame, and drops the oldest beyond the limit.
    pub fn push(&mut self, entries: EntryFrame) {
        let last = self.frames.back().map_or(0, |newest| newest.last);
        assert!(last < entries.first, "entries are published in order");

        while self.bytes > BYTES_MAX {
            self.drop_oldest();
        }
        self.bytes += entries.weight();
        self.frames.push_back(Arc::new(entries));
    }

    /// Drops the frames that end before entry `index`.
    pub fn drop_before(&mut self, index: Zxid) {
        while self.frames.front().is_some_and(|oldest| oldest.last < index) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.frames.pop_front().map_or(0, |oldest| oldest.weight());
    }

    /// Returns about `bytes` of consecutive frames, or none if no frame starts at entry `first`.
    pub fn starting_at(&self, first: Zxid, bytes: usize) -> Vec<Arc<EntryFrame>> {
        let position = self.frames.partition_point(|entries| entries.first < first);
        let mut next = first;
        let mut taken = 0;

        let continues = |entries: &&Arc<EntryFrame>| {
            let is_wanted = entries.first == next && taken < bytes;
            next = entries.last + 1;
            taken += entries.frame.len();
            is_wanted
        };
        self.frames.range(position..).take_while(continues).cloned().collect()
    }

    /// Returns the first entry of the first frame that starts after entry `index`.
    pub fn start_after(&self, index: Zxid) -> Option<Zxid> {
        let position = self.frames.partition_point(|entries| entries.first <= index);
        self.frames.get(position).map(|entries| entries.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns frames of two entries each, from entry 1 on.
    fn pairs(count: Zxid, entry_bytes: usize) -> RecentEntries {
        let entry = |index| Entry { index, data: vec![7; entry_bytes].into(), ..Entry::default() };
        let mut recent = RecentEntries::default();
        for pair in 0..count {
            recent.push(EntryFrame::new(&[entry(2 * pair + 1), entry(2 * pair + 2)]).unwrap());
        }
        recent
    }

    #[test]
    fn stalled_observers_retain_a_bounded_set_of_frames() {
        let recent = pairs(12, 1 << 19);
        assert_eq!(recent.frames.len(), 8);
        assert_eq!(recent.start_after(1), Some(9));
    }

    #[test]
    fn a_run_starts_only_at_the_start_of_a_frame() {
        let recent = pairs(4, 100);
        let lasts = |first, bytes| {
            Vec::from_iter(recent.starting_at(first, bytes).iter().map(|entries| entries.last))
        };

        assert_eq!(lasts(3, 300), [4, 6]);
        assert_eq!(lasts(3, 1), [4]);
        assert!(lasts(4, 300).is_empty() && lasts(9, 300).is_empty());
        assert_eq!([4, 7].map(|index| recent.start_after(index)), [Some(5), None]);
    }
}
