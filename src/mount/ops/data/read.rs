//! READ and LSEEK. Regular files are served from the local tree.

use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::history::{PastInode, is_history_inode};
use crate::mount::kernel::errno;
use crate::mount::ops::atomic::Occasion;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use crate::tree::history::Focus;
use fuser::{Errno, ReplyData, ReplyLseek, Whence};
use std::sync::Arc;

/// The arguments of READ.
#[derive(Clone, Copy)]
pub struct ReadArgs {
    pub offset: u64,
    pub size: u32,
    /// The id of the reading thread.
    pub thread: u32,
    /// Whether the data is for the page cache. Only direct reads carry a lock owner.
    pub into_cache: bool,
}

impl Mount {
    pub(in crate::mount) fn read(
        self: &Arc<Self>,
        ino: Ino,
        fh: u64,
        args: ReadArgs,
        reply: ReplyData,
    ) {
        let ReadArgs { offset, size, thread, into_cache } = args;
        let Some(handle) = self.core.handles.get(fh) else {
            return self.read_inherited(ino, fh, args, reply);
        };

        if into_cache && let Some(draft) = self.core.drafts.read_through(&handle) {
            let caller = Caller { pid: thread, ..Caller::KERNEL };
            return self.publish_draft(
                caller,
                &draft,
                Occasion::Urgent,
                move |mount, it| match it {
                    Ok(()) => mount.read(ino, fh, args, reply),
                    Err(errno) => reply.error(errno),
                },
            );
        }
        if !into_cache && let Some(own) = self.private_content(&handle, Some((offset, size.into())))
        {
            return match own {
                Ok(content) => reply.data(&content.read(offset, size.into())),
                Err(errno) => reply.error(errno),
            };
        }

        match &handle.kind {
            HandleKind::Control(_) if is_history_inode(ino) => {
                self.history_read(thread, &handle, (offset, size as usize), reply);
            }
            HandleKind::Control(text) => reply.data(slice_at(text, offset, size)),
            HandleKind::Stream(stream) => self.streams.read(thread, stream, (offset, size), reply),
            HandleKind::Spooled(open) => self.spool.read(open.clone(), offset, size, reply),
            HandleKind::Snapshot(file) => match &file.source {
                Some(source) if offset < file.size => {
                    self.streams.read_source(thread, &**source, (offset, size), reply);
                }
                _ => reply.data(&[]),
            },
            HandleKind::File if self.core.view.spooled.spilled(ino).is_some() => {
                self.spool.read_spilled(ino, offset, size, reply);
            }
            HandleKind::File if handle.direct && !handle.is_writable() && !into_cache => {
                match self.read_directly(&handle, offset, size as usize) {
                    Ok(data) => reply.data(&data),
                    Err(refusal) => reply.error(errno::of_refusal(refusal)),
                }
            }
            HandleKind::File | HandleKind::Ticket | HandleKind::BackupControl { .. } => {
                self.read_file(ino, fh, args, reply);
            }
        }
    }

    /// Reads a file from the tree.
    fn read_file(self: &Arc<Self>, ino: Ino, fh: u64, args: ReadArgs, reply: ReplyData) {
        let ReadArgs { offset, size, into_cache, .. } = args;

        // The page cache is shared by all processes, so only direct reads see a deferred
        // truncation.
        if !into_cache && self.sees_truncation(ino, fh) {
            return reply.data(&[]);
        }
        if into_cache {
            // Mark before reading the tree, so that any later change invalidates these
            // pages.
            self.core.cache.inodes.mark_pages_cached(ino);
        }
        if into_cache && self.core.reads_as_empty(ino) {
            // The kernel caches a page of zeros, which must not outlast a truncation that fails.
            self.record_pages(ino, args, &[]);
            reply.data(&[]);
            return self.flush_pages(Caller::KERNEL, ino, |_, _| ());
        }

        let tree = self.core.cluster.tree();
        let granted = self.core.check_grant(&tree, fh);
        let data =
            granted.and_then(|()| tree.read(ino, offset, size as usize).map_err(errno::of_refusal));
        drop(tree);

        match data {
            Ok(data) => {
                if into_cache {
                    self.record_pages(ino, args, &data);
                }
                reply.data(&data);
            }
            Err(errno) => reply.error(errno),
        }
    }

    /// Handles a READ through a handle that an earlier daemon has not carried over. Only a file in
    /// a backup snapshot can be opened again.
    fn read_inherited(self: &Arc<Self>, ino: Ino, fh: u64, args: ReadArgs, reply: ReplyData) {
        if !is_snapshot_inode(ino) {
            return reply.error(Errno::EIO);
        }

        let mount = Arc::clone(self);
        let caller = Caller { pid: args.thread, ..Caller::KERNEL };
        self.snapshots.open_file(caller, ino, move |_, file| match file {
            Ok(file) => {
                let handle = Handle::new(ino, libc::O_RDONLY, None, HandleKind::Snapshot(file));
                mount.core.handles.reopen(fh, handle);
                mount.read(ino, fh, args, reply);
            }
            Err(errno) => reply.error(errno),
        });
    }

    pub(in crate::mount) fn lseek(
        &self,
        ino: Ino,
        fh: u64,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let hole = whence == Whence::Hole;
        if is_snapshot_inode(ino) {
            return self.snapshots.lseek(ino, fh, offset, hole, reply);
        }
        if let Some(at) = PastInode::of(ino) {
            // After EINVAL, programs read the whole file instead, which builds the tree again.
            let past = self.past_views.get(&*self.core.cluster, at.view, &Focus::on_inode(at.ino));
            return match past.and_then(|past| past.tree.seek(at.ino, offset, hole).ok()) {
                Some(Some(offset)) => reply.offset(offset),
                Some(None) => reply.error(Errno::ENXIO),
                None => reply.error(Errno::EINVAL),
            };
        }
        if self.sees_truncation(ino, fh) {
            return reply.error(Errno::ENXIO);
        }
        let spooled_size = match self.core.handles.get(fh).as_ref().map(|it| &it.kind) {
            Some(HandleKind::Spooled(open)) => Some(open.size()),
            _ => self.core.view.spooled.get(ino).map(|spooled| spooled.size()),
        };
        let found = match spooled_size {
            Some(size) => Ok((offset < size).then_some(if hole { size } else { offset })),
            None => {
                let own = self.core.handles.get(fh).and_then(|it| self.private_content(&it, None));
                let current =
                    || self.core.cluster.tree().content(ino).cloned().ok_or(Errno::ESTALE);
                own.unwrap_or_else(current).map(|it| self.core.seek(ino, &it, offset, hole))
            }
        };
        match found {
            Ok(Some(offset)) => reply.offset(offset),
            Ok(None) => reply.error(Errno::ENXIO),
            Err(errno) => reply.error(errno),
        }
    }
}

/// Returns up to `size` bytes of `text` at `offset`.
fn slice_at(text: &[u8], offset: u64, size: u32) -> &[u8] {
    let start = usize::try_from(offset).map_or(text.len(), |offset| offset.min(text.len()));
    let end = start.saturating_add(size as usize).min(text.len());
    &text[start..end]
}

#[cfg(test)]
mod tests {
    use super::slice_at;

    #[test]
    fn reading_past_the_end_of_a_text_is_empty() {
        assert_eq!(slice_at(b"leader: a\n", 8, 100), b"a\n");
        assert_eq!(slice_at(b"leader: a\n", 10, 1), b"");
        assert_eq!(slice_at(b"leader: a\n", u64::MAX, 1), b"");
    }
}
