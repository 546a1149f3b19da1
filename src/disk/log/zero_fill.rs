//! Decides which space of a log file is filled with zeros before its use.
//!
//! Zeros make each later sync cheaper, but every byte is then written twice. That pays only for
//! small appends. Large ones grow the file instead.
//!
//! Recovery does not depend on this. The zeros are synced together with the first record in them,
//! so in either case a crash can leave a record that is cut short, or has zeros for some blocks.
//!
//! An `fdatasync` that also grows a file costs three times as much. Old files are deleted, not
//! recycled.

use std::ops::Range;

/// The size from which growing the file costs an append less than its zeros, as measured on ext4.
const LARGE_BYTES: usize = 256 << 10;
/// How many small appends after a large one also grow the file. A stream of large appends has a few
/// small ones, and each would otherwise fill the space of the next large ones.
const SMALL_APPENDS_MAX: u32 = 4;

/// The state of one file's writer.
#[derive(Default)]
pub struct ZeroFill {
    /// The end of the space that the engine has asked for.
    allocated: u64,
    /// The end of the last zeros.
    filled: u64,
    /// The small appends that may still grow the file.
    small_appends_left: u32,
}

impl ZeroFill {
    pub fn allocate_to(&mut self, end: u64) {
        self.allocated = end;
    }

    /// Returns the range to fill before `length` bytes are appended at `offset`. It may be empty.
    pub fn before_append(&mut self, offset: u64, length: usize) -> Range<u64> {
        if length >= LARGE_BYTES {
            self.small_appends_left = SMALL_APPENDS_MAX;
            return offset..offset;
        }
        if self.small_appends_left > 0 {
            self.small_appends_left -= 1;
            return offset..offset;
        }

        let start = self.filled.max(offset);
        self.filled = self.allocated;
        start..self.allocated
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, LogWrite, RaftLog};
    use crate::error::Error;
    use raft::eraftpb::Entry;
    use std::fs;

    const FILE: &str = "0000000000000001.raftlog";

    /// Appends entries of these sizes to a new log, and returns its file as a crash would leave it.
    fn file_after(sizes: &[usize]) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let log = RaftLog::open(directory.path()).unwrap();
        for (index, size) in (1..).zip(sizes) {
            let entry = Entry { index, term: 1, data: vec![7; *size].into(), ..Entry::default() };
            log.write(&[LogWrite { entries: vec![entry], ..LogWrite::default() }]).unwrap();
        }
        fs::read(directory.path().join(FILE)).unwrap()
    }

    fn recovered_entries(file: &[u8]) -> Result<usize, Error> {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), file).unwrap();
        let log = RaftLog::open(directory.path())?;
        let (first, last) = log.state().span.unwrap();
        Ok(log.entries(first, last + 1, u64::MAX).unwrap().len())
    }

    #[test]
    fn zeros_are_written_only_for_a_run_of_small_appends() {
        assert!(file_after(&[LARGE_BYTES, 1, LARGE_BYTES, 1, 1]).len() < 2 * LARGE_BYTES + 1000);

        let filled = file_after(&[LARGE_BYTES, 1, 1, 1, 1, 1, 1]);
        assert!(filled.len() >= 2 << 20);
        assert_eq!(recovered_entries(&filled).unwrap(), 7);
    }

    #[test]
    fn a_growing_file_may_have_a_torn_last_record_only() {
        let start = file_after(&[LARGE_BYTES]).len();
        let whole = file_after(&[LARGE_BYTES; 2]);
        let end = whole.len();
        for cut in [start + 1, start + 16, start + 5000, end - 20, end - 1] {
            assert_eq!(recovered_entries(&whole[..cut]).unwrap(), 1, "cut at {cut}");
        }
        for hole in [start, start + 8192, end - 512] {
            let mut torn = whole.clone();
            torn[hole..hole + 512].fill(0);
            assert_eq!(recovered_entries(&torn).unwrap(), 1, "hole at {hole}");
        }

        let mut damaged = file_after(&[LARGE_BYTES; 3]);
        damaged[start..start + 512].fill(0);
        assert!(matches!(recovered_entries(&damaged), Err(Error::Damaged { .. })));
    }
}
