//! Remembers which nodes the scheduler must visit, so that a tick costs the same in any fleet.

use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// All nodes are visited at this interval for each of them, within the two bounds. That keeps the
/// ages in `status` current, starts drills and reclaims, and finds the changes that wake nothing.
const REFRESH_PER_NODE: Duration = Duration::from_secs(3);
const REFRESH_MIN: Duration = Duration::from_secs(60);
const REFRESH_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Agenda {
    /// The time of each node's next visit, if nothing changes.
    visits: BTreeMap<String, Timestamp>,
    /// When the next alarm begins.
    pub next_alarm: Option<Timestamp>,
    /// From the last visit of all nodes to the next. A clock that is set leaves this range too.
    fresh: Range<Timestamp>,
}

impl Agenda {
    /// Asks for a visit at `time`, or earlier.
    pub fn visit_at(&mut self, node: &str, time: Timestamp) {
        let planned = self.visits.entry(node.to_owned()).or_insert(time);
        *planned = time.min(*planned);
    }

    /// Asks for a visit in the next tick.
    pub fn visit_soon(&mut self, node: &str) {
        self.visit_at(node, Timestamp::UNIX_EPOCH);
    }

    /// Adds the nodes that are due to `visited`. Each visit must plan the next.
    pub fn take_due(&mut self, visited: &mut BTreeSet<String>) {
        let now = Timestamp::now();
        self.visits.retain(|node, at| {
            visited.extend((*at <= now).then(|| node.clone()));
            !visited.contains(node)
        });
    }

    pub fn is_refresh_due(&self) -> bool {
        !self.fresh.contains(&Timestamp::now())
    }

    /// Notes that all `nodes` are being visited.
    pub fn refreshed(&mut self, nodes: usize) {
        let interval = (REFRESH_PER_NODE * nodes as u32).clamp(REFRESH_MIN, REFRESH_MAX);
        let now = Timestamp::now();
        self.fresh = now..now.saturating_add(interval).unwrap_or(now);
    }

    /// Returns the time until the next tick. It is short enough to notice a change of the clock.
    pub fn delay(&self) -> Duration {
        let planned = self.visits.values().copied().chain(self.next_alarm);
        let left = planned.fold(self.fresh.end, Timestamp::min).duration_since(Timestamp::now());
        Duration::try_from(left).unwrap_or_default().min(REFRESH_MIN)
    }
}
