//! Retention: decides which of a node's snapshots to keep, like restic's `forget`.
//!
//! [`candidates`] reads the snapshots from the catalog. [`RetentionPlan`] groups them into series
//! and applies the `keep` policy of each. Nothing is changed here: a prune carries out the plan.

mod plan;
mod rule;
mod steps;

pub use plan::{RetentionPlan, candidates, policy_for};
#[cfg(test)]
pub use rule::Candidate;
