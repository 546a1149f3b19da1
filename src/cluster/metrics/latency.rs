//! A histogram of durations that threads update without a lock.

use crate::util::prometheus::{Histogram, Page};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub(crate) struct LatencyHistogram {
    /// The ascending upper bounds of the buckets, in microseconds.
    bounds: &'static [u64],
    /// One count for each bound, and one for longer durations.
    buckets: Box<[AtomicU64]>,
    sum_micros: AtomicU64,
}

impl LatencyHistogram {
    pub fn new(bounds: &'static [u64]) -> LatencyHistogram {
        let buckets = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        LatencyHistogram { bounds, buckets, sum_micros: AtomicU64::new(0) }
    }

    pub fn record(&self, duration: Duration) {
        let micros = duration.as_micros() as u64;
        self.buckets[self.bounds.partition_point(|bound| *bound < micros)].fetch_add(1, Relaxed);
        self.sum_micros.fetch_add(micros, Relaxed);
    }

    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }

    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros.load(Relaxed))
    }

    pub fn render(&self, page: &mut Page, name: &str, help: &str) {
        // Each bucket is read once, so that the total agrees with them during concurrent updates.
        let counts: Vec<u64> = self.buckets.iter().map(|bucket| bucket.load(Relaxed)).collect();
        let count = counts.iter().sum();
        let buckets = &mut self.bounds.iter().map(|bound| *bound as f64 / 1e6).zip(counts);
        page.histogram(name, help, Histogram { buckets, count, sum: self.sum().as_secs_f64() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket_and_longer_durations_are_counted() {
        let (histogram, mut page) = (LatencyHistogram::new(&[1_000, 500_000]), Page::new("a"));
        for millis in [1, 2, 1_997] {
            histogram.record(Duration::from_millis(millis));
        }
        histogram.render(&mut page, "b", "");
        let text = page.finish();
        let values: Vec<_> = text.lines().skip(2).flat_map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(values, ["1", "2", "3", "2", "3"], "{text}");
    }
}
