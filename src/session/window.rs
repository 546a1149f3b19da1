//! Bounds the bytes of large changes that one client has on the network.
//!
//! The log is ordered, so every change in the cluster waits behind those bytes. The window is what
//! the network carries to a majority in one [`PERIOD`], and what fills the way there. Two changes
//! of any size always fit. Further ones wait on their own host, where they delay nobody else.
//!
//! A keep-alive goes the same way, and tells how much of a transfer's time is latency. A long link
//! therefore does not shrink the window.
//!
//! A change has left the network when it is applied, or when the leader says that a majority has
//! received it. So neither does a slow disk. Earlier releases do not say that, and there is no
//! bound while a replica runs one.

use crate::util::rules::Rule;
use std::collections::VecDeque;

/// A change with more data than this is large.
pub(crate) const LARGE_BYTES: usize = 16 << 10;

/// The nanoseconds for which a client's large changes may delay others.
const PERIOD: u64 = 1_000_000_000;
/// The smallest window, with which each burst begins.
const WINDOW_BYTES_MIN: usize = 128 << 10;
/// Each host on the way passes a change on only when it has all of it. With fewer changes than
/// this, a narrow link would idle meanwhile.
const TRANSFERS_MIN: usize = 2;
/// A transfer says little about one that is more than this many times as large.
const GROWTH_MAX: u64 = 16;
/// After this many nanoseconds, a change of which nothing was heard counts as lost.
const TRANSFER_MAX: u64 = 300 * PERIOD;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Oldest first. A change stays after its timeout, because its bytes are still on their way.
    transfers: VecDeque<Transfer>,
    used_bytes: usize,
    size_bytes: usize,
    /// The highest sequence number that has left the network.
    arrived: u64,
    /// When the last transfer ended.
    measured_at: u64,
    /// The round trip of the last keep-alive that has met no transfer.
    latency: u64,
    pub(super) is_unbounded: bool,
}

#[derive(Debug)]
struct Transfer {
    sequence: u64,
    bytes: usize,
    sent_at: u64,
    /// Its own bytes, and those that were ahead of it.
    queued_bytes: usize,
    /// When the first of those were sent.
    queued_since: u64,
}

impl Window {
    pub(super) fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.transfers.len() < TRANSFERS_MIN
            || self.is_unbounded
            || self.used_bytes + bytes <= self.size_bytes.max(WINDOW_BYTES_MIN)
            || !Rule::LargeChangesWait.holds()
    }

    pub(super) fn send(&mut self, sequence: u64, bytes: usize, now: u64) {
        // The link may have changed since.
        if self.is_empty() && now >= self.measured_at + PERIOD {
            self.size_bytes = 0;
        }

        self.used_bytes += bytes;
        let queued_bytes = self.used_bytes;
        let queued_since = self.transfers.front().map_or(now, |first| first.sent_at);
        let transfer = Transfer { sequence, bytes, sent_at: now, queued_bytes, queued_since };
        self.transfers.push_back(transfer);
    }

    /// Forgets the transfers, of which nothing more may be heard.
    pub(super) fn clear(&mut self) {
        let Window { latency, is_unbounded, .. } = *self;
        *self = Window { latency, is_unbounded, ..Window::default() };
    }

    /// Records the acknowledgment of a keep-alive.
    pub(super) fn note_round_trip(&mut self, sent_at: u64, now: u64) {
        let is_behind_transfer = self.transfers.front().is_some_and(|it| it.sent_at <= sent_at);

        if !is_behind_transfer && sent_at >= self.measured_at {
            self.latency = now.saturating_sub(sent_at);
        }
    }

    /// Records that the changes up to `sequence` have arrived, or are lost.
    pub(super) fn note_arrival(&mut self, sequence: u64) {
        self.arrived = self.arrived.max(sequence);
    }

    /// Ends the transfers that have arrived, and adapts the window to the time that they took.
    pub(super) fn update(&mut self, now: u64) {
        while let Some(first) = self.transfers.front() {
            let age = now.saturating_sub(first.sent_at);
            if first.sequence > self.arrived && age < TRANSFER_MAX {
                return;
            }

            // The link has carried the queued bytes in this time, or in less.
            let time = now.saturating_sub(first.queued_since + self.latency);
            let time = time.max(PERIOD / GROWTH_MAX);
            let carried = (first.queued_bytes as u64).saturating_mul(PERIOD + self.latency) / time;

            let kept_bytes = if age <= PERIOD + self.latency { self.size_bytes } else { 0 };
            self.size_bytes = kept_bytes.max(carried as usize);
            self.used_bytes -= first.bytes;
            self.measured_at = now;
            self.transfers.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEGABYTE: usize = 1_000_000;
    const MILLISECOND: u64 = 1_000_000;

    /// Sends changes of 1 MB for a minute. Returns the share of the link that they have used, and
    /// the longest time in milliseconds for which they have blocked it.
    fn flood(
        window: &mut Window,
        start_ms: u64,
        transfer_ms: u64,
        round_trip_ms: u64,
    ) -> (f64, u64) {
        const LENGTH_MS: u64 = 60_000;
        let mut arrivals = VecDeque::new();
        let mut free_at = 0;
        let mut longest_wait = 0;
        let mut delivered = 0;

        window.note_round_trip(start_ms * MILLISECOND, (start_ms + round_trip_ms) * MILLISECOND);
        for ms in start_ms..start_ms + LENGTH_MS {
            if arrivals.front().is_some_and(|at| *at <= ms) {
                window.note_arrival(arrivals.pop_front().unwrap());
                delivered += 1;
            }

            window.update(ms * MILLISECOND);
            while window.has_room(MEGABYTE) {
                free_at = ms.max(free_at) + transfer_ms;
                longest_wait = longest_wait.max(free_at - ms);
                // The time of its arrival serves as its sequence number.
                arrivals.push_back(free_at + round_trip_ms);
                window.send(free_at + round_trip_ms, MEGABYTE, ms * MILLISECOND);
            }
        }

        window.note_arrival(free_at + round_trip_ms);
        window.update((free_at + round_trip_ms) * MILLISECOND);
        ((delivered * transfer_ms) as f64 / LENGTH_MS as f64, longest_wait)
    }

    #[test]
    fn a_link_is_kept_busy_and_its_queue_short() {
        for transfer_ms in [1, 16, 160, 1600] {
            for round_trip_ms in [1, 100, 300, 600, 2000] {
                let (used, wait_ms) = flood(&mut Window::default(), 0, transfer_ms, round_trip_ms);
                let case =
                    format!("{transfer_ms} ms per MB, {round_trip_ms} ms: {used}, {wait_ms}");
                let wait_max_ms = (2 * transfer_ms).max(1100) + round_trip_ms;
                assert!(used > 0.8 && wait_ms <= wait_max_ms, "{case}");
            }
        }
    }

    #[test]
    fn a_burst_does_not_trust_the_link_of_an_earlier_one() {
        let mut window = Window::default();
        flood(&mut window, 0, 1, 1);
        assert_eq!(flood(&mut window, 63_000, 1600, 1).1, 3200);
    }
}
