//! Deferred `O_TRUNC`. The truncation is committed together with the first write, so `echo x > f`
//! replaces the file in one log entry and no reader on any host sees it empty.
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
//! FLUSH therefore applies the truncation only if the process has no other copy among its lowest
//! [`DESCRIPTORS_SCANNED`] descriptors. A descriptor may be a copy if it has the same inode and
//! access flags and is at position 0. One such descriptor is discounted for each other time that
//! the process has opened the file in the same way.
//!
//! The exit of a process counts as the last close if it opened the file itself and none of its
//! children has the descriptor. A process that only inherited the descriptor leaves the truncation
//! to the opener, as long as the opener has it. RELEASE applies whatever is left.
//!
//! Other hosts know nothing of the deferred truncation and keep writing. The log entry therefore
//! carries the version and size seen at `open` ([`WritePosition::Truncated`]).

use crate::cluster::Failure;
use crate::mount::handles::{ACCESS, Handle, Truncation};
use crate::mount::kernel::Pages;
use crate::mount::{Caller, Mount};
use crate::procfs::{self, fd_scan, mountinfo, processes};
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
                Ok(_) => mount.core.invalidate_attributes(ino),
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

    /// Returns whether a FLUSH of this handle may be the `close` that applies its truncation.
    pub(super) fn may_close_truncated(&self, caller: Caller, handle: &Handle) -> bool {
        self.core.handles.is_truncation_deferred_for(handle) && caller.pid != 0
    }

    /// Returns whether the pending FLUSH by `thread` closes the last copy of the descriptor that
    /// can be found.
    pub(super) fn is_last_close(&self, thread: u32, handle: &Handle) -> bool {
        let similar = self.core.handles.similar(handle).into_iter();
        let similar = similar.filter(|other| other.access() == handle.access());
        let process = processes::process_of(thread);
        let own = similar.filter(|other| processes::process_of(other.opener) == process).count();
        if own == 0 && is_redirected_to(thread, handle) {
            return false;
        }

        let opener = processes::process_of(handle.opener);
        let has_copy = |other| (1..usize::MAX).contains(&count_possible_copies(other, handle));
        if processes::close_cause(thread) != processes::CloseCause::NotEnding {
            return opener == process && !procfs::children(thread).into_iter().any(has_copy);
        }
        if opener != process && opener.is_some_and(has_copy) {
            return false;
        }
        count_possible_copies(thread, handle) <= own
    }
}

/// Returns whether a thread's standard output or error may be an unused copy of `handle`, as during
/// a shell's redirection. An exiting thread has neither.
///
/// Unlike a scan, this needs no worker. The thread is waiting for its FLUSH, and a read can block
/// only on a file that another of its threads closes or polls through one of these descriptors.
fn is_redirected_to(thread: u32, handle: &Handle) -> bool {
    [libc::STDOUT_FILENO, libc::STDERR_FILENO].into_iter().any(|number| {
        procfs::descriptor(thread, number)
            .is_ok_and(|info| may_be_copy(thread, &info, handle.ino, handle.access()))
    })
}

/// Returns whether a thread's `fdinfo` may describe an unused descriptor of `ino` with these access
/// flags.
fn may_be_copy(thread: u32, info: &str, ino: Ino, access: i32) -> bool {
    let field = |name| processes::field(info, name);
    // Before Linux 5.14 `fdinfo` has no inode number, so any file on a keepfs mount may match.
    let is_in_keepfs = || {
        let id = field("mnt_id:").and_then(|id| id.parse().ok());
        mountinfo::seen_by(thread)
            .iter()
            .any(|mount| Some(mount.id) == id && mount.kind == mountinfo::TYPE)
    };

    field("pos:") == Some("0")
        && fd_scan::open_flags(info).is_some_and(|flags| flags & ACCESS == access)
        && field("ino:").map_or_else(is_in_keepfs, |number| number.parse() == Ok(ino.0))
}

/// Returns how many descriptors of a process may be unused copies of `handle`, or `usize::MAX` if
/// the process cannot be inspected.
///
/// Overcounting, as for an equal inode number on another filesystem, only leaves the truncation to
/// RELEASE.
fn count_possible_copies(thread: u32, handle: &Handle) -> usize {
    let Ok(descriptors) = procfs::descriptors(thread) else { return usize::MAX };
    let (ino, access) = (handle.ino, handle.access());
    let copies = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&copies);
    let count = move |info: String| {
        let is_match = may_be_copy(thread, &info, ino, access);
        counted.fetch_add(usize::from(is_match), Ordering::Relaxed);
        false
    };
    let lowest = Box::new(descriptors.take(DESCRIPTORS_SCANNED));
    match fd_scan::any(lowest, |descriptor: procfs::Descriptor| descriptor.info(), Box::new(count))
    {
        true => usize::MAX,
        false => copies.load(Ordering::Relaxed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::handles::HandleKind;
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_descriptor_looks_like_another_until_something_is_written_through_it() {
        let me = std::process::id();
        let mut file = tempfile::tempfile().unwrap();
        let ino = Ino(file.metadata().unwrap().ino());
        let closed = |ino, flags| Handle::new(ino, flags, None, HandleKind::File);
        let copy = file.try_clone().unwrap();
        assert_eq!(count_possible_copies(me, &closed(ino, libc::O_RDWR)), 2);
        assert_eq!(count_possible_copies(me, &closed(ino, libc::O_WRONLY)), 0);
        assert_eq!(count_possible_copies(me, &closed(ino, libc::O_RDWR | libc::O_APPEND)), 0);
        assert_eq!(count_possible_copies(me, &closed(Ino(u64::MAX), libc::O_RDWR)), 0);
        file.write_all(b"x").unwrap();
        assert_eq!(count_possible_copies(me, &closed(ino, libc::O_RDWR)), 0);
        drop(copy);
    }
}
