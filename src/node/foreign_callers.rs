//! Tracks the members of other clusters that take this replica for one of theirs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a member counts as running after its call.
const CALL_LIFETIME: Duration = Duration::from_secs(10);

/// The name and time of the latest caller from each other cluster.
#[derive(Default)]
pub(crate) struct Callers(BTreeMap<u128, (String, Instant)>);

impl Callers {
    /// Records a call, and returns another running member of the same cluster.
    pub fn record(&mut self, cluster: u128, name: &str, now: Instant) -> Option<String> {
        self.0.retain(|_, (_, called_at)| now < *called_at + CALL_LIFETIME);

        let (previous, _) = self.0.insert(cluster, (name.to_owned(), now))?;
        (previous != name).then_some(previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_running_members_of_one_cluster_count() {
        let start = Instant::now();
        let mut callers = Callers::default();

        for (second, cluster, name, other) in [
            (0, 1, "b", None),
            (1, 1, "b", None),
            (2, 2, "c", None),
            (11, 1, "c", None),
            (12, 2, "c", None),
            (20, 1, "b", Some("c")),
        ] {
            let found = callers.record(cluster, name, start + Duration::from_secs(second));
            assert_eq!(found.as_deref(), other, "at {second} s");
        }
    }
}
