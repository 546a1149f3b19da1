//! Files that are replaced all the time. With each change the kernel has the length of one version
//! and the pages of another for a moment, and keeps neither for long: so they are read past its
//! cache. A reader that has had all of one version and asks for more is told that this was the end,
//! and not given the rest of a longer one. With `direct_io`, all files are read so.

use crate::mount::Mount;
use crate::mount::handles::Handle;
use crate::mount::proc::processes::process_of;
use crate::tree::{Attributes, Refusal};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

/// Such a file was written so many times,
const WRITES: u64 = 3;
/// last in this second or the one before,
const LATELY: u64 = 1;
/// and is no longer, bytes.
const BYTES_MAX: u64 = 4096;
/// Who asks for more later than this has come back to see what is new.
const MOMENT: Duration = Duration::from_secs(1);

impl Mount {
    /// None seems so on a kernel that would refuse to map it then. None is that may be mapped here:
    /// to read past stores, the kernel would wait until they are committed.
    pub(super) fn is_restless(&self, file: &Attributes) -> bool {
        let now = || SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs() as i64);
        let seems_so = file.version >= WRITES
            && file.size <= BYTES_MAX
            && file.mtime.seconds().abs_diff(now()) <= LATELY
            && self.link.maps_direct_files.load(Ordering::Relaxed);
        (seems_so || self.view.direct_io) && !self.memory.mapped.is_mapped(file.ino)
    }

    pub(super) fn read_restless(
        &self,
        handle: &Handle,
        offset: u64,
        size: usize,
    ) -> Result<Vec<u8>, Refusal> {
        let (mut whole, tree) = (handle.read_whole.lock(), self.cluster.tree());
        let data = tree.read(handle.ino, offset, size)?;
        let replaced = whole.take().filter(|(had, at)| {
            (offset == had.len() as u64 && at.elapsed() < MOMENT)
                && tree.read(handle.ino, 0, had.len()).is_ok_and(|now| now != *had)
        });
        drop(tree);
        if replaced.is_some_and(|(_, at)| !self.expects_news(handle, at)) {
            return Ok(Vec::new());
        }
        if offset == 0 && data.len() < size {
            *whole = Some((data.clone(), Instant::now()));
        }
        Ok(data)
    }

    /// Whether a reader may know of a change since then: by a lock or `fsync`, or as its writer.
    fn expects_news(&self, reader: &Handle, since: Instant) -> bool {
        let is_own = |it: &Handle| (it.ino, it.opener) == (reader.ino, reader.opener);
        let process = process_of(reader.opener);
        self.handles.barriers_since(since).into_iter().any(|by| process_of(by) == process)
            || self.handles.any(|it| is_own(it) && it.is_writable())
    }
}
