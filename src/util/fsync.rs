//! Makes files and directory entries durable.
//!
//! A killed process leaves what it had not synced in the page cache, where its successor can read
//! it until the power fails. A process therefore syncs what it finds before it relies on it.

use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs a directory, so that the creations, renames and removals in it survive a crash.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs the content of a file that another process has written.
pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
