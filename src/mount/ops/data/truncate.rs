//! Deferred `O_TRUNC`. The truncation is committed together with the first write, so `echo x > f`
//! replaces the file in one log entry and no reader sees it empty. If that write is slow to come,
//! this host's readers do (`await_write.rs`).
//!
//! # Recognizing `O_TRUNC`
//!
//! The kernel sends OPEN, then SETATTR with size 0 and no handle. `truncate(2)` sends the same
//! SETATTR, but checks the file's permissions first. OPEN therefore invalidates the attributes and
//! keeps them uncacheable for a moment ([`Mount::expect_truncation`]), which forces `truncate(2)`
//! to send a request in between. A SETATTR that directly follows the thread's OPEN is deferred and
//! answered with the file's current size. Any other is applied at once.
//!
//! `FUSE_ATOMIC_O_TRUNC` would save a round trip, but the kernel then sets the size to zero by
//! itself, and readers on this host would see an empty file.
//!
//! # Applying it
//!
//! The truncation belongs to the inode, not the handle. The next write, truncation or allocation
//! through this mount applies it. If none comes, the last `close` does, in FLUSH, because no
//! process waits for RELEASE. If the opener's own write fails, nothing applies it.
//!
//! A redirecting shell closes a copy of the descriptor before it writes (`dup2(3, 1); close(3)`). A
//! FLUSH therefore applies the truncation only if the process has no other copy. A descriptor may
//! be a copy if it has the same inode and access flags and is at position 0. One such descriptor
//! is discounted for each other time that the process has opened the file in the same way.
//!
//! The exit of a process counts as the last close if it opened the file itself and none of its
//! children, other than a background job, has the descriptor. A process that only inherited it
//! leaves the truncation to the opener, as long as that has it. RELEASE applies whatever is left.
//!
//! Other hosts know nothing of the deferred truncation and keep writing. The log entry therefore
//! carries the version and size seen at `open` ([`WritePosition::Truncated`]).

