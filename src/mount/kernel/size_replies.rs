//! The replies with a mapped file's size that the kernel may still be acting on.
//!
//! A thread whose reply changes the size then zeroes the rest of the last page. It may have to wait
//! for that page, which can be read again meanwhile, with a later append. The kernel does not say
//! when it is done, so a reply counts until its thread makes another request, or for a second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const ACTED_ON_WITHIN: Duration = Duration::from_secs(1);

/// The replies since this host last resized the file itself. Thread 0 stands for any unknown one.
#[derive(Default)]
pub(super) struct SizeReplies {
    last_size: Option<u64>,
    changed_at: Option<Instant>,
    /// By size and thread.
    recent: BTreeMap<(u64, u32), Instant>,
}

impl SizeReplies {
    pub fn record(&mut self, size: u64, thread: u32, now: Instant) {
        self.forget_finished(thread, now);
        if self.last_size.replace(size).is_some_and(|last| last != size) {
            self.changed_at = Some(now);
        }

        // The kernel may ignore the first reply with a new size.
        if self.changed_at.is_some_and(|at| now < at + ACTED_ON_WITHIN) {
            self.recent.insert((size, thread), now);
        }
    }

    /// Records that this host has made the file at least so long. The kernel knows that by itself.
    pub fn record_own_growth(&mut self, size: u64) {
        if self.last_size.is_some_and(|last| last < size) {
            *self = SizeReplies::default();
        }
    }

    /// Returns the smallest size at which the kernel may yet cut a page that `thread` reads now.
    pub fn smallest_pending(&mut self, thread: u32, now: Instant) -> Option<u64> {
        self.forget_finished(thread, now);
        self.recent.keys().next().map(|(size, _)| *size)
    }

    fn forget_finished(&mut self, thread: u32, now: Instant) {
        let is_other = |other: u32| other != thread || other == 0;
        self.recent.retain(|(_, other), at| is_other(*other) && now < *at + ACTED_ON_WITHIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_size_is_pending_until_its_thread_is_back_or_a_second_has_passed() {
        const READER: u32 = 9;
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);

        // Each reply is a size, a thread and a time. The read is at 1,500 ms.
        for (replies, own_growth, expected) in [
            (vec![(7, 1, 900), (7, 2, 1000)], 0, None),
            (vec![(7, 1, 900), (12, 1, 1000)], 0, Some(12)),
            (vec![(7, 1, 900), (12, 1, 1000), (17, 2, 1100)], 0, Some(12)),
            (vec![(7, 1, 900), (12, 1, 1000), (17, 1, 1100)], 0, Some(17)),
            (vec![(7, 0, 900), (12, 0, 1000), (17, 0, 1100)], 0, Some(12)),
            (vec![(7, 1, 900), (12, READER, 1000)], 0, None),
            (vec![(7, 1, 900), (12, READER, 1000), (12, 1, 1100)], 0, Some(12)),
            (vec![(7, 1, 0), (12, 1, 100), (12, 2, 1400)], 0, None),
            (vec![(7, 1, 900), (12, 1, 1000)], 12, Some(12)),
            (vec![(7, 1, 900), (12, 1, 1000)], 13, None),
        ] {
            let mut sizes = SizeReplies::default();
            replies.iter().for_each(|(size, thread, time)| sizes.record(*size, *thread, at(*time)));
            sizes.record_own_growth(own_growth);

            assert_eq!(sizes.smallest_pending(READER, at(1500)), expected, "{replies:?}");
        }
    }
}
