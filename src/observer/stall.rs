//! Detects that this host has stopped showing changes although it still reaches a replica.
//!
//! Such a host would not learn of a lock that it is granted, so it must not renew its session.

use crate::tree::Zxid;

/// The progress of this host, compared with its replica's.
#[derive(Default)]
pub struct StallDetector {
    /// The applied index in the last report of any replica. It outlasts the connection, because an
    /// entry that cannot be applied ends that.
    target: Zxid,
    shown: Zxid,
    /// Since when `shown` has stood still below the target, in nanoseconds.
    behind_since: Option<u64>,
    is_stalled: bool,
}

impl StallDetector {
    pub fn set_target(&mut self, target: Zxid) {
        self.target = target;
    }

    /// Counts a download as progress, unless the mount fails to show a tree that is at `applied`.
    pub fn excuse(&mut self, applied: Zxid) {
        self.behind_since.take_if(|_| self.shown >= applied);
    }

    /// Records the index that this host shows. It is stalled after `timeout` without progress.
    pub fn check(&mut self, shown: Zxid, now: u64, timeout: u64) {
        let stands_still = shown == self.shown && shown < self.target;
        self.behind_since = stands_still.then(|| self.behind_since.unwrap_or(now));
        self.shown = shown;

        let is_stalled = self.behind_since.is_some_and(|since| now >= since + timeout);
        if is_stalled && !self.is_stalled {
            log::warn!("this host is stuck at log index {shown}: it stops renewing its session");
        } else if self.is_stalled && !is_stalled {
            log::info!("this host shows changes again");
        }
        self.is_stalled = is_stalled;
    }

    /// Returns whether the host showed less than the target at the last check.
    pub fn is_behind(&self) -> bool {
        self.shown < self.target
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_is_idle_or_catching_up_is_not_stalled() {
        let mut detector = StallDetector::default();
        detector.set_target(9);
        let stalled_at = (0..).zip([1, 2, 3, 4, 4, 4, 4, 9, 9, 9, 9]).filter_map(|(now, shown)| {
            detector.check(shown, now, 2);
            detector.is_stalled().then_some(now)
        });

        assert_eq!(Vec::from_iter(stalled_at), [6]);
    }

    #[test]
    fn a_download_excuses_the_tree_but_not_the_mount() {
        for applied in [4, 5] {
            let mut detector = StallDetector::default();
            detector.set_target(9);
            for now in 0..9 {
                detector.excuse(applied);
                detector.check(4, now, 2);
            }
            assert_eq!(detector.is_stalled(), applied > 4);
        }
    }
}
