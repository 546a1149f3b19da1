//! Counts and times the changes that an observer submits.

use crate::cluster::metrics::HostMetrics;
use crate::cluster::{Done, Failure};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

#[derive(Default)]
pub struct Counters {
    pub host: HostMetrics,
    pub failures: AtomicU64,
}

impl Counters {
    /// Returns a callback that records the answer to a change submitted now, and calls `done`.
    pub fn measure(self: &Arc<Self>, done: Done) -> Done {
        let (counters, submitted) = (Arc::clone(self), Instant::now());
        Box::new(move |answer| {
            counters.host.record_change(&answer, submitted.elapsed());
            if !matches!(answer, Ok(_) | Err(Failure::Refused(_))) {
                counters.failures.fetch_add(1, Ordering::Relaxed);
            }
            done(answer);
        })
    }
}
