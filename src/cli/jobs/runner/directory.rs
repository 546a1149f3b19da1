//! Creates the `once` and `elect` directories, in which every user may create jobs.

use super::lock_file::SHARED_DIRECTORY_MODE;
use crate::cli::target::agent::{Agent, AgentRequest};
use crate::error::Error;
use crate::mount::make_job_directory;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Creates the directory if it is missing. It must be in the root of a mount or of the tree.
pub fn create(directory: &Path, agent: Option<&Agent>) -> Result<(), Error> {
    let result = match agent {
        Some(agent) => agent.request(&AgentRequest::MakeShared { path: directory.into() }),
        None if directory.is_dir() => Ok(()),
        // The daemon cannot create it if it is an older version, or if this is a bind mount.
        None => create_by_daemon(directory).or_else(|_| create_by_caller(directory)),
    };
    result.map_err(Error::file("create", directory))
}

fn create_by_daemon(directory: &Path) -> io::Result<()> {
    let parts = directory.parent().zip(directory.file_name());
    let (root, name) = parts.ok_or(ErrorKind::InvalidInput)?;
    make_job_directory(&File::open(root)?, name.as_ref())
}

fn create_by_caller(directory: &Path) -> io::Result<()> {
    match fs::create_dir(directory) {
        Ok(()) => fs::set_permissions(directory, fs::Permissions::from_mode(SHARED_DIRECTORY_MODE)),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}
