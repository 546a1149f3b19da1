//! Gathers proposals on the leader, so that concurrent writers share one append and one sync.
//!
//! Left alone, writers that each wait for their reply split into groups that take turns at the
//! disk. The leader therefore holds proposals while a batch is being written. It then waits for
//! that batch's writers to return, for up to twice the write's time. A lone writer never waits.
//!
//! A write ends when the batch is committed or on the leader's disk, whichever comes first. Neither
//! a long link nor a slow local disk thus delays the next batch.

use crate::tree::Zxid;
use bytes::BytesMut;

/// The longest wait for returning writers, in nanoseconds.
const WAIT_MAX: u64 = 4_000_000;
/// A batch of this many bytes gains nothing from growing, and leaves at once.
const BATCH_BYTES: usize = 64 << 10;

/// The encoded proposals that wait for the next append.
#[derive(Default)]
pub(super) struct Gatherer {
    entries: Vec<BytesMut>,
    bytes: usize,
    phase: Phase,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Idle,
    Writing {
        last: Zxid,
        count: usize,
        since: u64,
    },
    Waiting {
        expected: usize,
        until: u64,
    },
}

impl Gatherer {
    pub(super) fn push(&mut self, entry: BytesMut) {
        self.bytes += entry.len();
        self.entries.push(entry);
    }

    /// Records that the log is committed, or durable here, up to `index`.
    pub(super) fn written(&mut self, index: Zxid, now: u64) {
        if let Phase::Writing { last, count, since } = self.phase
            && last <= index
        {
            let until = now + (2 * (now - since)).min(WAIT_MAX);
            self.phase = Phase::Waiting { expected: count + self.entries.len(), until };
        }
    }

    /// Returns whether the gathered proposals should be appended now.
    pub(super) fn is_due(&self, now: u64) -> bool {
        match self.phase {
            _ if self.bytes >= BATCH_BYTES => true,
            Phase::Idle => true,
            Phase::Writing { .. } => false,
            Phase::Waiting { expected, until } => self.entries.len() >= expected || now >= until,
        }
    }

    pub(super) fn take(&mut self) -> Vec<BytesMut> {
        self.bytes = 0;
        std::mem::take(&mut self.entries)
    }

    /// Records that Raft has appended `count` entries, up to index `last`.
    pub(super) fn appended(&mut self, last: Zxid, count: usize, now: u64) {
        self.phase = Phase::Writing { last, count, since: now };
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
        gatherer.appended(10, count, 0);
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
    fn the_wait_is_bounded_by_the_write_and_by_a_constant() {
        for (write, wait) in [(500, 1000), (50 * WAIT_MAX, WAIT_MAX)] {
            let mut gatherer = writing(16);
            gatherer.written(10, write);
            assert_eq!(gatherer.deadline(), None);

            gatherer.push(BytesMut::zeroed(100));
            assert_eq!(gatherer.deadline(), Some(write + wait));
            assert!(!gatherer.is_due(write + wait - 1) && gatherer.is_due(write + wait));
        }
    }

    #[test]
    fn large_entries_stay_pipelined() {
        let mut gatherer = writing(1);
        gatherer.push(BytesMut::zeroed(BATCH_BYTES));
        assert!(gatherer.is_due(0));
    }
}
