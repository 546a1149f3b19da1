//! COPY_FILE_RANGE, which keeps the version of a file in an atomic directory.

use super::write::WriteArgs;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::device::WRITE_BYTES_MAX;
use crate::mount::kernel::errno;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use fuser::{Errno, WriteFlags};
use std::sync::Arc;

/// The arguments of COPY_FILE_RANGE.
pub(in crate::mount) struct CopyArgs {
    pub from: u64,
    pub from_offset: u64,
    pub to: u64,
    pub to_offset: u64,
    /// The kernel has cut it at the size that it knows, which may be that of another version.
    pub length: u64,
}

impl Mount {
    /// Returns the generation of a file, unless the kernel may still have the size of an older one.
    pub(in crate::mount) fn settled_generation(&self, ino: Ino) -> Option<u64> {
        let invalidated = self.core.invalidation.watermark.reached();
        let tree = self.core.cluster.tree();
        tree.generation(ino)
            .filter(|_| tree.attributes(ino).is_some_and(|it| it.mzxid <= invalidated))
    }

    /// Handles COPY_FILE_RANGE, as from `cp` and `cat`. After EOPNOTSUPP the kernel copies through
    /// the page cache, which has only the newest version.
    pub(in crate::mount) fn copy_range(
        self: &Arc<Self>,
        caller: Caller,
        args: &CopyArgs,
        reply: WriteReply,
    ) {
        let handles = &self.core.handles;
        let (Some(from), Some(to)) = (handles.get(args.from), handles.get(args.to)) else {
            return reply.error(Errno::EOPNOTSUPP);
        };
        let content = match self.private_content(&from, Some((args.from_offset, args.length))) {
            Some(Ok(content)) => content,
            Some(Err(errno)) => return reply.error(errno),
            None => return self.copy_plain(caller, &from, &to, args, reply),
        };

        // The kernel may have cut the call at another version's size, and would then report the end
        // of the file itself. After EINVAL, programs read and write instead.
        let is_partial = args.from_offset + args.length < content.size()
            && self.core.drafts.read_through(&from).is_none();
        if is_partial && from.settled_generation != self.core.cluster.tree().generation(from.ino) {
            return reply.error(Errno::EINVAL);
        }

        let data = content.read(args.from_offset, args.length);
        self.write_copy(caller, &to, args.to_offset, &data, reply);
    }

    /// Copies from a plain file, if it is read directly, as much as one write takes.
    fn copy_plain(
        self: &Arc<Self>,
        caller: Caller,
        from: &Handle,
        to: &Handle,
        args: &CopyArgs,
        reply: WriteReply,
    ) {
        let is_direct = matches!(from.kind, HandleKind::File) && from.direct && !from.is_writable();
        if !is_direct || self.core.view.spooled.get(from.ino).is_some() {
            return reply.error(Errno::EOPNOTSUPP);
        }

        // The further byte shows whether the call reaches the end of the file.
        let length = args.length.min(WRITE_BYTES_MAX.into()) as usize;
        let mut data = match self.read_directly(from, args.from_offset, length + 1) {
            Ok(data) => data,
            Err(refusal) => return reply.error(errno::of_refusal(refusal)),
        };

        data.truncate(length);
        self.write_copy(caller, to, args.to_offset, &data, reply);
    }

    fn write_copy(
        self: &Arc<Self>,
        caller: Caller,
        to: &Handle,
        offset: u64,
        data: &[u8],
        reply: WriteReply,
    ) {
        if data.is_empty() {
            return reply.written(0);
        }

        let is_unprivileged = caller.uid != 0 && matches!(to.kind, HandleKind::File);
        let mut write_flags = WriteFlags::empty();
        write_flags.set(WriteFlags::FUSE_WRITE_KILL_SUIDGID, is_unprivileged);
        let write = WriteArgs { offset, data, write_flags, flags: 0 };
        self.write(caller, to.ino, to.fh, write, reply);
    }
}
