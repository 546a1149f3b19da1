//! The time limit that all requests of one operation share.

use super::{Cluster, clock};
use std::time::{Duration, Instant};

/// [`Cluster::time_limit`], lengthened as the deadlines of single requests are.
#[derive(Clone, Copy)]
pub(crate) struct OperationLimit {
    /// The start, on the clock of the host's deadlines.
    since: u64,
    plain_end: Instant,
}

impl OperationLimit {
    /// Returns `None` if only single requests have a limit.
    pub fn begin(cluster: &dyn Cluster) -> Option<OperationLimit> {
        let plain_end = Instant::now() + cluster.time_limit()?;
        Some(OperationLimit { since: clock::now(), plain_end })
    }

    /// Returns the time that is left unless the host makes more progress, or `None` if it is over.
    pub fn left(self, cluster: &dyn Cluster) -> Option<Duration> {
        let host = cluster.mount_host();
        let extension = host.map_or(0, |host| host.0.deadlines().extension(self.since));

        (self.plain_end + Duration::from_nanos(extension)).checked_duration_since(Instant::now())
    }
}
