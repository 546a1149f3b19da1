//! A copy of a table of numbers in shared memory, which survives a crash of the daemon.
//!
//! A change appends a key and its new value, without a system call. When most entries are obsolete,
//! the table is written to an unused part of the file. One store to the header then switches to it,
//! so the file is valid whenever its writer dies. Only one process uses it at a time.
//!
//! The file is an array of slots, each two native 64-bit words. The first word of slot 0 has the
//! index of the first entry in its upper half, and the index after the last in its lower half.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of obsolete entries that never causes a rewrite.
const SLACK: usize = 1024;

#[repr(C)]
struct Slot {
    key: AtomicU64,
    value: AtomicU64,
}

/// The journal of one table. The value 0 means that the key is absent.
pub(crate) struct Journal {
    file: File,
    mapping: Mapping,
    entries: Range<usize>,
    /// The number of entries at which the table is written again.
    entries_max: usize,
}

impl Journal {
    /// Opens the journal in `file`, which may be empty.
    pub fn open(file: &File) -> io::Result<Journal> {
        let mapping = Mapping::of(file, SLACK)?;
        let header = mapping.slots()[0].key.load(Ordering::Acquire);
        let entries = match header {
            0 => 1..1,
            _ => (header >> 32) as usize..header as u32 as usize,
        };

        mapping.slots().get(entries.clone()).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Journal { file: file.try_clone()?, mapping, entries, entries_max: SLACK })
    }

    /// Returns the table.
    pub fn read(&self) -> BTreeMap<u64, u64> {
        let load =
            |slot: &Slot| (slot.key.load(Ordering::Relaxed), slot.value.load(Ordering::Relaxed));

        // The sort is stable, so the newest entry of each key comes first.
        let mut entries =
            Vec::from_iter(self.mapping.slots()[self.entries.clone()].iter().rev().map(load));
        entries.sort_by_key(|(key, _)| *key);
        entries.dedup_by_key(|(key, _)| *key);
        entries.into_iter().filter(|(_, value)| *value != 0).collect()
    }

    /// Records a change. `table` returns the whole table after that change, and is rarely called.
    pub fn set(&mut self, key: u64, value: u64, table: impl FnOnce() -> Vec<(u64, u64)>) {
        if self.entries.len() >= self.entries_max {
            return self.replace(&table());
        }

        self.store(self.entries.end, key, value);
        self.publish(self.entries.start..self.entries.end + 1);
    }

    /// Replaces the whole table.
    pub fn replace(&mut self, table: &[(u64, u64)]) {
        let start = if table.len() < self.entries.start { 1 } else { self.entries.end };
        for (index, (key, value)) in (start..).zip(table) {
            self.store(index, *key, *value);
        }

        self.publish(start..start + table.len());
        self.entries_max = 2 * table.len() + SLACK;
    }

    fn store(&mut self, index: usize, key: u64, value: u64) {
        debug_assert!(index > 0 && !self.entries.contains(&index));
        if index >= self.mapping.length {
            self.mapping = Mapping::of(&self.file, 2 * index).expect("memory is available");
        }

        let slot = &self.mapping.slots()[index];
        slot.key.store(key, Ordering::Relaxed);
        slot.value.store(value, Ordering::Relaxed);
    }

    fn publish(&mut self, entries: Range<usize>) {
        assert!(u32::try_from(entries.end).is_ok(), "the header has 32 bits for an index");
        let header = (entries.start as u64) << 32 | entries.end as u64;

        self.mapping.slots()[0].key.store(header, Ordering::Release);
        self.entries = entries;
    }
}

/// A shared mapping of a whole file.
struct Mapping {
    start: *mut Slot,
    /// The number of slots.
    length: usize,
}

// SAFETY: the memory is accessed only through atomics.
unsafe impl Send for Mapping {}

impl Mapping {
    /// Maps `file`, after extending it to at least `slots`.
    fn of(file: &File, slots: usize) -> io::Result<Mapping> {
        let length = slots.max(file.metadata()?.len() as usize / size_of::<Slot>());
        let bytes = length * size_of::<Slot>();
        file.set_len(bytes as u64)?;

        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe {
            libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }

        Ok(Mapping { start: start.cast(), length })
    }

    fn slots(&self) -> &[Slot] {
        // SAFETY: the mapping is page-aligned, any bytes are a slot, and the file never shrinks.
        unsafe { std::slice::from_raw_parts(self.start, self.length) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and nothing borrows it any more.
        unsafe { libc::munmap(self.start.cast(), self.length * size_of::<Slot>()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::splitmix::mix;

    #[test]
    fn a_successor_reads_the_table_and_the_file_stays_small() {
        let file = tempfile::tempfile().unwrap();
        let mut journal = Journal::open(&file).unwrap();
        let mut table = BTreeMap::new();

        for step in 0..200_000 {
            let key = mix(1, step) % 3000;
            let value = mix(2, step) % 3;
            match value {
                0 => table.remove(&key),
                _ => table.insert(key, value),
            };
            journal.set(key, value, || Vec::from_iter(table.clone()));

            if step % 7919 == 0 {
                journal = Journal::open(&file).unwrap();
                assert_eq!(journal.read(), table);
            }
        }

        assert!(file.metadata().unwrap().len() <= 512 << 10);
    }
}
