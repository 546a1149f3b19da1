//! Makes files and directory entries durable.
//!
//! A killed process leaves what it had not synced in the page cache, where its successor can read
//! it until the power fails. A process therefore syncs what it finds before it relies on it.

use super::threads;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The most syncs that [`at_once`] runs together.
const CONCURRENT_MAX: usize = 32;

/// Calls `sync` for all items at the same time, so that a slow disk delays them only once. Their
/// order must not matter.
pub(crate) fn at_once<T: Sync>(
    items: &[T],
    sync: &(impl Fn(&T) -> io::Result<()> + Sync),
) -> io::Result<()> {
    items.chunks(CONCURRENT_MAX).try_for_each(|chunk| match chunk {
        [first, rest @ ..] if !rest.is_empty() => {
            let (own, others) = threads::both("sync", || sync(first), || at_once(rest, sync));
            own.and(others)
        }
        single => single.iter().try_for_each(sync),
    })
}

/// Syncs many open files, of which each thread takes several. Returns the result for each.
pub(crate) fn each(files: &[&File]) -> Vec<io::Result<()>> {
    let jobs = Vec::from_iter(files.iter().map(|file| (file, OnceLock::new())));
    let parts = Vec::from_iter(jobs.chunks(jobs.len().div_ceil(CONCURRENT_MAX).max(1)));

    let _ = at_once(&parts, &|part| {
        part.iter().for_each(|(file, result)| drop(result.set(file.sync_all())));
        Ok(())
    });
    jobs.into_iter().map(|(_, result)| result.into_inner().expect("no part fails")).collect()
}

/// Syncs a directory, so that the creations, renames and removals in it survive a crash.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes the name of a directory durable, whoever has created it.
pub(crate) fn sync_name(directory: &Path) -> io::Result<()> {
    match sync_directory(&directory.join("..")) {
        // A parent need not be readable.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        other => other,
    }
}

/// Returns `directory` and its ancestors below the mount point: the names that a power cut must
/// leave for it to be found.
pub(crate) fn names_leading_to(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = directory.canonicalize()?;
    let device = fs::metadata(&directory)?.dev();

    let is_on_device = |path: &Path| fs::metadata(path).is_ok_and(|it| it.dev() == device);
    let names = directory.ancestors().take_while(|it| it.parent().is_some_and(is_on_device));
    Ok(names.map(Path::to_owned).collect())
}

/// Syncs the content of a file that another process has written.
pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
