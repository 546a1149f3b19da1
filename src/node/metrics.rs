//! A node's counters and its log sync histogram.

use crate::cluster::metrics::{HostMetrics, LatencyHistogram};
use crate::replica::{Answer, Failure};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the log sync histogram's buckets, in microseconds.
const SYNC_BOUNDS: [u64; 12] =
    [100, 200, 300, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 200_000, 1_000_000];

/// A monotonic counter.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The durations of log syncs.
pub struct Syncs(pub LatencyHistogram);

impl Default for Syncs {
    fn default() -> Syncs {
        Syncs(LatencyHistogram::new(&SYNC_BOUNDS))
    }
}

#[derive(Default)]
pub struct Metrics {
    pub host: HostMetrics,
    pub submitted: Counter,
    pub replies: Counter,
    pub refusals: Counter,
    pub failures: Counter,
    pub entries_applied: Counter,
    pub batches_applied: Counter,
    pub syncs: Syncs,
    pub snapshots_written: Counter,
    pub snapshots_sent: Counter,
    pub snapshots_restored: Counter,
}

impl Metrics {
    pub fn record_submit(&self) {
        self.submitted.add(1);
    }

    pub fn record_answer(&self, answer: &Answer) {
        match answer {
            Ok(_) => self.replies.add(1),
            Err(Failure::Refused(_)) => self.refusals.add(1),
            Err(_) => self.failures.add(1),
        }
    }

    pub fn record_batch(&self, entries: u64) {
        self.entries_applied.add(entries);
        self.batches_applied.add(1);
    }

    pub fn record_sync(&self, duration: Duration) {
        self.syncs.0.record(duration);
    }
}
