//! Reserves disk space for the Raft log and its snapshots.
//!
//! Backups and received Raft snapshots share the log's disk. A backup stream can have any size and
//! is copied to every replica, and a peer can announce a snapshot of any length. Without the
//! reserve, either could fill the disk and stop one replica, or all of them.

use crate::error::Error;
use crate::limits::{RESERVE_BYTES, RESERVE_SHARE};
use crate::util::statvfs;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The number of bytes read between two checks of the free space.
const CHECK_INTERVAL_BYTES: usize = 1 << 20;

/// Fails with ENOSPC if writing `bytes` to `directory` would use any of the reserve.
pub fn check(directory: &Path, bytes: u64) -> Result<(), Error> {
    check_reserve(directory, bytes, 1)
}

/// Like [`check`], but may use half of the reserve. For small files without which the other data is
/// useless.
pub fn check_small(directory: &Path, bytes: u64) -> Result<(), Error> {
    check_reserve(directory, bytes, 2)
}

/// Like [`check`], but may use all but an eighth of the reserve. Backups never take more than half
/// of it, so they leave a replica room to catch up.
pub(crate) fn check_raft_snapshot(directory: &Path, bytes: u64) -> Result<(), Error> {
    check_reserve(directory, bytes, 8)
}

/// Returns how many bytes a prune may write to `directory` in one step. A prune must copy before it
/// can remove, so it may use three eighths of the reserve. Another eighth is left for its indexes.
pub fn for_repacking(directory: &Path) -> Result<u64, Error> {
    // A replica has no directory for a repository until the first file has arrived.
    let directory = directory.ancestors().find(|it| it.exists()).unwrap_or(directory);
    let (total, free) =
        space(directory).map_err(Error::file("check the free space of", directory))?;
    Ok(free.saturating_sub(reserve(total) / 8 * 5))
}

/// Returns how many bytes [`check`] allows in `directory`.
pub(crate) fn room(directory: &Path) -> io::Result<u64> {
    space(directory).map(|(total, free)| free.saturating_sub(reserve(total)))
}

/// Returns the bytes that backups leave free on a disk of `total` bytes.
pub(crate) fn reserve(total: u64) -> u64 {
    RESERVE_BYTES.min(total / RESERVE_SHARE)
}

fn check_reserve(directory: &Path, bytes: u64, divisor: u64) -> Result<(), Error> {
    let (total, free) =
        space(directory).map_err(Error::file("check the free space of", directory))?;
    if fits(total, free, bytes, divisor) {
        return Ok(());
    }
    let attempt = "write more (the remaining disk space is reserved for the log) to";
    Err(Error::file(attempt, directory)(io::Error::from_raw_os_error(libc::ENOSPC)))
}

/// Returns whether `reserve / divisor` would still be free after writing `bytes`.
fn fits(total: u64, free: u64, bytes: u64, divisor: u64) -> bool {
    free >= (reserve(total) / divisor).saturating_add(bytes)
}

/// A process-wide lock, held from a check of the free space until the file has taken that space.
/// Without it, concurrent writers all see the same free space, and together use up the reserve.
pub(crate) struct Allocation(Option<MutexGuard<'static, ()>>);

impl Allocation {
    pub(crate) fn begin() -> Allocation {
        static LOCK: Mutex<()> = Mutex::new(());
        Allocation(Some(LOCK.lock()))
    }

    /// Preallocates `bytes` for `file` and releases the lock. If the filesystem cannot preallocate,
    /// the lock is held until `self` is dropped, which must be after the write.
    pub(crate) fn finish(&mut self, file: &File, bytes: u64) {
        if fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes).is_ok() {
            drop(self.0.take());
        }
    }
}

/// A reader for data that is being written to `directory`. It fails with ENOSPC once half of the
/// reserve is used.
///
/// One check in advance is not enough, because concurrent transfers all see the same free space.
pub struct ReserveCheckedReader<'a> {
    data: &'a mut dyn Read,
    directory: &'a Path,
    /// The number of bytes until the next check.
    until_check: usize,
}

impl<'a> ReserveCheckedReader<'a> {
    pub fn new(data: &'a mut dyn Read, directory: &'a Path) -> ReserveCheckedReader<'a> {
        ReserveCheckedReader { data, directory, until_check: 0 }
    }
}

impl Read for ReserveCheckedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.until_check == 0 {
            check_small(self.directory, 0)
                .map_err(|error| io::Error::from_raw_os_error(error.errno()))?;
            self.until_check = CHECK_INTERVAL_BYTES;
        }
        let length = buffer.len().min(self.until_check);
        let count = self.data.read(&mut buffer[..length])?;
        self.until_check -= count;
        Ok(count)
    }
}

/// Returns the total and the available bytes of the filesystem at `path`.
fn space(path: &Path) -> io::Result<(u64, u64)> {
    let stats = statvfs::statvfs(path)?;
    Ok((stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_stays_free() {
        let (mib, gib) = (1 << 20, 1 << 30);
        assert!(fits(100 * mib, 21 * mib, 16 * mib, 1));
        assert!(!fits(100 * mib, 21 * mib, 16 * mib + 1, 1));
        assert!(fits(1000 * gib, 2 * gib, gib, 1));
        assert!(!fits(1000 * gib, 2 * gib, gib + 1, 1));
    }

    #[test]
    fn small_files_may_use_half_of_the_reserve() {
        let mib = 1 << 20;
        assert!(fits(100 * mib, 5 * mib, 2 * mib, 2));
        assert!(!fits(100 * mib, 5 * mib, 3 * mib, 2));
    }

    #[test]
    fn checks_use_the_real_free_space() {
        let (total, free) = space(Path::new("/")).unwrap();
        assert!(total >= free && total > 0);
        assert!(check(Path::new("/"), u64::MAX).unwrap_err().errno() == libc::ENOSPC);
        assert!(check(Path::new("/nowhere"), 0).unwrap_err().errno() == libc::ENOENT);
    }
}
