//! OPEN, FLUSH and RELEASE.

use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::control::{self, ControlFile, Text};
use crate::mount::handles::Takeover;
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Closing, Handle, HandleKind};
use crate::mount::history::{REQUEST_FILE, is_history_inode};
use crate::mount::kernel::errno;
use crate::mount::kernel::queue_lookups::OpenAction;
use crate::mount::locks::dotlocks;
use crate::mount::ops::atomic::Unlock;
use crate::mount::{Caller, Mount, reply_empty};
use crate::procfs::acting_process::acting_process;
use crate::tree::{Attributes, Ino, Kind, LockOwner, NOBODY, SessionId, Tree};
use crate::util::test_points::Point;
use fuser::{Errno, FileHandle, FopenFlags, ReplyEmpty, ReplyOpen};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Mount {
    /// Handles an OPEN from any process but the inotify helper.
    pub(in crate::mount) fn open_in_turn(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        flags: i32,
        reply: ReplyOpen,
    ) {
        if is_history_inode(ino) {
            return self.history_open(caller, ino, flags, reply);
        }
        let mount = Arc::clone(self);
        self.inotify.admit_open(ino, flags, move || mount.open(caller, ino, flags, reply));
    }

    pub(in crate::mount) fn open(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        flags: i32,
        mut reply: ReplyOpen,
    ) {
        let is_squashed = self.core.cluster.squashes(caller.uid);
        if control::is_control(ino) {
            let uid = if is_squashed { NOBODY } else { caller.uid };
            return self.open_control(Caller { uid, ..caller }, ino, flags, reply);
        }
        if is_snapshot_inode(ino) {
            return match is_squashed {
                true => reply.error(Errno::EACCES),
                false => self.snapshots.open(caller, ino, flags, reply),
            };
        }
        let session = self.core.cluster.session();
        let tree = self.core.cluster.tree();
        let attributes = tree.attributes(ino);
        let ticket = tree.ticket(ino);
        let writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let changes = writable || flags & libc::O_TRUNC != 0;
        let refusal = changes.then(|| refusal_to_change(&tree, session, ino)).flatten();
        let action =
            (!writable).then(|| self.core.cache.queue_lookups.open_action(&tree, caller.pid, ino));
        drop(tree);
        let writes_only = flags & libc::O_ACCMODE == libc::O_WRONLY;
        // Fail now, not at the write or close, where a program that truncates first would not
        // notice.
        if let Some(errno) = refusal {
            return reply.error(errno);
        }
        if writable && !writes_only && self.would_map_unprotected(caller, ino, session) {
            return reply.error(Errno::EIO);
        }
        if is_squashed && !self.core.cluster.tree().opens_for_nobody(ino, !writes_only, writable) {
            return reply.error(Errno::EACCES);
        }
        match (action, attributes) {
            (Some(OpenAction::Fail(errno)), _) => return reply.error(errno),
            (Some(OpenAction::Claim(claim)), Some(file)) => {
                return self.open_claiming(caller, (file, claim), flags, reply);
            }
            _ => {}
        }
        if let (Some(ticket), Some(attributes)) = (ticket, attributes) {
            return self.tickets.open(caller, (attributes, ticket), flags, reply);
        }
        if writable || attributes.is_none_or(|current| current.links == 0) {
            let mode = attributes.map_or(0o600, |now| now.mode);
            match self.tickets.open_lost(caller, (ino, mode), flags, reply) {
                Some(unused) => reply = unused,
                None => return,
            }
        }
        // ESTALE makes the kernel resolve the path again and find the current file.
        let Some(attributes) = attributes else { return reply.error(Errno::ESTALE) };
        self.open_by_kind(caller, attributes, flags, reply);
    }

    /// Returns whether the holder of a lost lock could store to a mapping of another file. Nothing
    /// tells whose stores a page has. The locked file can be opened, to be locked again.
    fn would_map_unprotected(&self, caller: Caller, ino: Ino, session: Option<SessionId>) -> bool {
        session.is_some_and(|it| self.core.has_lost_lock(caller.pid, it))
            && self.core.handles.lost_lock_holders(ino, session).is_empty()
    }

    /// Opens an existing file that is no ticket, once the checks of `open` have passed.
    fn open_by_kind(
        self: &Arc<Self>,
        caller: Caller,
        attributes: Attributes,
        flags: i32,
        reply: ReplyOpen,
    ) {
        let ino = attributes.ino;
        let writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let writes_only = flags & libc::O_ACCMODE == libc::O_WRONLY;

        if attributes.kind == Kind::Stream {
            return self.streams.open(caller, attributes, flags, OpenReply::Open(reply));
        }
        if !writable && self.locks.is_living_dotlock(caller.pid, ino) {
            return self.open_text(ino, flags, Text::new(dotlocks::ALIVE.into()), reply);
        }
        if self.spool.is_spooled(&attributes) {
            return self.spool.open(caller, (attributes, false), flags, OpenReply::Open(reply));
        }
        if !writes_only && self.core.handles.is_truncation_deferred_by(ino, caller.pid) {
            return self.open_after_truncation(caller, attributes, flags, reply);
        }

        let open = move |mount: &Arc<Mount>, is_alive: bool| match writable {
            _ if !is_alive => reply.error(Errno::EINTR),
            true => mount.open_for_writing(caller, attributes, flags, reply),
            false => mount.open_file(caller, &attributes, flags, reply),
        };
        match !writes_only && self.must_await_write(&attributes) {
            true => self.await_write(caller, &attributes, open),
            false => open(self, true),
        }
    }

    fn open_for_writing(
        self: &Arc<Self>,
        caller: Caller,
        file: Attributes,
        flags: i32,
        reply: ReplyOpen,
    ) {
        if self.is_scratch(file.ino) {
            self.core.note_scratch_writer(file.ino, caller.pid, None);
        }
        if self.ephemerals.may_need_takeover(&file) {
            return self.open_ephemeral(caller, file, flags, reply);
        }
        if !self.may_have_lookalikes(caller.pid, file.ino, flags) {
            return self.open_file(caller, &file, flags, reply);
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let lookalikes = mount.count_lookalikes(caller.pid, file.ino, flags);
            mount.open_handle(caller, &file, flags, None, lookalikes, reply);
        });
    }

    /// Opens an ephemeral entry for writing. Determines the acting process now, before the opener
    /// executes another program.
    fn open_ephemeral(
        self: &Arc<Self>,
        caller: Caller,
        file: Attributes,
        flags: i32,
        reply: ReplyOpen,
    ) {
        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let takeover = Takeover { process: acting_process(caller.pid) };
            mount.open_handle(caller, &file, flags, Some(takeover), 0, reply);
        });
    }

    /// Opens a file that this thread has truncated, as in `sort f > f`. Applies the deferred
    /// truncation first, so that the file reads as empty.
    fn open_after_truncation(
        self: &Arc<Self>,
        caller: Caller,
        file: Attributes,
        flags: i32,
        reply: ReplyOpen,
    ) {
        self.apply_truncation(
            caller,
            file.ino,
            self.core.cluster.session(),
            move |mount, settled| match settled {
                Ok(_) => {
                    let (opener, zxid) = (Arc::clone(mount), mount.core.cluster.tree().zxid());
                    let open = move || opener.open_file(caller, &file, flags, reply);
                    mount.core.invalidation.watermark.after(zxid, Box::new(open));
                }
                Err(failure) => reply.error(errno::of_failure(failure)),
            },
        );
    }

    /// Opens a regular file.
    ///
    /// The handle is inserted before checking that the inode still exists. From then on this
    /// session keeps the inode, even if it is unlinked.
    pub(super) fn open_file(
        &self,
        caller: Caller,
        file: &Attributes,
        flags: i32,
        reply: ReplyOpen,
    ) {
        self.open_handle(caller, file, flags, None, 0, reply);
    }

    fn open_handle(
        &self,
        caller: Caller,
        file: &Attributes,
        flags: i32,
        takeover: Option<Takeover>,
        lookalikes: usize,
        reply: ReplyOpen,
    ) {
        let (ino, mut fopen) = (file.ino, self.core.fopen_flags(file.ino, flags));
        let is_reader = flags & libc::O_ACCMODE == libc::O_RDONLY;
        let is_atomic_reader = is_reader && self.core.is_atomic_file(ino);
        if is_atomic_reader && self.is_unreadable_yet(caller, ino) {
            return reply.error(Errno::ENOENT);
        }

        let grant = match self.check_version_access(caller, ino, flags) {
            Ok(grant) => grant,
            Err(errno) => return reply.error(errno),
        };

        let keeps_version = is_atomic_reader && !self.core.cache.mapped.is_mapped(ino);
        if keeps_version || is_reader && grant.is_none() && self.reads_directly(ino) {
            fopen |= FopenFlags::FOPEN_DIRECT_IO;
        }
        let mut handle = Handle::new(ino, flags, self.core.cluster.session(), HandleKind::File);
        self.backup_controls.classify_handle(&mut handle);
        let is_file = matches!(handle.kind, HandleKind::File);
        handle.opener = caller.pid;
        self.spool.authorize(caller, &mut handle);
        if handle.is_writable() && self.core.records_origins() {
            handle.command = self.core.commands.begin_open(caller.pid);
        }
        handle.grant = grant;
        handle.lookalikes = lookalikes;
        handle.takeover = takeover.into();
        if flags & libc::O_ACCMODE != libc::O_WRONLY && self.read_back(caller, &mut handle) {
            fopen.remove(FopenFlags::FOPEN_KEEP_CACHE);
        }
        if is_atomic_reader {
            handle.settled_generation = self.settled_generation(ino);
            self.core.deferred_unlinks.note_read(caller.pid, ino);
        }
        handle.direct = fopen.contains(FopenFlags::FOPEN_DIRECT_IO);
        self.avoid_old_pages(ino, is_reader, &mut fopen);

        let Some(handle) = self.core.insert_handle(handle) else {
            return reply.error(Errno::ESTALE);
        };
        let attributes = self.core.cluster.tree().attributes(ino);
        let Some(attributes) = attributes else {
            self.core.remove_handle(handle.fh);
            return reply.error(Errno::ESTALE);
        };

        self.core.read_lease.note_open(handle.fh);
        if is_file {
            self.expect_truncation(&handle);
        }
        if keeps_version {
            self.core.versions.open(ino, handle.fh, caller.pid);
            self.core.invalidate_attributes(ino);
        }
        let attr = self.core.view.attr(&attributes);
        OpenReply::Open(reply).opened(FileHandle(handle.fh), fopen, &attr, Default::default());
        Point::OpenAnswered.reach();
    }

    /// Changes the flags of an open on a host that is slow or offline.
    fn avoid_old_pages(&self, ino: Ino, is_reader: bool, fopen: &mut FopenFlags) {
        let is_offline = self.core.read_lease.holds_back_contents();

        // Only a direct read can wait, so an older kernel gets that too. It is not recorded in the
        // handle, whose reads must check its grant.
        let must_wait = is_offline && is_reader && !self.core.cache.mapped.is_mapped(ino);
        if must_wait || self.core.reads_uncached(ino) {
            *fopen |= FopenFlags::FOPEN_DIRECT_IO;
        }

        // `sendfile` would get old pages. Those of an open file may be mapped.
        if is_offline && !self.core.handles.is_open(ino) {
            fopen.remove(FopenFlags::FOPEN_KEEP_CACHE);
        }
    }

    fn open_control(self: &Arc<Self>, caller: Caller, ino: Ino, flags: i32, reply: ReplyOpen) {
        if flags & libc::O_ACCMODE != libc::O_RDONLY {
            return reply.error(Errno::EACCES);
        }
        let Some(file) = ControlFile::with_ino(ino) else { return reply.error(Errno::EISDIR) };
        let mount = Arc::clone(self);
        self.control_text(file, caller, move |text| {
            let Some(text) = text else { return reply.error(Errno::EMFILE) };
            mount.open_text(ino, flags, text, reply);
        });
    }

    /// Opens a handle that serves a private text.
    fn open_text(&self, ino: Ino, flags: i32, text: Text, reply: ReplyOpen) {
        let kind = HandleKind::Control(text);
        match self.core.handles.open(Handle::new(ino, flags, self.core.cluster.session(), kind)) {
            // Use direct I/O. Otherwise the kernel would trust the size reported before the text
            // was rendered, and would show one user's text to the next.
            Some(handle) => reply.opened(
                fuser::FileHandle(handle.fh),
                FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH,
            ),
            None => reply.error(Errno::ESTALE),
        }
    }

    /// Handles FLUSH. Inspects the closing process only if the result depends on it, and then on
    /// another thread.
    pub(in crate::mount) fn flush(
        self: &Arc<Self>,
        caller: Caller,
        fh: u64,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let Some(handle) = self.core.handles.get(fh) else { return reply.error(Errno::EIO) };
        handle.advance_to(Closing::Flushed);

        // At the end of a nested redirection of one file, a shell still has a spare copy of the
        // outer descriptor. Only the close of that shows that the inner one is closed. If the shell
        // has inherited the outer one, it is no lookalike, and only RELEASE ends the inner one.
        let is_inner = |it: &Arc<Handle>| {
            let end = if it.lookalikes > 0 { Closing::Flushed } else { Closing::Released };
            it.has_reached(end) && it.fh > fh && it.opener == caller.pid
        };
        let is_unused = handle.is_writable() && handle.position.load(Ordering::Relaxed) == 0;
        let similar = if is_unused { self.core.handles.similar(&handle) } else { Vec::new() };

        // A lookalike takes precedence, because even an exiting process must wait for its draft.
        let inner = similar.into_iter().filter(is_inner).max_by_key(|it| it.lookalikes > 0);
        let Some(inner) = inner else {
            return self.flush_own(caller, handle, owner, reply);
        };

        let nested = Arc::clone(&inner);
        let then = move |mount: &Arc<Mount>| {
            mount.after_release(caller, &nested, move |it| {
                it.flush_own(caller, handle, owner, reply)
            })
        };
        if inner.lookalikes == 0 {
            return then(self);
        }
        if let Some(draft) = self.core.drafts.get(inner.ino, inner.fh) {
            return self.flush_draft(caller, draft, |mount, _| then(mount));
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let session = mount.core.last_session();
            let is_due = mount.may_close_truncated(caller, &inner)
                && mount.is_last_close(caller.pid, &inner)
                && !mount.locks.is_unprotected(caller, inner.ino, Some(&inner), session);

            match is_due {
                true => mount.apply_truncation(caller, inner.ino, session, |mount, _| then(mount)),
                false => then(&mount),
            }
        });
    }

    /// Waits for the RELEASE of `handle`, if one has arrived: it may be applying a truncation, or
    /// publishing a draft.
    fn after_release(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Handle,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        if !handle.has_reached(Closing::Released) {
            return then(self);
        }

        let pending = self.core.register_reply(self, caller.pid, |mount, _| then(mount));
        self.core.handles.after_removal(handle.fh, move || _ = pending.complete(Ok(())));
    }

    fn flush_own(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let ino = handle.ino;
        if let Some(draft) = self.core.drafts.get(ino, handle.fh) {
            return self.flush_draft(caller, draft, move |mount, result| {
                mount.locks.unlock_at_flush(caller, ino, owner, move || reply_empty(reply, result));
            });
        }
        if handle.is_writable() && self.is_scratch(ino) {
            self.core.note_scratch_close(ino, caller.pid);
        }
        if !self.locks.is_locked(ino) {
            return self.flush_handle(caller, handle, owner, reply);
        }

        let unlock = Unlock { ino, owner: Some(owner), opener: 0 };
        self.before_unlock(caller, &unlock, move |it| {
            it.flush_handle(caller, handle, owner, reply)
        });
    }

    fn flush_handle(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let ino = handle.ino;
        let session = self.core.last_session();
        let mount = Arc::clone(self);
        match &handle.kind {
            HandleKind::Stream(stream) if handle.is_lost(session) => {
                reply.error(self.streams.abort(stream));
            }
            HandleKind::Stream(stream) => self.streams.flush(caller, &handle, stream, reply),
            HandleKind::Ticket => self.core.pending.pool.run(move || {
                mount.tickets.on_flush(caller, &handle);
                mount.locks.unlock_at_flush(caller, ino, owner, || reply.ok());
            }),
            HandleKind::File
                if handle.lost_truncation(session) && !handle.has_failed_first_write() =>
            {
                self.locks.unlock_at_flush(caller, ino, owner, || reply.error(Errno::EIO));
            }
            HandleKind::File if self.may_close_truncated(caller, &handle) => {
                self.core.pending.pool.run(move || {
                    mount.flush_truncated(caller, &handle, owner, session, reply);
                });
            }
            HandleKind::Spooled(open) if open.is_writable_in_directory() => {
                let open = Arc::clone(open);
                let opener = (handle.opener == caller.pid).then_some(caller.pid);
                self.core.pending.pool.run(move || {
                    open.flush(opener);
                    mount.locks.unlock_at_flush(caller, ino, owner, || reply.ok());
                });
            }
            HandleKind::Snapshot(_) => reply.ok(),
            HandleKind::File
            | HandleKind::Spooled(_)
            | HandleKind::Control(_)
            | HandleKind::BackupControl(_) => {
                self.locks.unlock_at_flush(caller, ino, owner, || reply.ok());
            }
        }
    }

    /// Applies a deferred truncation if this FLUSH is the last close. `session` is the session at
    /// the time of the request.
    fn flush_truncated(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Handle,
        owner: LockOwner,
        session: Option<SessionId>,
        reply: ReplyEmpty,
    ) {
        let ino = handle.ino;
        if !self.is_last_close(caller.pid, handle) {
            return self.locks.unlock_at_flush(caller, ino, owner, || reply.ok());
        }
        if self.locks.is_unprotected(caller, ino, Some(handle), session) {
            return self.locks.unlock_at_flush(caller, ino, owner, || reply.error(Errno::EIO));
        }
        self.apply_truncation(caller, ino, session, move |mount, result| {
            let answer = move || reply_empty(reply, result.map_err(errno::of_failure));
            let replier = Arc::clone(mount);
            mount.locks.unlock_at_flush(caller, ino, owner, move || {
                replier.core.after_pages_invalidated(ino, answer)
            });
        });
    }

    /// Handles RELEASE, which follows the close of an open file's last descriptor.
    pub(in crate::mount) fn last_close(self: &Arc<Self>, fh: u64, reply: ReplyEmpty) {
        let Some(handle) = self.core.handles.get(fh) else {
            // An earlier daemon may have handed over its locks, but not the handle.
            self.locks.unlock_handle(fh);
            self.core.remove_handle(fh);
            return reply.ok();
        };
        handle.advance_to(Closing::Released);

        let unlock = Unlock { ino: handle.ino, owner: None, opener: handle.opener };
        let holds_lock = handle.holds_lock();
        let release = move |mount: &Arc<Mount>| mount.release_handle(handle, reply);
        match self.core.drafts.get(unlock.ino, fh) {
            Some(draft) => self.release_draft(draft, release),
            None if holds_lock => self.before_unlock(Caller::KERNEL, &unlock, release),
            None => release(self),
        }
    }

    fn release_handle(self: &Arc<Self>, handle: Arc<Handle>, reply: ReplyEmpty) {
        let fh = handle.fh;
        self.locks.unlock_at_last_close(handle.ino, fh);
        self.tickets.flock_closed(fh);
        match &handle.kind {
            HandleKind::Stream(stream) => self.streams.release(stream),
            HandleKind::Ticket => self.tickets.on_release(&handle),
            HandleKind::Control(_) if handle.ino == REQUEST_FILE => self.history_requests.close(fh),
            HandleKind::Control(_) => self.spool.release_runs(fh),
            HandleKind::File
            | HandleKind::BackupControl(_)
            | HandleKind::Spooled(_)
            | HandleKind::Snapshot(_) => {}
        }

        // After the reply, the next daemon could not learn of this close.
        self.core.handles.holdings().close(fh);

        // No process waits for this reply, but a deferred truncation is still applied.
        reply.ok();
        let session = self.core.last_session();
        if !self.core.handles.is_truncation_deferred_for(&handle) || handle.is_lost(session) {
            return self.core.remove_handle(fh);
        }
        self.apply_truncation(Caller::KERNEL, handle.ino, session, move |mount, result| {
            if let Err(failure) = result {
                log::warn!(
                    "the deferred truncation of inode {} failed, so its content is unchanged: \
                     {failure:?}",
                    handle.ino
                );
            }
            mount.core.remove_handle(fh);
        });
    }
}

/// Returns why the session may not change a file whatever its mode: keepfs maintains it, or it is
/// outside the host's scope or another host's backup node.
fn refusal_to_change(tree: &Tree, session: Option<SessionId>, ino: Ino) -> Option<Errno> {
    if tree.is_kept(ino) || tree.is_followed_znode(ino) {
        return Some(Errno::EPERM);
    }

    let may_write = |it| tree.session_may_write(it, ino) && tree.backups_admit_opening(it, ino);
    (!session.is_none_or(may_write)).then_some(Errno::EACCES)
}
