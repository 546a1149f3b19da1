//! Finds the lock queue that a path belongs to, in a mount and with `--cluster` alike.

use std::path::Path;

/// Returns the path of the locked inode: the file itself, or a ticket's directory.
pub fn queue_of(path: &Path, is_ticket: bool) -> &Path {
    path.parent().filter(|_| is_ticket).unwrap_or(path)
}
