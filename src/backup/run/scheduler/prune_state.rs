//! The scheduler's prune bookkeeping for one node.

use crate::backup::strategy::task::Task;
use crate::tree::Zxid;
use std::time::Instant;

#[derive(Default)]
pub struct PruneState {
    /// The last prune's report: the lines above the plan, and the result line below it.
    pub report: (String, String),
    /// The reason why the last prune failed.
    pub failure: Option<String>,
    /// The inputs of the published plan: the tasks and the zxid of the last manifest change.
    pub plan_inputs: Option<(Vec<Task>, Zxid)>,
    /// Until this time, changed manifests alone do not cause a new plan.
    pub next_plan_at: Option<Instant>,
}
