//! Direct reads of hot files: small files that are replaced constantly.
//!
//! After each change, the kernel briefly has the length of one version and the pages of another,
//! and caching gains little. Hot files are therefore read with direct I/O. If a reader has read all
//! of one version and asks for more, it gets end-of-file, not the tail of a longer version. With
//! `direct_io`, all files are read this way.

use crate::mount::Mount;
use crate::mount::handles::Handle;
use crate::procfs::processes::process_of;
use crate::tree::{Attributes, Refusal, Time};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The minimum version, that is, number of writes, of a hot file.
const HOT_WRITES_MIN: u64 = 3;
/// The maximum age of a hot file's mtime, in whole seconds.
const HOT_AGE_MAX_SECS: u64 = 1;
/// The maximum size of a hot file.
const HOT_BYTES_MAX: u64 = 4096;
/// How long after a full read the next read counts as its continuation. A later read is looking for
/// new data.
const CONTINUATION_WINDOW: Duration = Duration::from_secs(1);

impl Mount {
    /// Returns whether to read the file with direct I/O.
    ///
    /// No file counts as hot on a kernel that would then refuse to map it. A file that may be
    /// mapped on this host is never read directly, because the kernel would first wait for its
    /// dirty pages to commit.
    pub(super) fn is_hot_file(&self, file: &Attributes) -> bool {
        let seems_hot = file.version >= HOT_WRITES_MIN
            && file.size <= HOT_BYTES_MAX
            && file.mtime.seconds().abs_diff(self.cluster_seconds()) <= HOT_AGE_MAX_SECS
            && self.core.channel.maps_direct_files.load(Ordering::Relaxed);
        (seems_hot || self.core.view.direct_io) && !self.core.cache.mapped.is_mapped(file.ino)
    }

    /// Estimates the cluster's time, which may differ from this host's, from the last change.
    fn cluster_seconds(&self) -> i64 {
        let tree = self.core.cluster.tree();
        let last = Time::of(tree.stamp());
        let since = self.core.invalidation.watermark.time_since(tree.zxid());

        last.seconds() + (since + Duration::new(0, last.nanoseconds())).as_secs() as i64
    }

    /// Reads a hot file. Returns no data if the read continues a version that has since been
    /// replaced.
    pub(super) fn read_hot_file(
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