use crate::cluster::Failure;
use crate::mount::drafts::rules::{Close, Holders, Output, Ruling, Spares};
use crate::mount::handles::{ACCESS, Closing, Handle, Truncation};
use crate::mount::kernel::Pages;
use crate::mount::{Caller, Mount};
use crate::procfs;
use crate::procfs::copies::{Found, Lead, OpenFile};
use crate::procfs::last_close::{Verdict, is_left_job};
use crate::procfs::processes::{self, Ending};
use crate::tree::{Attributes, Command, Ino, SessionId, Write, WritePosition};
use fuser::{Errno, ReplyAttr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of a closing process's descriptors that are inspected. If a copy is beyond them, the
/// file is briefly empty while it is being replaced.
const DESCRIPTORS_SCANNED: usize = 256;

impl Truncation {
    pub(crate) fn of(file: &Attributes, clear_set_id: bool, session: Option<SessionId>) -> Self {
        Truncation { clear_set_id, session, version: file.version, size: file.size }
    }

    /// Returns the position of the write that applies this truncation. Without an `offset`, the
    /// write appends.
    pub(crate) fn place(self, offset: Option<u64>) -> WritePosition {
        WritePosition::Truncated { version: self.version, size: self.size, offset }
    }
}

impl Mount {
    /// Prepares to tell the `O_TRUNC` of this OPEN from a `truncate` by the same thread. Call it
    /// before replying to the OPEN.
    pub(super) fn expect_truncation(&self, handle: &Arc<Handle>) {
        if handle.is_writable() && handle.direct && handle.opener != 0 {
            self.core.handles.mark_fresh(handle);
            self.core.invalidate_attributes(handle.ino);
        }
    }

    /// Defers an `O_TRUNC` for which the kernel will send no SETATTR.
    pub(crate) fn truncate_at_open(&self, caller: Caller, handle: &Arc<Handle>, file: &Attributes) {
        let truncation = Truncation::of(file, caller.uid != 0, self.core.cluster.session());
        self.truncate_later(caller, handle, file, truncation);
    }

    /// Defers an `O_TRUNC` to the first write or, in an atomic directory, to the last close.
    pub(crate) fn truncate_later(
        &self,
        caller: Caller,
        handle: &Arc<Handle>,
        file: &Attributes,
        truncation: Truncation,
    ) {
        if !self.begin_draft(caller, handle, file, truncation) {
            self.core.handles.defer_truncation(handle, truncation);
        }
    }

    /// Drops a truncation whose request fails.
    pub(crate) fn cancel_truncation(&self, handle: &Handle) {
        self.core.drop_draft(handle);
        if handle.truncates() {
            self.core.handles.take_truncation(handle.ino, self.core.cluster.session());
            self.core.handles.end_truncation(handle.ino);
        }
    }

    /// Replies to the SETATTR of a deferred `O_TRUNC` with the file's current attributes.
    ///
    /// Without a quorum it waits for one, like any write, so `echo x > f` survives an election. If
    /// none forms, the `open` must fail, because a shell never sees an error from `close`.
    pub(crate) fn reply_deferred_truncation(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        reply: ReplyAttr,
    ) {
        let ino = handle.ino;
        if self.core.cluster.has_quorum() {
            return self.reply_attributes(ino, reply);
        }
        self.core.read_barrier(self, caller, move |mount, barrier| match barrier {
            Ok(_) => mount.reply_attributes(ino, reply),
            Err(_) if mount.locks.opens_in_outage(ino) => mount.reply_attributes(ino, reply),
            Err(_) => {
                mount.cancel_truncation(&handle);
                reply.error(Errno::EROFS);
            }
        });
    }

    /// Returns whether requests through `fh` see the file as empty.
    pub(super) fn sees_truncation(&self, ino: Ino, fh: u64) -> bool {
        self.core.handles.has_deferred_truncation(ino)
            && self.core.handles.get(fh).is_some_and(|handle| handle.truncates())
    }

    /// Returns whether a GETATTR must report the file as empty, because the caller opened it with
    /// `O_TRUNC`.
    ///
    /// `fstat` carries no handle. To keep the reply from becoming the size for all processes, the
    /// attributes are invalidated first, so the kernel passes the reply on without caching it. That
    /// invalidation takes no lock that a request could hold. A GETATTR with a handle comes from
    /// `lseek` to the end, which reads the cached size.
    pub(crate) fn is_truncator(&self, caller: Caller, ino: Ino, fh: Option<u64>) -> bool {
        if let Some(fh) = fh {
            return self.core.handles.get(fh).is_some_and(|handle| handle.truncates());
        }
        let Some(process) = processes::process_of(caller.pid) else { return false };
        let truncators = self.core.handles.truncators(ino);
        let is_one =
            truncators.iter().any(|thread| processes::process_of(*thread) == Some(process));
        if is_one && let Some(kernel) = self.core.channel.kernel.get() {
            let _ = kernel.invalidate_inode(ino, Pages::Keep);
        }
        is_one
    }

    /// Applies a deferred truncation, if there is one, in the session `checked`. Then calls
    /// `callback` with the session in which to continue.
    pub(crate) fn apply_truncation(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        checked: Option<SessionId>,
        callback: impl FnOnce(&Arc<Mount>, Result<Option<SessionId>, Failure>) + Send + 'static,
    ) {
        let Some(truncation) = self.core.handles.take_truncation(ino, checked) else {
            return callback(self, Ok(checked));
        };
        let (place, clear_set_id) = (truncation.place(None), truncation.clear_set_id);
        let command = Command::Write(Write { ino, place, data: Box::default(), clear_set_id });
        let settled = move |mount: &Arc<Mount>, settled: Result<_, Failure>| {
            match settled {
                Ok(_) => {
                    mount.note_emptied(ino);
                    mount.core.invalidate_attributes(ino);
                }
                Err(_) => mount.core.handles.restore_truncation(ino, truncation),
            }
            callback(mount, settled);
        };
        self.core.with_session(self, caller, checked, move |mount, session| match session {
            Ok(session) => {
                let writer = mount.core.writer_of(ino);
                mount.core.submit_for(
                    mount,
                    caller,
                    writer,
                    Some(session),
                    command,
                    move |mount, answer| {
                        settled(mount, answer.map(|_| Some(session)));
                    },
                )
            }
            Err(failure) => settled(mount, Err(failure)),
        });
    }

    /// Notes that the truncation of a file is committed.
    pub(in crate::mount) fn note_emptied(&self, ino: Ino) {
        self.core.handles.end_truncation(ino);
        self.spool.note_emptied(ino);
        self.core.note_saved(ino);
    }

    /// Returns whether a thread opens a file that it has already opened alike, and not written.
    pub(super) fn may_have_lookalikes(&self, thread: u32, ino: Ino, flags: i32) -> bool {
        let is_unused = |it: &Handle| {
            it.position.load(Ordering::Relaxed) == 0 && !it.has_reached(Closing::Finished)
        };

        self.core.handles.has_writers(ino)
            && self.core.handles.any(|it| {
                it.ino == ino
                    && it.opener == thread
                    && it.access() == flags & ACCESS
                    && is_unused(it)
            })
    }

    /// Counts those descriptors while the thread waits in its OPEN. May block.
    pub(super) fn count_lookalikes(&self, thread: u32, ino: Ino, flags: i32) -> usize {
        let file = OpenFile::new(self.core.channel.device.get().cloned(), ino.0, flags);
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);

        OpenFile { depth: DESCRIPTORS_SCANNED, ..file }.search(
            Box::new([thread].into_iter()),
            move |lead| {
                let is_unused = unused_copies(flags & ACCESS, Spares(0))(lead);
                counted.fetch_add(is_unused.into(), Ordering::Relaxed);
                false
            },
        );
        count.load(Ordering::Relaxed)
    }

    /// Returns whether a FLUSH of this handle may be the `close` that applies its truncation.
    pub(super) fn may_close_truncated(&self, caller: Caller, handle: &Handle) -> bool {
        self.core.handles.is_truncation_deferred_for(handle) && caller.pid != 0
    }

    /// Returns whether the pending FLUSH by `thread` closes the last copy of the descriptor that
    /// can be found.
    pub(super) fn is_last_close(&self, thread: u32, handle: &Handle) -> bool {
        let opener = processes::process_of(handle.opener);
        let has_say = opener == processes::process_of(thread);
        let close = Close { output: Output::Truncation, ending: Ending::of(thread), has_say };
        let Some(Ruling { closer, others, .. }) = close.rule() else { return false };

        let file = OpenFile { depth: DESCRIPTORS_SCANNED, ..self.core.open_file_of(handle) };
        let search_others = || {
            let mut holders = match others {
                Holders::Nobody | Holders::Script => Vec::new(),
                Holders::Opener => Vec::from_iter(opener),
                Holders::Children => procfs::children(thread),
            };
            holders.retain(|it| others != Holders::Children || !is_left_job(*it, thread));

            // A process that cannot be inspected does not delay the truncation.
            let is_copy = unused_copies(handle.access(), Spares(0));
            let has_copy = !holders.is_empty()
                && file.search(Box::new(holders.into_iter()), is_copy) == Found::Copy;
            if has_copy { Found::Copy } else { Found::Nothing }
        };

        let is_copy = unused_copies(handle.access(), self.spares_of(thread, handle));
        let search = || file.search_closer(thread, closer.ending, is_copy).or(search_others);
        closer.judge(search) == Verdict::Finished
    }

    /// Counts the other times that the closer has opened the file in the same way.
    fn spares_of(&self, thread: u32, handle: &Handle) -> Spares {
        let process = processes::process_of(thread);
        let mut own = self.core.handles.similar(handle);
        own.retain(|it| it.access() == handle.access());
        own.retain(|it| processes::process_of(it.opener) == process);

        let lookalikes = if thread == handle.opener { handle.lookalikes } else { 0 };
        Spares(own.len().max(lookalikes))
    }
}

