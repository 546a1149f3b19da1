//! The processes that are examined for watches ahead of a scan of the whole host.

use crate::procfs;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};

/// A process asks for this xattr to say that it has added a watch. No file has it.
pub(crate) const WATCHING_XATTR: &[u8] = b"user.keepfs.watching";
const ANNOUNCED_MAX: usize = 4096;
/// The number of new processes that are examined. The kernel's cache may have served their calls.
const NEWEST_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct LikelyWatchers {
    /// The latest threads that have called the mount, indexed by the low bits of their ids.
    callers: [AtomicU32; 32],
    announced: Mutex<VecDeque<u32>>,
}

impl LikelyWatchers {
    pub fn note_call(&self, thread: u32) {
        self.callers[thread as usize % self.callers.len()].store(thread, Ordering::Relaxed);
    }

    pub fn announce(&self, thread: u32) {
        let mut announced = self.announced.lock();
        announced.retain(|earlier| *earlier != thread);
        announced.push_front(thread);
        announced.truncate(ANNOUNCED_MAX);
    }

    pub(super) fn take_announced(&self) -> VecDeque<u32> {
        std::mem::take(&mut self.announced.lock())
    }

    /// Returns the latest callers, and the newest processes.
    pub(super) fn recent(&self) -> BTreeSet<u32> {
        let mut all = Vec::from_iter(procfs::all_processes().map(|process| process.id));
        let last = procfs::last_pid();
        all.sort_unstable_by_key(|pid| last.wrapping_sub(*pid));

        let threads =
            self.callers.iter().map(|it| it.load(Ordering::Relaxed)).filter(|it| *it != 0);
        let callers = threads.filter_map(procfs::processes::process_of);
        callers.chain(all.into_iter().take(NEWEST_MAX)).collect()
    }
}
