//! Reads of plain files without the page cache.
//!
//! The kernel caches a file's length and its pages separately, so it can combine two versions, and
//! it serves an open file without asking whether the host is current. If a direct reader has read
//! all of one version and asks for more, it gets end-of-file, not the tail of a longer version.

use crate::mount::Mount;
use crate::mount::handles::Handle;
use crate::procfs::processes::process_of;
use crate::tree::{Ino, Refusal};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long after a full read the next read counts as its continuation. A later read is looking for
/// new data.
const CONTINUATION_WINDOW: Duration = Duration::from_secs(1);

impl Mount {
    /// Returns whether to read the file with direct I/O.
    ///
    /// Before Linux 6.6, the kernel would then refuse to map it, so that needs `direct_io`. A file
    /// that may be mapped on this host is never read directly, because the kernel would first wait
    /// for its dirty pages to commit.
    pub(super) fn reads_directly(&self, ino: Ino) -> bool {
        let can_map = self.core.channel.maps_direct_files.load(Ordering::Relaxed);
        (can_map || self.core.view.direct_io) && !self.core.cache.mapped.is_mapped(ino)
    }

    /// Reads a file. Returns no data if the read continues a version that has since been replaced.
    pub(super) fn read_directly(
        &self,
        handle: &Handle,
        offset: u64,
        size: usize,
    ) -> Result<Vec<u8>, Refusal> {
        let (mut whole, tree) = (handle.last_full_read.lock(), self.core.cluster.tree());
        let data = tree.read(handle.ino, offset, size)?;
        let replaced = whole.take().filter(|(previous, at)| {
            (offset == previous.len() as u64 && at.elapsed() < CONTINUATION_WINDOW)
                && tree
                    .read(handle.ino, 0, previous.len())
                    .is_ok_and(|current| current != *previous)
        });
        drop(tree);
        if replaced.is_some_and(|(_, at)| !self.may_know_of_change(handle, at)) {
            return Ok(Vec::new());
        }
        if offset == 0 && data.len() < size {
            *whole = Some((data.clone(), Instant::now()));
        }
        Ok(data)
    }

    /// Returns whether the reader may know of a change after `since`: it has taken a lock, called
    /// `fsync`, or has the file open for writing.
    fn may_know_of_change(&self, reader: &Handle, since: Instant) -> bool {
        let is_own = |handle: &Handle| (handle.ino, handle.opener) == (reader.ino, reader.opener);
        let process = process_of(reader.opener);
        self.core.handles.barriers_since(since).into_iter().any(|pid| process_of(pid) == process)
            || self.core.handles.any(|handle| is_own(handle) && handle.is_writable())
    }
}
