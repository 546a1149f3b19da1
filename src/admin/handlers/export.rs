//! Handlers for `export.zookeeper` and `export.activity`.

use super::{AdminError, AdminRequest, BodyWriter, to_json};
use crate::cluster::Failure;
use crate::edits::graft::{current_tree, explain};
use crate::zookeeper::export::{Activity, Snapshot};
use serde_json::Value;

/// Exports the znodes with every acknowledged write. The body is ZooKeeper's snapshot.
pub fn zookeeper(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let snapshot = Snapshot::of(current_tree(request.node).map_err(not_current)?)?;
    Ok((to_json(&snapshot.report)?, Box::new(move |to| snapshot.write(to))))
}

/// Returns what tells whether an export is still complete.
pub fn activity(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(Activity::of(&current_tree(request.node).map_err(not_current)?))
}

fn not_current(failure: Failure) -> AdminError {
    AdminError::Refused(format!(
        "cannot confirm that this replica has every acknowledged write: {}",
        explain(failure)
    ))
}
