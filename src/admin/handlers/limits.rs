//! Handler for the `limits` request.

use super::{AdminError, AdminRequest, to_json};
use crate::cluster::Cluster;
use crate::report::rows::limits as limits_json;
use serde::Deserialize;
use serde_json::Value;

/// The new limits. `None` leaves a limit unchanged.
#[derive(Deserialize)]
struct LimitsArguments {
    file_bytes: Option<u64>,
    tree_bytes: Option<u64>,
    inodes: Option<u64>,
}

/// Applies any new limits, and returns the current limits and usage.
pub fn limits(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let LimitsArguments { file_bytes, tree_bytes, inodes } = request.arguments()?;
    if file_bytes.or(tree_bytes).or(inodes).is_some() {
        request.node.set_limits(file_bytes, tree_bytes, inodes)?;
    }
    to_json(limits_json(&request.node.tree().usage()))
}