/// Returns a test for unused descriptors with these access flags, beyond the spare ones.
fn unused_copies(access: i32, mut spares: Spares) -> impl FnMut(Lead) -> bool + Clone + Send {
    move |lead| match lead {
        Lead::Descriptor { position, flags, .. } => {
            position == 0 && flags & ACCESS == access && !spares.take()
        }
        Lead::Hidden { .. } => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_descriptor_looks_like_another_until_something_is_written_through_it() {
        let mut file = tempfile::tempfile().unwrap();
        let _copy = file.try_clone().unwrap();
        let ino = file.metadata().unwrap().ino();
        let search = |flags, spares| {
            let file = OpenFile::new(None, ino, flags);
            let is_copy = unused_copies(flags, Spares(spares));
            file.search_closer(std::process::id(), Ending::Lives, is_copy)
        };

        assert_eq!(search(libc::O_RDWR, 1), Found::Copy);
        assert_eq!(search(libc::O_RDWR, 2), Found::Nothing);
        assert_eq!(search(libc::O_WRONLY, 0), Found::Nothing);
        assert_eq!(search(libc::O_RDWR | libc::O_APPEND, 0), Found::Nothing);

        file.write_all(b"x").unwrap();
        assert_eq!(search(libc::O_RDWR, 0), Found::Nothing);
    }
}
