//! [`FullRead`]: what a handle remembers of a read that returned its whole file.

use crate::tree::{Ino, Tree};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// How long after a full read the next read counts as its continuation. A later read is looking for
/// new data.
const CONTINUATION_WINDOW: Duration = Duration::from_secs(1);

/// Has a hash in place of the data, because any reader can keep many handles open.
#[derive(Clone, Copy)]
pub struct FullRead {
    pub length: usize,
    hash: u64,
    pub at: Instant,
}

impl FullRead {
    pub fn new(data: &[u8], at: Instant) -> FullRead {
        FullRead { length: data.len(), hash: xxh3_64(data), at }
    }

    pub fn is_recent(&self) -> bool {
        self.at.elapsed() < CONTINUATION_WINDOW
    }

    /// Returns whether the file no longer begins with what was read.
    pub fn is_outdated(&self, tree: &Tree, ino: Ino) -> bool {
        tree.read(ino, 0, self.length).is_ok_and(|current| xxh3_64(&current) != self.hash)
    }

    /// Returns data from which [`FullRead::new`] makes a read that is outdated if this one is.
    pub(super) fn equivalent_data(&self, tree: &Tree, ino: Ino) -> Vec<u8> {
        let mut data = tree.read(ino, 0, self.length).unwrap_or_default();
        if xxh3_64(&data) != self.hash {
            data.iter_mut().for_each(|byte| *byte = !*byte);
            data.resize(self.length, 0);
        }
        data
    }
}
