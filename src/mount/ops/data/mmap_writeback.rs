//! Write-back of pages changed through shared mappings. The kernel sends them at any time, through
//! any writable handle.

use super::read::ReadArgs;
use crate::cluster::Failure;
use crate::mount::handles::Handle;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::kernel::{Pages, errno};
use crate::mount::pending::replies::is_killed;
use crate::mount::{Caller, Mount};
use crate::tree::{Command, Ino, SetAttributes, Stored, TimeOrStamp};
use fuser::Errno;
use std::sync::Arc;

impl Mount {
    /// Records the reply to a READ into the page cache, before it is sent.
    pub(super) fn record_pages(&self, ino: Ino, args: ReadArgs, data: &[u8]) {
        let ReadArgs { offset, size, .. } = args;
        let mapped = &self.core.cache.mapped;
        let was_mapped = mapped.is_mapped(ino);
        mapped.record_read(ino, offset, size as usize, data);

        // The kernel has cached a number of blocks that shows the holes.
        if !was_mapped && mapped.is_mapped(ino) {
            self.core.invalidate_attributes(ino);
        }
    }

    /// Returns whether all who can have mapped the file for writing have lost a lock.
    fn is_of_former_holders(&self, ino: Ino) -> bool {
        let handles = &self.core.handles;
        let has_losses = |session: &_| !handles.all_lost_lock_holders(*session).is_empty();
        let Some(session) = self.core.last_session().filter(has_losses) else { return false };

        let mut mappers = handles.all().into_iter().filter(|it| it.ino == ino && it.may_map());
        mappers.all(|handle| self.core.has_lost_lock(handle.opener, session))
    }

    /// Handles a WRITE from the page cache, committing only the bytes that differ from the clean
    /// copies.
    ///
    /// The reply is sent right after the commit, without waiting for invalidation: the kernel keeps
    /// these pages locked, and the invalidator may be waiting for them. A deferred truncation stays
    /// deferred, because the bytes may have been stored before its `open`.
    pub(super) fn write_back(
        self: &Arc<Self>,
        handle: &Handle,
        offset: u64,
        data: &[u8],
        reply: WriteReply,
    ) {
        // The process that changed the pages is unknown.
        let (ino, session, kernel) = (handle.ino, self.core.cluster.session(), Caller::KERNEL);
        if self.locks.is_unprotected(kernel, ino, None, session) || self.is_of_former_holders(ino) {
            return self.fail_write_back(ino, Errno::EIO, reply);
        }
        let command = match self.core.cache.mapped.diff(ino, offset, data) {
            Some(stored) => Command::Store(stored),
            // The bytes are unchanged, but the store still updates the mtime.
            None => {
                let mtime = Some(TimeOrStamp::Stamp);
                let set = SetAttributes { mtime, ..SetAttributes::default() };
                Command::SetAttributes { ino, set }
            }
        };
        let stores = matches!(command, Command::Store(_));
        let (length, data) = (data.len() as u32, data.to_vec());
        let on_result = move |mount: &Arc<Mount>, answer| match answer {
            Ok(_) => {
                let may_lack_data = mount.core.cache.mapped.record_write_back(ino, offset, &data);
                let current = mount.core.cluster.tree().attributes(ino);
                if let Some(current) = current.filter(|_| stores) {
                    mount.core.handles.stored_before_truncation(ino, current.version);
                }
                reply.written(length);
                if may_lack_data {
                    mount.flush_pages(kernel, ino, |_, _| ());
                }
                let is_ticket = mount.core.cluster.tree().ticket(ino).is_some();
                if is_ticket {
                    let tickets = Arc::clone(&mount.tickets);
                    mount.core.pending.pool.run(move || tickets.on_written(ino));
                }
            }
            Err(failure) => mount.fail_write_back(ino, errno::of_failure(failure), reply),
        };
        // A process cannot exit before its pages are written back. If it is the only mapper,
        // killing it may fail the write-back.
        let mapper = if self.core.cache.mapped.is_opened_once(ino) { handle.opener } else { 0 };
        let pending = self.core.register_reply_until(self, mapper, is_killed, on_result);
        self.core.submit(self, kernel, session, command, move |mount, answer| {
            if pending.complete(answer).is_err() {
                mount.flush_pages(kernel, ino, |_, _| ());
            }
        });
    }

    /// Fails a write-back and drops the pages. The kernel would otherwise mark them clean and keep
    /// serving them.
    fn fail_write_back(self: &Arc<Self>, ino: Ino, errno: Errno, reply: WriteReply) {
        reply.error(errno);
        self.flush_pages(Caller::KERNEL, ino, |_, _| ());
    }

    /// Makes the kernel write back and drop the file's pages, then calls `callback`.
    ///
    /// Do not use this within a request that changes the size, because the kernel suspends
    /// write-back during one.
    pub(crate) fn flush_pages(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        callback: impl FnOnce(&Arc<Mount>, Result<(), Failure>) + Send + 'static,
    ) {
        let (kernel, pending) = (
            self.core.channel.kernel.get().cloned(),
            self.core.register_reply(self, caller.pid, callback),
        );
        self.core.pending.pool.run(move || {
            let _ = kernel.map(|kernel| kernel.invalidate_inode(ino, Pages::Invalidate));
            let _ = pending.complete(Ok(()));
        });
    }

    /// Calls `callback` once the file's earlier write-backs are visible on every mount. The
    /// write-backs themselves do not wait for that.
    pub(super) fn after_write_backs_visible(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        callback: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        if !self.core.cache.mapped.is_mapped(ino) {
            return callback(self);
        }
        // An empty store changes nothing, and completes once it and all earlier changes are visible
        // everywhere.
        let empty = Stored { ino, offset: 0, data: Box::default(), changed: Box::default() };
        let session = self.core.cluster.session();
        self.core
            .submit(self, caller, session, Command::Store(empty), move |mount, _| callback(mount));
    }
}
