//! What is known of a node's prunes, between them.

use crate::backup::strategy::Task;
use crate::tree::Zxid;
use std::time::Instant;

#[derive(Default)]
pub struct Upkeep {
    /// When space was last given back, or this daemon began.
    pub last: Option<Instant>,
    /// A run has ended since the rules were last applied.
    pub is_due: bool,
    /// How the last one went, and its last line.
    pub report: (String, String),
    /// What the plan was made of that is shown: the rules, and the last change of a manifest.
    pub seen: Option<(Vec<Task>, Zxid)>,
    /// New snapshots alone are no reason for another plan before.
    pub rests_until: Option<Instant>,
}
