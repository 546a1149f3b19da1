//! Keeps enough intact copies: reconciliation, scrubbing, the bucket mirror and catalog rebuilds.

mod copy_survey;
pub(crate) mod handover;
pub(crate) mod lost_tree;
pub(crate) mod mirror;
pub(crate) mod overview;
pub mod rebuild;
pub(crate) mod reconciler;
mod rotation;
pub(crate) mod scrub;
pub(crate) mod wake_up;
mod whole_snapshots;
