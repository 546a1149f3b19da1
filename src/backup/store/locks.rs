//! Stores the `locks/` files of restic clients.
//!
//! keepfs creates none. Only `keepfs backup free` honors them: otherwise the grace period protects
//! the files that are in use.

use super::{Store, remove_if_present};
use crate::backup::file_id::FileId;
use crate::backup::io::atomic_write::make_directory;
use crate::error::Error;
use crate::util::disk_reserve;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of lock files. Each restic process creates one, and leaves it behind if it is
/// killed.
const MAX_LOCKS: usize = 1000;
/// restic renews a lock every five minutes, and ignores one of this age.
const STALE_AGE: Duration = Duration::from_mins(30);

/// The lock files of one repository.
pub struct ResticLocks<'a> {
    store: &'a Store,
}

impl Store {
    pub(crate) fn restic_locks(&self) -> ResticLocks<'_> {
        ResticLocks { store: self }
    }
}

impl ResticLocks<'_> {
    /// Returns the id and size in bytes of each lock file.
    pub fn list(&self) -> Result<Vec<(FileId, u64)>, Error> {
        let entries = self.store.entries("locks")?;
        let listed = entries.iter().filter_map(|entry| {
            let id = entry.file_name().to_str()?.parse().ok()?;
            // Skip a lock that was deleted meanwhile.
            Some((id, entry.metadata().ok()?.len()))
        });
        Ok(listed.collect())
    }

    /// Returns whether a restic client may still be at work.
    pub fn has_fresh(&self) -> Result<bool, Error> {
        let entries = self.store.entries("locks")?;
        let mut times = entries.iter().filter_map(|entry| entry.metadata().ok()?.modified().ok());
        Ok(times.any(|at| at.elapsed().unwrap_or_default() < STALE_AGE))
    }

    /// Returns the contents of a lock file.
    pub fn read(&self, id: FileId) -> Result<Vec<u8>, Error> {
        let path = self.path(id);
        fs::read(&path).map_err(Error::file("read", &path))
    }

    /// Stores a lock file. Fails if `content` does not hash to `id` or there are too many locks.
    pub fn create(&self, id: FileId, content: &[u8]) -> Result<(), Error> {
        make_directory(&self.store.root)?;
        disk_reserve::check_small(&self.store.root, content.len() as u64)?;
        if self.list()?.len() >= MAX_LOCKS {
            return Err(Error::Backup(format!(
                "the repository has reached the limit of {MAX_LOCKS} locks: run `restic unlock` \
                 to remove stale ones"
            )));
        }
        let write = &mut |file: &mut fs::File| file.write_all(content);
        self.store.writer.put(&self.path(id), Some(id), write).map(drop)
    }

    /// Deletes a lock file. Succeeds if it does not exist.
    pub fn remove(&self, id: FileId) -> Result<(), Error> {
        remove_if_present(&self.path(id))
    }

    fn path(&self, id: FileId) -> PathBuf {
        self.store.root.join("locks").join(id.to_string())
    }
}
