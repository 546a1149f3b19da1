//! Keeps bulk data from filling the queues of a slow link.
//!
//! TCP sends until the queue in front of the slowest link overflows. Heartbeats then wait in that
//! queue or are dropped from it, even on a connection of their own. So a writer keeps only as many
//! bytes outstanding as the peer acknowledged in the last *period*: [`QUEUE_DELAY`] plus two round
//! trips. That window grows while data is acknowledged sooner than one period, and shrinks
//! otherwise, however many connections share the link. On a fast link it exceeds TCP's own.

use super::tcp_info::TcpInfo;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The delay that bulk data may add for other packets, on a link with a short round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(100);
/// The smallest window, about TCP's initial one.
const WINDOW_BYTES_MIN: u64 = 16 << 10;
/// A window has at least this many segments, or it would wait for delayed acknowledgments.
const WINDOW_SEGMENTS_MIN: u64 = 4;
/// A writer waits until it can write this much.
const STEP_BYTES_MIN: usize = 4 << 10;
/// The kernel does not signal acknowledgments, so a writer polls, with pauses that double.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// Maximum wait for the window. After it the writer proceeds, and the socket's timeouts detect a
/// dead connection.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The send window of one connection.
#[derive(Default)]
pub(crate) struct Pacer {
    /// Bytes that may be written before the kernel is asked again.
    budget: usize,
    window: u64,
    period: Option<Period>,
    /// Since when a writer has waited for room.
    waiting_since: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Period {
    start: Instant,
    acknowledged: u64,
}

impl Pacer {
    /// Returns whether `bytes` may be written now. They are not counted yet.
    pub(crate) fn has_room(&mut self, stream: &TcpStream, bytes: usize) -> bool {
        if self.budget < bytes {
            match TcpInfo::of_flowing(stream) {
                Some(info) => self.update(&info, Instant::now()),
                // Nothing more enters the network: the write blocks or fails by itself.
                None => self.budget = bytes,
            }
        }
        self.budget >= bytes
    }

    /// Counts bytes that were written.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.budget = self.budget.saturating_sub(bytes);
    }

    /// Waits for room, and returns how many of `wanted` bytes to write now. These are counted.
    pub(crate) fn admit(&mut self, stream: &TcpStream, wanted: usize) -> usize {
        loop {
            let now = Instant::now();
            match self.try_admit(stream, wanted, now) {
                Ok(admitted) => return admitted,
                Err(retry_at) => std::thread::sleep(retry_at - now),
            }
        }
    }

    /// Like [`Pacer::admit`], but fails with the time for the next attempt instead of waiting.
    pub(super) fn try_admit(
        &mut self,
        stream: &TcpStream,
        wanted: usize,
        now: Instant,
    ) -> Result<usize, Instant> {
        let step = wanted.min(STEP_BYTES_MIN);
        if !self.has_room(stream, wanted) && self.budget < step {
            let waited = now - *self.waiting_since.get_or_insert(now);
            if waited < WAIT_MAX {
                return Err(now + waited.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
            }
        }

        let admitted = self.budget.clamp(step, wanted);
        self.waiting_since = None;
        self.spend(admitted);
        Ok(admitted)
    }

    fn update(&mut self, info: &TcpInfo, now: Instant) {
        let next = Period { start: now, acknowledged: info.acknowledged };
        let period = self.period.get_or_insert(next);
        let (elapsed, delivered) = (now - period.start, info.acknowledged - period.acknowledged);
        let length = QUEUE_DELAY + 2 * info.shortest_round_trip;
        if elapsed < length {
            self.window = self.window.max(delivered);
        } else {
            self.window = (delivered as f64 * length.div_duration_f64(elapsed)) as u64;
            *period = next;
        }
        let min_window = WINDOW_BYTES_MIN.max(WINDOW_SEGMENTS_MIN * info.segment_bytes);
        self.budget = self.window.max(min_window).saturating_sub(info.outstanding) as usize;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Sends for ten seconds over a link with an unlimited queue, in steps of one millisecond.
    /// Returns the share of the link's capacity that was used, and the longest wait in the queue.
    fn transfer(bytes_per_ms: u64, round_trip_ms: u64) -> (f64, u64) {
        const LENGTH_MS: u64 = 10_000;
        let (mut pacer, start) = (Pacer::default(), Instant::now());
        let (mut written, mut sent, mut longest_wait_ms) = (0, 0, 0);
        let mut acknowledgments: VecDeque<u64> = (0..round_trip_ms).map(|_| 0).collect();
        for ms in 0..LENGTH_MS {
            let acknowledged = acknowledgments.pop_front().unwrap();
            let info = TcpInfo {
                acknowledged,
                outstanding: written - acknowledged,
                segment_bytes: 1448,
                shortest_round_trip: Duration::from_millis(round_trip_ms),
            };
            pacer.update(&info, start + Duration::from_millis(ms));
            written += pacer.budget as u64;
            sent = written.min(sent + bytes_per_ms);
            acknowledgments.push_back(sent);
            longest_wait_ms = longest_wait_ms.max((written - sent) / bytes_per_ms);
        }
        (sent as f64 / (bytes_per_ms * LENGTH_MS) as f64, longest_wait_ms)
    }

    #[test]
    fn a_link_is_kept_busy_and_its_queue_short() {
        for bytes_per_ms in [250, 1250, 125_000] {
            for round_trip_ms in [1, 20, 100] {
                let (used, wait_ms) = transfer(bytes_per_ms, round_trip_ms);
                let case = format!("{bytes_per_ms} B/ms, {round_trip_ms} ms: {used}, {wait_ms} ms");
                assert!(used > 0.8 && wait_ms <= 110 + round_trip_ms, "{case}");
            }
        }
    }
}
