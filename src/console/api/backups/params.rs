//! Validates the names and paths in requests.

use crate::backup_api::snapshots::Snapshot;
use crate::console::{error::ApiError, name::Name};

const NAME_BYTES_MAX: usize = 255;
const PATH_BYTES_MAX: usize = 4096;

/// Returns the name of a node, snapshot or strategy, which `parameter` holds.
pub fn name<'a>(parameter: &str, name: &'a Name) -> Result<&'a str, ApiError> {
    let is_valid = |text: &&str| {
        !matches!(*text, "" | "." | "..") && text.len() <= NAME_BYTES_MAX && !text.contains('/')
    };
    str::from_utf8(&name.0).ok().filter(is_valid).ok_or_else(|| {
        ApiError::Invalid(format!("{parameter} must be a name of 1 to {NAME_BYTES_MAX} bytes"))
    })
}

pub fn snapshot(node: &Name, snapshot: &Name) -> Result<Snapshot, ApiError> {
    Ok(Snapshot { node: name("node", node)?.into(), manifest: name("snapshot", snapshot)?.into() })
}

/// Returns a path in a snapshot. The default is its root.
pub fn path(path: Option<Name>) -> Result<Vec<u8>, ApiError> {
    let path = path.map_or_else(|| b"/".to_vec(), |path| path.0);
    if !path.starts_with(b"/") || path.len() > PATH_BYTES_MAX {
        let text = format!("path must start with / and have at most {PATH_BYTES_MAX} bytes");
        return Err(ApiError::Invalid(text));
    }
    Ok(path)
}
