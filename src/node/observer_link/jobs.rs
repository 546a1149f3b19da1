//! Collects the observers' jobs for the driver.
//!
//! Keep-alives and routine probes wait briefly for others. Those of one batch then share a wake-up
//! of the driver, a message to the leader and a ReadIndex round.

use crate::node::queues::Job;
use std::time::{Duration, Instant};

/// How long a job may wait for each observer that is connected. A few observers thus gain nothing
/// and lose nothing.
const DELAY_PER_OBSERVER: Duration = Duration::from_millis(1);
/// A job waits for at most this share of the session's timeout, an eighth of the interval between
/// two keep-alives.
const TIMEOUT_DIVISOR: u32 = 64;

/// Jobs in the order of their arrival.
#[derive(Default)]
pub(super) struct Jobs {
    jobs: Vec<Job>,
    /// When they must be sent; `None` if there are none.
    due_at: Option<Instant>,
    pub observer_count: usize,
}

impl Jobs {
    /// Adds a job that is due now, and with it all earlier ones.
    pub fn push(&mut self, job: Job, now: Instant) {
        self.push_until(job, now);
    }

    /// Adds a job that may wait, from an observer whose session has this timeout.
    pub fn defer(&mut self, job: Job, session_timeout: Duration, now: Instant) {
        let delay = DELAY_PER_OBSERVER * self.observer_count.saturating_sub(1) as u32;
        self.push_until(job, now + delay.min(session_timeout / TIMEOUT_DIVISOR));
    }

    fn push_until(&mut self, job: Job, at: Instant) {
        self.jobs.push(job);
        self.due_at = Some(self.due_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Takes all jobs if one of them is due.
    pub fn take_due(&mut self, now: Instant) -> Option<Vec<Job>> {
        self.due_at.take_if(|at| *at <= now).map(|_| std::mem::take(&mut self.jobs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns the number of batches for one keep-alive per millisecond, during 1.25 s.
    fn count_batches(observer_count: usize) -> usize {
        let mut jobs = Jobs { observer_count, ..Jobs::default() };
        let start = Instant::now();
        let has_batch = |ms: &u64| {
            let now = start + Duration::from_millis(*ms);
            jobs.defer(Job::Wake, TIMEOUT, now);
            jobs.take_due(now).is_some()
        };
        (0..1250).filter(has_batch).count()
    }

    #[test]
    fn the_keep_alives_of_many_observers_form_few_batches() {
        assert_eq!([1, 10, 1250, 5000].map(count_batches), [1250, 125, 7, 7]);
    }

    #[test]
    fn a_job_that_cannot_wait_takes_the_earlier_ones_along() {
        let mut jobs = Jobs { observer_count: 1000, ..Jobs::default() };
        let now = Instant::now();
        jobs.defer(Job::Wake, TIMEOUT, now);
        assert!(jobs.take_due(now).is_none());

        jobs.push(Job::Stop, now);
        assert!(matches!(jobs.take_due(now).as_deref(), Some([Job::Wake, Job::Stop])));
    }
}
