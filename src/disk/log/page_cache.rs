//! Makes sure that recovery reads only what is on the disk.
//!
//! A replica acknowledges all that it has recovered. But the page cache can hold more than the
//! disk: a record whose writer was killed before its sync, or one whose sync has failed. The pages
//! of the latter count as clean, so no later sync writes them.

use super::format::{self, Queue};
use crate::util::fsync;
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::io;
use std::path::Path;

/// Syncs the log's files, and drops the cached pages of those in which a sync can have failed.
pub fn flush(directory: &Path) -> io::Result<()> {
    let queues =
        [format::list(directory, Queue::Append)?, format::list(directory, Queue::Rewrite)?];
    let files = Vec::from_iter(queues.iter().flatten());
    fsync::at_once(&files, &|file| fsync::sync_file(&file.path))?;

    // A log that has failed creates no further file.
    for newest in queues.iter().filter_map(|files| files.last()) {
        fadvise(File::open(&newest.path)?, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}
