//! The bookkeeping of opening and closing a file, shared by all handlers that create handles.

use crate::mount::MountCore;
use crate::mount::handles::{Handle, orphans};
use crate::mount::submit::Writer;
use crate::procfs::copies::OpenFile;
use crate::tree::{Ino, Purpose, Tree};
use fuser::{Errno, FopenFlags};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl MountCore {
    /// Returns the FUSE open flags for a regular file.
    ///
    /// OPEN adds direct I/O for most readers (`ops/data/direct_reads.rs`). They need no FLUSH
    /// unless the file is written or locked on this host, in which case their `close` may release a
    /// `fcntl` lock. Mapped files are an exception, because a FLUSH waits for all dirty pages.
    /// Locks of readers that close without a FLUSH are found by close detection.
    ///
    /// Writers use direct I/O, for two reasons. A cached write keeps its page locked until it is
    /// answered, so the invalidator would wait for it while another host's mount may be waiting for
    /// this one. And `O_APPEND` data, which goes to the end of the file in the tree, would be
    /// cached at the end that the kernel last knew.
    pub(super) fn fopen_flags(&self, ino: Ino, flags: i32) -> FopenFlags {
        let keep = FopenFlags::FOPEN_KEEP_CACHE;
        match flags & libc::O_ACCMODE {
            libc::O_RDONLY
                if self.view.direct_io
                    || self.handles.has_writers(ino) && !self.cache.mapped.is_mapped(ino)
                    || self.hooks().is_locked(ino) =>
            {
                keep
            }
            libc::O_RDONLY => keep | FopenFlags::FOPEN_NOFLUSH,
            libc::O_WRONLY => keep | FopenFlags::FOPEN_DIRECT_IO,
            _ if self.channel.maps_direct_files.load(Ordering::Relaxed)
                || flags & libc::O_APPEND != 0
                || self.is_atomic_file(ino) =>
            {
                keep | FopenFlags::FOPEN_DIRECT_IO
            }
            // An older kernel would refuse to map it shared. Its mappings also use the pages that
            // are cached already, so those must go unless they have clean copies.
            _ if self.cache.mapped.is_mapped(ino) => keep,
            _ => FopenFlags::empty(),
        }
    }

    /// Inserts a handle into the table. Returns `None` if this session has already released the
    /// inode.
    pub(super) fn insert_handle(&self, handle: Handle) -> Option<Arc<Handle>> {
        let handle = self.handles.open(handle)?;
        if handle.may_map() {
            self.cache.mapped.opened(handle.ino);
        }
        Some(handle)
    }

    /// Removes a handle from the table, and releases an orphan if this was its last handle.
    pub(super) fn remove_handle(&self, fh: u64) {
        let handle = self.handles.get(fh);
        if let Some(handle) = handle.as_ref().filter(|handle| handle.may_map()) {
            self.cache.mapped.closed(handle.ino);
        }
        if let Some(orphan) = self.handles.close(fh) {
            self.release_orphan(orphan);
        }

        match handle {
            Some(writer) if writer.is_writable() => {
                self.drop_draft(&writer);
                self.report_close(writer.ino, Purpose::InPlace);
            }
            Some(reader) => self.versions.close(reader.ino, fh),
            None => {}
        }
    }

    /// Fails if the file has been replaced by a version that the handle's opener may not read.
    pub(super) fn check_grant(&self, tree: &Tree, fh: u64) -> Result<(), Errno> {
        let Some(handle) = self.handles.get(fh) else { return Ok(()) };
        handle.grant.as_ref().map_or(Ok(()), |grant| grant.check(tree, &self.view, handle.ino))
    }

    /// Returns what the handle's descriptors look like in `/proc`.
    pub(super) fn open_file_of(&self, handle: &Handle) -> OpenFile {
        let device = self.channel.device.get().cloned();
        OpenFile::new(device, handle.ino.0, handle.flags)
    }

    /// Returns how to submit a change to a file's attributes or size, which may be open here.
    pub(super) fn writer_of(&self, ino: Ino) -> Writer {
        let is_open = self.handles.has_writers(ino);
        Writer { issuer: None, stays_open: is_open && self.cluster.tree().ticket(ino).is_none() }
    }

    /// Schedules the release of an unlinked inode, unless it is pinned and the kernel still holds
    /// it.
    pub(super) fn release_orphan(&self, orphan: Ino) {
        if self.cache.unlinked.is_pinned(orphan) && self.cache.inodes.is_held(orphan) {
            return;
        }
        self.cache.unlinked.unpin(orphan);
        self.orphans.schedule_release(
            orphan,
            self.cache.inodes.looked_up_within(orphan, orphans::OPEN_GRACE),
        );
    }
}
