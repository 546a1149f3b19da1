//! The parts that extend Raft: proposal batching, cluster time, read index rounds, early commit and
//! fast failover.

pub(crate) mod append_fix;
mod cluster_time;
pub(crate) mod commit_notice;
mod deferred;
pub(crate) mod detour;
pub(crate) mod early_commit;
pub(crate) mod fast_failover;
mod gather;
mod lock_batching;
pub(crate) mod probing;
pub(crate) mod propose;
pub(crate) mod read_index;
