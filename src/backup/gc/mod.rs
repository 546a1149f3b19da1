//! Retention and garbage collection.
//!
//! A node's owner prunes: it marks snapshots and indexes for deletion in the replicated catalog.
//! Each replica's sweeper then deletes its own copies, after a grace period that it measures
//! itself.

pub(crate) mod forget;
pub(crate) mod mark_bad;
pub(crate) mod prune;
pub(crate) mod prune_budget;
pub(crate) mod references;
pub(crate) mod refetch;
pub(crate) mod reindex;
pub(crate) mod retention;
pub(crate) mod sweeper;
pub(crate) mod tombstones;
pub(crate) mod unlisted;
