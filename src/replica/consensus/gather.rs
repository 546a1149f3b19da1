//! Gathers proposals on the leader, so that concurrent writers share one append and one sync.
//!
//! Left alone, writers that each wait for their reply split into groups that take turns at the
//! disk. The leader therefore holds proposals while a batch is being written. It then waits for
//! that batch's writers to return: for up to twice the write's time, and longer the more they are.
//! A writer that was alone in the last batch does not wait for others.
//!
//! A write ends when the batch is committed or on the leader's disk, whichever comes first. Neither
//! a long link nor a slow local disk thus delays the next batch.

use crate::tree::Zxid;
use bytes::BytesMut;

/// The longest wait for returning writers, in nanoseconds.
const WAIT_MAX: u64 = 4_000_000;
/// The time that each writer beyond the second adds to the wait. A mount serves the calls between
/// two writes one after another.
const WAIT_PER_WRITER: u64 = 200_000;
/// The batches without that addition after it was in vain. Writers that pause between their writes
/// would only lose time by it.
const BACKOFF_BATCHES: u32 = 8;
/// A batch of this many bytes gains nothing from growing, and leaves at once.
const BATCH_BYTES: usize = 64 << 10;

/// The encoded proposals that wait for the next append.
#[derive(Default)]
pub(super) struct Gatherer {
    entries: Vec<BytesMut>,
    bytes: usize,
    /// How many of `entries` get their reply at the commit.
    writers: usize,
    /// The same for the last batch.
    last_writers: usize,
    /// How many more batches wait only for twice the write's time.
    backoff: u32,
    phase: Phase,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Idle,
    Writing {
        last: Zxid,
        since: u64,
    },
    Waiting {
        expected: usize,
        until: u64,
    },
}

impl Gatherer {
    pub(super) fn push(&mut self, entry: BytesMut) {
        self.push_waiter(entry);
        self.writers += 1;
    }

    /// Adds a request that will wait in a lock's queue, so that its caller does not return.
    pub(super) fn push_waiter(&mut self, entry: BytesMut) {
        self.bytes += entry.len();
        self.entries.push(entry);
    }

    /// Records that the log is committed, or durable here, up to `index`.
    pub(super) fn written(&mut self, index: Zxid, now: u64) {
        if let Phase::Writing { last, since } = self.phase
            && last <= index
        {
            let expected = self.last_writers + self.writers;
            let further = if self.backoff == 0 { expected.saturating_sub(2) as u64 } else { 0 };
            let wait = 2 * (now - since) + further * WAIT_PER_WRITER;
            self.phase = Phase::Waiting { expected, until: now + wait.min(WAIT_MAX) };
        }
    }

    /// Returns whether the gathered proposals should be appended now.
    pub(super) fn is_due(&self, now: u64) -> bool {
        match self.phase {
            _ if self.bytes >= BATCH_BYTES => true,
            Phase::Idle => true,
            Phase::Writing { .. } => false,
            Phase::Waiting { expected, until } => self.writers >= expected || now >= until,
        }
    }

    pub(super) fn take(&mut self) -> Vec<BytesMut> {
        if !self.entries.is_empty() {
            self.last_writers = std::mem::take(&mut self.writers);
        }

        self.bytes = 0;
        std::mem::take(&mut self.entries)
    }

    /// Records that Raft has appended the last batch, up to index `last`.
    pub(super) fn appended(&mut self, last: Zxid, now: u64) {
        self.backoff = match self.phase {
            Phase::Waiting { expected: 3.., until } if self.backoff == 0 && now >= until => {
                BACKOFF_BATCHES
            }
            _ => self.backoff.saturating_sub(1),
        };
        self.phase = Phase::Writing { last, since: now };
    }

    /// Returns when the gathered proposals are due even if no more arrive.
    pub(super) fn deadline(&self) -> Option<u64> {
        match self.phase {
            Phase::Waiting { until, .. } if !self.entries.is_empty() => Some(until),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing(count: usize) -> Gatherer {
        let mut gatherer = Gatherer::default();
        (0..count).for_each(|_| gatherer.push(BytesMut::zeroed(100)));
        gatherer.take();
        gatherer.appended(10, 0);
        gatherer
    }

    #[test]
    fn a_lone_writer_never_waits() {
        let mut gatherer = writing(1);
        gatherer.written(10, 500);
        gatherer.push(BytesMut::zeroed(100));
        assert!(gatherer.is_due(500));
    }

    #[test]
    fn two_writers_that_take_turns_merge_into_one_batch() {
        let mut gatherer = writing(1);
        gatherer.push(BytesMut::zeroed(100));
        gatherer.written(9, 400);
        assert!(!gatherer.is_due(400));

        gatherer.written(10, 500);
        assert!(!gatherer.is_due(500));

        gatherer.push(BytesMut::zeroed(100));
        assert!(gatherer.is_due(501));
    }

    #[test]
    fn the_wait_is_bounded_by_the_write_the_writers_and_a_constant() {
        let cases =
            [(2, 500, 1000), (7, 500, 1_001_000), (99, 1, WAIT_MAX), (2, WAIT_MAX, WAIT_MAX)];
        for (writers, write, wait) in cases {
            let mut gatherer = writing(writers);
            gatherer.written(10, write);
            assert_eq!(gatherer.deadline(), None);

            gatherer.push(BytesMut::zeroed(100));
            assert_eq!(gatherer.deadline(), Some(write + wait));
            assert!(!gatherer.is_due(write + wait - 1) && gatherer.is_due(write + wait));
        }
    }

    #[test]
    fn the_next_release_does_not_wait_for_a_lock_s_waiter_to_return() {
        let mut gatherer = Gatherer::default();
        gatherer.push_waiter(BytesMut::zeroed(100));
        gatherer.push(BytesMut::zeroed(100));
        assert_eq!(gatherer.take().len(), 2);
        gatherer.appended(10, 0);
        gatherer.written(10, 500);

        gatherer.push(BytesMut::zeroed(100));
        assert!(gatherer.is_due(600));
    }

    #[test]
    fn writers_that_do_not_return_are_seldom_waited_for_long() {
        let mut gatherer = writing(8);
        let mut now = 0;

        let waits_long = |_: &u32| {
            (0..8).for_each(|_| gatherer.push(BytesMut::zeroed(100)));
            gatherer.written(10, now + 500);
            let began = std::mem::replace(&mut now, gatherer.deadline().unwrap());

            gatherer.take();
            gatherer.appended(10, now);
            now - began > 1500
        };
        assert_eq!(Vec::from_iter((0..20).filter(waits_long)), [0, 9, 18]);
    }

    #[test]
    fn large_entries_stay_pipelined() {
        let mut gatherer = writing(1);
        gatherer.push(BytesMut::zeroed(BATCH_BYTES));
        assert!(gatherer.is_due(0));
    }
}
