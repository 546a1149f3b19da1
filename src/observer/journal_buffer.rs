//! The buffer in which the driver passes applied entries to the writer of the cache.

use crate::tree::Zxid;
use crate::tree::projection::Piece;

/// Limit of [`Unsaved`], bytes. If the disk falls further behind, a snapshot is written instead.
const UNSAVED_BYTES_MAX: usize = 64 << 20;

/// Consecutive entries, or patches, that are applied but not yet in the journal.
#[derive(Default)]
pub struct Unsaved {
    pub first: Zxid,
    /// The index after the last.
    pub next: Zxid,
    pub entries: Vec<Vec<u8>>,
    pub bytes: usize,
}

impl Unsaved {
    /// Appends an entry. After a gap or above the size limit, the earlier entries are discarded.
    pub fn push(&mut self, index: Zxid, entry: &[u8]) {
        if index != self.next || self.bytes > UNSAVED_BYTES_MAX {
            *self = Unsaved { first: index, ..Unsaved::default() };
        }
        self.next = Piece::end_of(entry, index) + 1;
        self.bytes += entry.len() + size_of::<Vec<u8>>();
        self.entries.push(entry.to_vec());
    }
}
