//! Locates the files of named jobs: `once/NAME` and `elect/NAME` in the tree.
//!
//! The files are readable by all users, and writable by those who may run the job.

use super::runner::{LockRequest, Lockable, Ownership};
use crate::cli::access::TargetArgs;
use crate::cli::time_limit::TimeLimit;
use crate::error::Error;
use std::path::{Path, PathBuf};

/// Returns the request for the lock of the job `name`, where `kind` is `once` or `elect`. A name
/// with a slash is used as a path. `also_read` returns what else the job reads, given its file.
pub fn request(
    site: &TargetArgs,
    kind: &str,
    name: &Path,
    ownership: Ownership,
    also_read: fn(&Path) -> Option<PathBuf>,
) -> Result<LockRequest, Error> {
    let directory = if is_path(name) { None } else { Some(site.root()?.join(kind)) };
    let path = match &directory {
        Some(directory) => directory.join(name),
        None => site.resolve_unless_mounted(name)?,
    };

    // The job needs its directory's mode, even if that is the root.
    let is_in_root = path.parent().and_then(Path::file_name).is_none();
    let further = if is_in_root { Some("/".into()) } else { also_read(&path) };
    let access = site.to_lock(&Vec::from_iter(further.into_iter().chain([path.clone()])), None)?;
    Ok(LockRequest {
        paths: vec![path],
        shared: false,
        ownership,
        directory,
        waits: true,
        limit: TimeLimit::Unlimited,
        access,
    })
}

pub fn is_path(name: &Path) -> bool {
    name.components().count() != 1 || name.is_absolute()
}

/// Returns the cluster host name and process id of the lock's holder, or `("unknown", 0)`.
pub fn holder(file: &Lockable) -> (String, u32) {
    file.holder().unwrap_or_else(|| ("unknown".into(), 0))
}
