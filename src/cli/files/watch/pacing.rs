//! Decides when `keepfs watch` runs its command: after a quiet period, and again after a failure.

use super::snapshot::ChangeKind;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The default of `--max-wait`, in quiet periods.
const MAX_WAIT_PERIODS: u32 = 10;

/// Holds back changes until none has come for a while, or the first has waited too long.
pub struct QuietPeriod {
    length: Duration,
    max_wait: Duration,
    burst: Option<Burst>,
}

/// The times of the changes that are held back.
struct Burst {
    first: Instant,
    last: Instant,
}

impl QuietPeriod {
    pub fn new(length: Duration, max_wait: Option<Duration>) -> QuietPeriod {
        QuietPeriod { length, max_wait: max_wait.unwrap_or(length * MAX_WAIT_PERIODS), burst: None }
    }

    pub fn note_change(&mut self, now: Instant) {
        self.burst.get_or_insert(Burst { first: now, last: now }).last = now;
    }

    /// Returns the time until which changes are held back, or `None` if they are to be reported
    /// now. The next change then begins a new wait.
    pub fn holds_until(&mut self, now: Instant) -> Option<Instant> {
        let burst = self.burst.as_ref()?;
        let end = (burst.last + self.length).min(burst.first + self.max_wait);

        if end <= now {
            self.burst = None;
        }
        (now < end).then_some(end)
    }
}

/// The events whose command has failed: at most one per path, the earliest first.
#[derive(Default)]
pub struct Retries(VecDeque<Retry>);

pub struct Retry {
    /// The path, relative to the watched path.
    pub part: PathBuf,
    pub event: ChangeKind,
    pub due: Instant,
}

impl Retries {
    pub fn push(&mut self, retry: Retry) {
        self.0.push_back(retry);
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.0.front().map(|retry| retry.due)
    }

    pub fn take_due(&mut self, now: Instant) -> Option<Retry> {
        self.next_due().filter(|due| *due <= now)?;
        self.0.pop_front()
    }

    /// Cancels the retry for a path that has a newer event. Returns the event that stands for both.
    /// They never cancel out, because the failed command may have done part of its work.
    pub fn supersede(&mut self, part: &Path, newer: ChangeKind) -> ChangeKind {
        let index = self.0.iter().position(|retry| retry.part == part);
        let failed = index.and_then(|index| self.0.remove(index));
        failed.and_then(|failed| failed.event.merge(newer)).unwrap_or(newer)
    }
}
