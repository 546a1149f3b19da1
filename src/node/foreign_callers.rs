//! Tracks the members of other clusters that take this replica for one of theirs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a member counts as running after its call.
const CALL_LIFETIME: Duration = Duration::from_secs(10);
/// How long a single member must call. One that has `join` gives way sooner, unless another member
/// confirms its cluster.
const SOLE_CALLER_WAIT: Duration = Duration::from_secs(30);

struct Caller {
    name: String,
    first_call: Instant,
    last_call: Instant,
}

/// The first running caller from each other cluster.
#[derive(Default)]
pub(crate) struct Callers(BTreeMap<u128, Caller>);

impl Callers {
    /// Records a call, and returns whether that cluster is in use. Two members may be a quorum.
    pub fn record(&mut self, cluster: u128, name: &str, now: Instant) -> bool {
        self.0.retain(|_, caller| now < caller.last_call + CALL_LIFETIME);

        let new = || Caller { name: name.to_owned(), first_call: now, last_call: now };
        let caller = self.0.entry(cluster).or_insert_with(new);
        caller.last_call = now;
        caller.name != name || now >= caller.first_call + SOLE_CALLER_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_in_use_if_two_members_call_or_one_goes_on() {
        let start = Instant::now();
        let mut callers = Callers::default();

        for (second, cluster, name, is_in_use) in [
            (0, 1, "b", false),
            (1, 1, "b", false),
            (2, 2, "c", false),
            (11, 1, "c", false),
            (12, 2, "c", false),
            (20, 1, "b", true),
            (21, 2, "c", false),
            (30, 2, "c", false),
            (39, 2, "c", false),
            (42, 2, "c", true),
        ] {
            let found = callers.record(cluster, name, start + Duration::from_secs(second));
            assert_eq!(found, is_in_use, "at {second} s");
        }
    }
}
