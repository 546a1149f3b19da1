//! Decides whether a change fits: into the tree's limits, and into the quotas above it.
//!
//! The limits bound bytes, inodes and locks. A share of each is a reserve ([`capacity`]), which
//! only root may use ([`actor`]). A [`Quota`] bounds one subtree. It is set in an xattr of a
//! directory, whose usage the [`ledger`] follows, or in ZooKeeper's `/zookeeper/quota`. Mounts and
//! ZooKeeper clients are held to both kinds.

mod actor;
mod capacity;
mod checks;
mod ledger;
mod quota;
mod room;
#[cfg(test)]
mod tests;
mod token_share;
mod usage;

pub(crate) use capacity::Capacity;
pub(super) use checks::NameCharge;
pub(super) use ledger::Ledger;
pub(crate) use quota::{QUOTA_XATTR, Quota, QuotaLimits, USAGE_XATTR};
pub(crate) use usage::SubtreeUsage;
