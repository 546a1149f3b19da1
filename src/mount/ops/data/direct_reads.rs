//! Reads of plain files without the page cache.
//!
//! The kernel caches a file's length and its pages separately, so it can combine two versions, and
//! it serves an open file without asking whether the host is current. If a direct reader has read
//! all of one version and asks for more, it gets end-of-file, not the tail of a longer version that
//! has replaced it. After smaller changes it reads on, as on a local disk.

use crate::mount::Mount;
use crate::mount::handles::Handle;
use crate::mount::handles::full_read::FullRead;
use crate::procfs::processes::process_of;
use crate::tree::{Ino, Refusal};
use std::sync::atomic::Ordering;
use std::time::Instant;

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
        let changed_at = tree.attributes(handle.ino).map_or(0, |it| it.mzxid);
        let continued = whole.take().filter(|it| offset == it.length as u64 && it.is_recent());
        let changed = continued.filter(|it| it.is_outdated(&tree, handle.ino));
        drop(tree);

        // The extent of a change is known once the invalidator has passed it on.
        let may_be_replaced = || {
            self.core.view.direct_io
                || !self.core.invalidation.has_processed(changed_at)
                || handle.is_rewritten.load(Ordering::SeqCst)
        };
        if changed.is_some_and(|it| may_be_replaced() && !self.may_know_of_change(handle, it.at)) {
            return Ok(Vec::new());
        }

        if offset == 0 && data.len() < size {
            *whole = Some(FullRead::new(&data, Instant::now()));
            handle.is_rewritten.store(false, Ordering::SeqCst);
        }
        Ok(data)
    }

    /// Tells the readers of a file that one change has covered its first `length` bytes.
    pub(in crate::mount) fn note_rewrite(&self, ino: Ino, length: u64) {
        for reader in self.core.handles.readers(ino) {
            let whole = reader.last_full_read.lock();
            if whole.is_some_and(|it| it.length as u64 <= length) {
                reader.is_rewritten.store(true, Ordering::SeqCst);
            }
        }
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
