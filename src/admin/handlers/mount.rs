//! Handlers for the requests that add and list the daemon's mounts.

use super::AdminRequest;
use serde_json::Value;

/// Replies with the mount points that show the whole tree, the primary one first.
pub fn list(request: &AdminRequest<'_>) -> Result<Value, String> {
    serde_json::to_value(request.mounts.root_points()).map_err(|error| error.to_string())
}

/// Mounts the tree, and replies once it is mounted.
pub fn mount(request: &AdminRequest<'_>) -> Result<Value, String> {
    request.mounts.add(request.arguments()?, None).map_err(|error| error.to_string())?;
    Ok(Value::Null)
}
