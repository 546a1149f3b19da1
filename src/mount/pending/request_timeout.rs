//! Deadlines that keep every request younger than the kernel's request timeout.
//!
//! Since Linux 6.14, `fs.fuse.*_request_timeout` makes the kernel abort a mount with an older
//! request. A connection keeps the value from its INIT, and a request that is resent keeps its age.
//! Both therefore pass from a daemon to its keeper, and on to the next daemon.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// `FUSE_UNIQUE_RESEND`, a bit in the id of a request.
pub(crate) const RESENT: u64 = 1 << 63;

/// Returns the timeout that a new connection gets, or `None` for no limit.
pub(crate) fn current() -> Option<Duration> {
    let read = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/fs/fuse/{name}_request_timeout"));
        text.ok().and_then(|text| text.trim().parse::<u64>().ok()).filter(|&secs| secs != 0)
    };
    ["default", "max"].into_iter().filter_map(read).min().map(Duration::from_secs)
}

/// Returns how long a reply may be delayed, with a safe margin to `timeout`.
pub(crate) fn max_wait(timeout: Duration) -> Duration {
    timeout * 3 / 4
}

/// The time that unanswered requests have left, by thread, on its way to another process.
#[derive(Default, bincode::Encode, bincode::Decode)]
pub(crate) struct TimeLeft(BTreeMap<u32, Duration>);

impl TimeLeft {
    /// Adds a request. All threads of other PID namespaces are 0, and get the earliest deadline.
    pub fn add(&mut self, thread: u32, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return };
        let left = self.0.entry(thread).or_insert(Duration::MAX);
        *left = deadline.saturating_duration_since(Instant::now()).min(*left);
    }

    pub fn into_deadlines(self) -> BTreeMap<u32, Instant> {
        self.0.into_iter().map(|(thread, left)| (thread, Instant::now() + left)).collect()
    }
}

/// The deadlines of one mount's requests.
#[derive(Default)]
pub(crate) struct RequestDeadlines {
    timeout: OnceLock<Duration>,
    /// The threads whose request is older than this daemon, or is being repeated.
    inherited: Mutex<BTreeMap<u32, Instant>>,
}

impl RequestDeadlines {
    /// Sets the connection's timeout, before the first request.
    pub fn start(&self, timeout: Option<Duration>, inherited: TimeLeft) {
        let Some(timeout) = timeout else { return };
        self.timeout.set(timeout).expect("a mount has one connection");
        *self.inherited.lock() = inherited.into_deadlines();

        log::warn!(
            "fs.fuse.max_request_timeout or default_request_timeout is {} s for this mount: the \
             kernel aborts it when a request takes longer. Lock waits fail before that; \
             for unlimited waits, set both to 0 and mount again",
            timeout.as_secs()
        );
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout.get().copied()
    }

    /// Notes that the request `id` of `thread` has arrived.
    pub fn note(&self, id: u64, thread: u32) {
        if self.timeout().is_none() {
            return;
        }

        let now = Instant::now();
        let mut inherited = self.inherited.lock();
        if id & RESENT != 0 {
            // A request of unknown age may have no time left.
            inherited.entry(thread).or_insert(now);
        } else if thread != 0 || inherited.get(&thread).is_some_and(|deadline| *deadline <= now) {
            inherited.remove(&thread);
        }
    }

    /// Returns the time left to the requests that are older than this daemon. After a short run,
    /// some of them are not among its waiters yet.
    pub fn inherited(&self) -> TimeLeft {
        let now = Instant::now();
        let inherited = self.inherited.lock();

        let pending = inherited.iter().filter(|(_, deadline)| **deadline > now);
        TimeLeft(pending.map(|(thread, deadline)| (*thread, *deadline - now)).collect())
    }

    /// Keeps the deadline of a request that is repeated.
    pub fn keep(&self, thread: u32, deadline: Option<Instant>) {
        self.inherited.lock().extend(deadline.map(|deadline| (thread, deadline)));
    }

    /// Returns when the current request of `thread` must be answered, or `None` for no limit.
    pub fn of(&self, thread: u32) -> Option<Instant> {
        let max_wait = max_wait(self.timeout()?);
        let inherited = self.inherited.lock().get(&thread).copied();
        Some(inherited.unwrap_or_else(|| Instant::now() + max_wait))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_resent_request_inherits_a_deadline() {
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let start = Instant::now();
        let mut inherited = TimeLeft::default();
        inherited.add(7, Some(start + hours(1)));
        let deadlines = RequestDeadlines::default();
        deadlines.start(Some(hours(4)), inherited);

        let hours_left = |id, thread| {
            deadlines.note(id, thread);
            (deadlines.of(thread).unwrap() - start).as_secs() / 3600
        };
        assert_eq!(hours_left(RESENT | 2, 7), 1);
        assert_eq!(hours_left(4, 7), 3);
        assert_eq!(hours_left(RESENT | 6, 8), 0);
    }
}
