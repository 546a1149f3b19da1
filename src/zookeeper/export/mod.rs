//! Writes the znodes and sessions as ZooKeeper's data, for `keepfs zookeeper export`.
//!
//! 1. [`snapshot`] surveys a copy of the tree, and then streams it in ZooKeeper's format.
//! 2. [`directory`] puts that file in place.
//! 3. [`report`] tells the operator what ZooKeeper needs, and what it will lack.

mod directory;
mod report;
mod snapshot;
#[cfg(test)]
mod tests;

pub(crate) use directory::Destination;
pub(crate) use report::{Activity, Report};
pub(crate) use snapshot::Snapshot;
