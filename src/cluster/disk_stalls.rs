//! Stalled disks, as operators see them.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A replica's log write that has been outstanding for a second or more.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DiskStall {
    /// The replica's name.
    pub member: String,
    /// Its data directory.
    pub data: String,
    pub seconds: u64,
}

impl fmt::Display for DiskStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DiskStall { member, data, seconds } = self;
        write!(f, "the disk of {member} ({data}) has been stalled for {seconds} s")
    }
}

/// What a host knows about the replicas' disks.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskHealth {
    /// Empty on an observer.
    pub stalls: Vec<DiskStall>,
    /// Why nothing commits despite a quorum, as when the stalls leave no majority.
    pub outage: Option<String>,
}
