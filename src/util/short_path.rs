//! Access to Unix sockets whose path is too long for a socket address.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Calls `operation` with a short alias of `path`. A socket address is limited to 108 bytes, so the
/// alias names the directory through `/dev/fd`.
pub(crate) fn with_short_path<T>(
    path: &Path,
    operation: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let path = match fs::read_link(path) {
        Ok(target) => target,
        Err(_) => path.to_path_buf(),
    };
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let directory: File =
        OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(directory)?;
    operation(&Path::new("/dev/fd").join(directory.as_raw_fd().to_string()).join(name))
}
