//! Removes a directory with all that is below it, through a mount.
//!
//! The daemon does that in one change, but it knows less than the kernel about what this process
//! may do. So it is asked only if the kernel would allow each removal. In any other case, and if
//! the daemon declines, the entries are removed one by one, up to the first error.

use crate::admin::find_mount;
use crate::mount::history::requests;
use crate::procfs::mountinfo;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::process::geteuid;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// `path` must be absolute, and lead through no symbolic link.
pub(super) fn remove_all(path: &Path, directory: &Metadata) -> io::Result<()> {
    let mount = find_mount::containing(path).filter(|_| check_allowed(path).is_ok());
    let Some(mount) = mount else { return fs::remove_dir_all(path) };
    if requests::remove(&mount, directory)? {
        return Ok(());
    }

    match fs::remove_dir_all(path) {
        // The daemon may have restarted before it could answer.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Fails unless this process may empty each directory, and nothing is mounted among them.
fn check_allowed(top: &Path) -> io::Result<()> {
    if mountinfo::all().iter().any(|mount| mount.point.starts_with(top)) {
        return Err(ErrorKind::ResourceBusy.into());
    }

    check_may_remove(top.parent().unwrap_or(top), is_own(&top.symlink_metadata()?))?;

    let mut pending = vec![top.to_owned()];
    while let Some(directory) = pending.pop() {
        check_may_remove(&directory, false)?;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            pending.extend(entry.file_type()?.is_dir().then(|| entry.path()));
        }
    }
    Ok(())
}

/// `access` ignores the sticky bit, which holds even for root if it lacks `CAP_FOWNER`.
fn check_may_remove(directory: &Path, owns_entry: bool) -> io::Result<()> {
    let found = directory.metadata()?;
    if found.mode() & libc::S_ISVTX != 0 && !is_own(&found) && !owns_entry {
        return Err(ErrorKind::PermissionDenied.into());
    }

    Ok(accessat(CWD, directory, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
}

fn is_own(entry: &Metadata) -> bool {
    entry.uid() == geteuid().as_raw()
}
