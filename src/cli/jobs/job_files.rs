//! Locates the files of named jobs: `once/NAME` and `elect/NAME` in the tree.
//!
//! The files are readable by all users, and writable by those who may run the job.

use super::runner::Lockable;
use crate::cli::at::AtArgs;
use crate::cli::target::agent::Agent;
use crate::error::Error;
use std::path::{Path, PathBuf};

/// The location of a named job's file.
pub struct JobPath {
    pub path: PathBuf,
    /// The `once` or `elect` directory, which may not exist yet. `None` if the user gave a path.
    pub directory: Option<PathBuf>,
}

/// Returns the location of the job `name`, where `kind` is `once` or `elect`. A name with a slash
/// is used as a path.
pub fn locate(
    at: &AtArgs,
    agent: Option<&Agent>,
    kind: &str,
    name: &Path,
) -> Result<JobPath, Error> {
    if name.components().count() != 1 || name.is_absolute() {
        let path = if agent.is_some() { name.to_owned() } else { at.resolve_unless_mounted(name)? };
        return Ok(JobPath { path, directory: None });
    }
    let root = if agent.is_some() { PathBuf::from("/") } else { at.mount()? };
    let directory = root.join(kind);
    Ok(JobPath { path: directory.join(name), directory: Some(directory) })
}

/// Returns the cluster host name and process id of the lock's holder, or `("unknown", 0)`.
pub fn holder(file: &Lockable) -> (String, u32) {
    file.holder().unwrap_or_else(|| ("unknown".into(), 0))
}
