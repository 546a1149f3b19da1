//! Decides when a request times out, on replicas and observers alike.
//!
//! The log has one order, so on a slow link a request waits behind all that is on its way. Its
//! timeout therefore counts from the host's last progress: an applied entry, or a part of a large
//! message that has arrived or left. That needs no estimate of the link, and shortens no wait.
//!
//! Bytes can also move where nothing can commit, so progress counts only beside a quorum. A quorum
//! may be missing for half a timeout, which is enough for an election.

/// Progress lets a request wait, and keeps a mount online, for at most this many timeouts. The link
/// may be too slow ever to catch up.
pub(crate) const TIMEOUTS_MAX: u64 = 30;

/// The deadlines of one host's requests. Times are monotonic nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadlines {
    timeout: u64,
    progress_at: u64,
    quorum_at: u64,
}

impl Deadlines {
    pub(crate) fn new(op_timeout: u64) -> Deadlines {
        Deadlines { timeout: op_timeout, ..Deadlines::default() }
    }

    pub(crate) fn record_progress(&mut self, at: u64) {
        self.progress_at = self.progress_at.max(at);
    }

    /// Records that the cluster can commit this host's changes.
    pub(crate) fn record_quorum(&mut self, at: u64) {
        self.quorum_at = self.quorum_at.max(at);
    }

    /// Returns the deadlines that hold if nothing makes progress.
    pub(crate) fn without_progress(self) -> Deadlines {
        Deadlines::new(self.timeout)
    }

    /// Returns how much longer than `op_timeout` a request that began at `since` may wait.
    pub(crate) fn extension(self, since: u64) -> u64 {
        let counts_from = self.progress_at.min(self.quorum_at.saturating_sub(self.timeout / 2));
        counts_from.saturating_sub(since).min((TIMEOUTS_MAX - 1) * self.timeout)
    }

    /// Returns whether a request that began at `since` has timed out.
    pub(crate) fn is_late(self, since: u64, now: u64) -> bool {
        now >= since + self.timeout + self.extension(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_counts_from_the_last_progress_beside_a_quorum() {
        let cases = [
            ("nothing moves", 90, 1000, 110),
            ("the progress ends", 125, 1000, 135),
            ("the progress never ends", 1000, 1000, 400),
            ("there is no quorum", 1000, 90, 110),
            ("the loss of the quorum is noticed late", 1000, 104, 110),
            ("the quorum is lost later", 1000, 150, 155),
        ];

        for (case, progress_until, quorum_until, expected) in cases {
            let mut deadlines = Deadlines::new(10);
            let fails_at = (100..1000).find(|&now| {
                deadlines.record_progress(now.min(progress_until));
                deadlines.record_quorum(now.min(quorum_until));
                deadlines.is_late(100, now)
            });

            assert_eq!(fails_at, Some(expected), "{case}");
            assert!(deadlines.without_progress().is_late(100, 110), "{case}");
        }
    }
}
