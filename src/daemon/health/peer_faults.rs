//! Finds the replicas that answer, and yet could not form a quorum.
//!
//! A fault counts once several reports in a row have shown it, because a replica that starts needs
//! a moment to connect and to catch up.

use crate::cluster::health::{BlockedLink, Health};
use crate::tree::Zxid;
use std::collections::BTreeMap;

const REPORTS_MIN: u32 = 4;

/// What the reports of one replica have shown.
#[derive(Default)]
pub(super) struct PeerFaults {
    /// The number of reports in a row that had each link.
    blocked: BTreeMap<BlockedLink, u32>,
    applied: Option<Zxid>,
    /// The number of reports in a row in which the replica was behind and had applied nothing.
    stuck: u32,
}

impl PeerFaults {
    pub fn note_links(&mut self, blocked: impl Iterator<Item = BlockedLink>) {
        let count = |link| {
            let earlier = self.blocked.get(&link).copied().unwrap_or(0);
            (link, earlier.saturating_add(1))
        };
        self.blocked = blocked.map(count).collect();
    }

    pub fn note_progress(&mut self, applied: Option<Zxid>, applied_here: Zxid) {
        let is_stuck = applied == self.applied && applied.is_some_and(|it| it < applied_here);

        self.stuck = if is_stuck { self.stuck.saturating_add(1) } else { 0 };
        self.applied = applied;
    }

    pub fn report(&self, member: &str, health: &mut Health) {
        let lasting = self.blocked.iter().filter(|(_, count)| **count >= REPORTS_MIN);

        health.blocked_links.extend(lasting.map(|(link, _)| link.clone()));
        health.stuck_replicas.extend((self.stuck >= REPORTS_MIN).then(|| member.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_stays_behind_without_progress_is_stuck() {
        let is_stuck = |reports: [Zxid; 6]| {
            let mut faults = PeerFaults::default();
            reports.into_iter().for_each(|applied| faults.note_progress(Some(applied), 9));

            let mut health = Health::default();
            faults.report("b", &mut health);
            health.stuck_replicas == ["b"]
        };

        assert!(is_stuck([1; 6]));
        for healthy in [[9; 6], [1, 2, 3, 4, 5, 6], [1, 1, 1, 1, 1, 2], [1, 1, 1, 2, 2, 2]] {
            assert!(!is_stuck(healthy), "{healthy:?}");
        }
    }
}
