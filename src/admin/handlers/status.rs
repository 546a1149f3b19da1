//! Handler for the `status` request, which returns the replica's view of the cluster.

use super::{AdminError, AdminRequest, to_json};
use crate::cluster::Cluster;
use crate::cluster::Status;
use serde_json::Value;

pub fn status(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(Status::examine(request.node))
}

pub fn send_test_message(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let monitor = request.node.health_source().ok_or("the daemon is still starting".to_owned())?;
    monitor.send_test_message()?;
    Ok(Value::Null)
}

/// Returns whether this replica has a quorum. Unlike [`status`], remote hosts may ask for it.
pub fn has_quorum(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(request.node.status().quorum)
}

/// Returns when this replica has applied all that was committed, its background work has seen that,
/// and its log is written. It does not wait for a backup run.
#[cfg(feature = "testing")]
pub fn catch_up(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    request.backup.catch_up()?;
    request.node.refresh_health();
    log::logger().flush();
    Ok(Value::Null)
}
