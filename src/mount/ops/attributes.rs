//! GETATTR and SETATTR: `stat`, `chmod`, `chown`, `truncate` and `utimensat`.

use super::atomic::Occasion;
use crate::cluster::{Answer, Failure};
use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::handles::grant::Access;
use crate::mount::handles::{Handle, HandleKind, Truncation};
use crate::mount::history::is_history_inode;
use crate::mount::is_virtual;
use crate::mount::kernel::attr::{self, TTL_NONE};
use crate::mount::kernel::errno;
use crate::mount::{Caller, Mount, control};
use crate::procfs::programs::Trait;
use crate::tree::{Attributes, Command, Ino, Kind, Refusal, SET_ID, SessionId, SetAttributes};
use fuser::{Errno, FileAttr, ReplyAttr, TimeOrNow};
use std::sync::Arc;

/// The arguments of SETATTR. `None` leaves an attribute unchanged.
pub struct SetattrArgs {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<TimeOrNow>,
    pub mtime: Option<TimeOrNow>,
}

impl SetattrArgs {
    /// Returns whether the request has the form that `open` with `O_TRUNC` sends. `truncate` sends
    /// the same.
    fn is_truncation_at_open(&self, fh: Option<u64>) -> bool {
        let (mode, owner) = (self.mode.is_some(), self.uid.or(self.gid).is_some());
        let times = self.atime.is_some() || self.mtime.is_some();
        self.size == Some(0) && fh.is_none() && !(mode || owner || times)
    }

    /// Converts the arguments to the tree's form. `unprivileged` matters only for truncation,
    /// because `chown` clears set-id bits for every caller.
    fn to_set(&self, unprivileged: bool) -> SetAttributes {
        SetAttributes {
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            size: self.size,
            atime: self.atime.map(attr::time_to_set),
            mtime: self.mtime.map(attr::time_to_set),
            clear_set_id: unprivileged || self.uid.or(self.gid).is_some(),
        }
    }
}

impl Mount {
    pub(in crate::mount) fn getattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        fh: Option<u64>,
        reply: ReplyAttr,
    ) {
        if is_snapshot_inode(ino) {
            return self.snapshots.getattr(caller, ino, reply);
        }
        if is_history_inode(ino) {
            return self.history_getattr(caller, ino, reply);
        }
        if control::is_control(ino) {
            return match self.control_attr(ino) {
                Some(attr) => reply.attr(&TTL_NONE, &attr),
                None => reply.error(Errno::ENOENT),
            };
        }
        self.core.handles.note_getattr(ino, caller.pid);
        let _reply_lock = self.core.lock_replies();
        let attributes = self.core.cluster.tree().attributes(ino);
        let attributes = attributes.or_else(|| self.core.cache.unlinked.last_attributes(ino));
        // ESTALE rather than ENOENT, so that the kernel resolves the path again.
        let Some(attributes) = attributes else { return reply.error(Errno::ESTALE) };
        if let Some(private) = self.private_attributes(caller, attributes, fh) {
            return reply.attr(&TTL_NONE, &self.core.attr_of_version(&private));
        }

        let is_deferred =
            self.core.handles.has_deferred_truncation(ino) && !self.core.reads_as_empty(ino);
        let attr = match is_deferred && self.is_truncator(caller, ino, fh) {
            true => FileAttr { size: 0, blocks: 0, ..self.core.view.attr(&attributes) },
            false => self.core.attr(&attributes),
        };
        reply.attr(&self.core.attr_ttl(ino), &attr);
    }

    pub(in crate::mount) fn setattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        mut args: SetattrArgs,
        fh: Option<u64>,
        reply: ReplyAttr,
    ) {
        if let Err(errno) = self.check_settable(caller, ino, &args) {
            return reply.error(errno);
        }
        if args.is_truncation_at_open(fh) && self.core.handles.take_lost_open(ino, caller.pid) {
            return reply.error(Errno::EIO);
        }
        let Some(current) = self.core.cluster.tree().attributes(ino) else {
            return self.setattr_unlinked(ino, &args.to_set(false), reply);
        };
        if current.kind == Kind::Stream && args.size.is_some() {
            return self.resize_stream(caller, ino, args.size.unwrap_or(0), fh, reply);
        }
        if current.kind == Kind::Stream
            && (self.is_open_for_writing_by(caller, ino)
                || Trait::Copier.applies_to_thread(caller.pid))
        {
            // A copy brings its source's owner and mode. They would let others read all earlier
            // snapshots, or add new ones.
            args.mode = args.mode.map(|mode| mode & current.mode);
            (args.uid, args.gid) = (None, None);
        }
        if args.size == Some(0) {
            self.spool.note_emptying(ino);
        }
        if let Some(size) = args.size
            && (self.spool.is_spooled(&current) || self.spool.takes(ino, size))
        {
            return self.resize_spooled(caller, current, size, fh, reply);
        }

        if args.mode.or(args.uid).or(args.gid).is_some() && self.keeps_access(caller, ino) {
            args = SetattrArgs { mode: None, uid: None, gid: None, ..args };
        }
        let is_by_path = args.size.is_some() && fh.is_none();
        let set = args.to_set(false);

        match self.core.drafts.seen_by(caller.pid, ino, fh).filter(|_| !is_by_path) {
            Some(draft) => self.setattr_draft(caller, draft, &set, reply, move |mount, reply| {
                mount.setattr(caller, ino, args, fh, reply);
            }),
            None => self.setattr_in_tree(caller, current, args, fh, reply),
        }
    }

    fn resize_spooled(
        self: &Arc<Self>,
        caller: Caller,
        current: Attributes,
        size: u64,
        fh: Option<u64>,
        reply: ReplyAttr,
    ) {
        let ino = current.ino;
        if let Err(errno) = self.core.check_fences(ino) {
            return reply.error(errno);
        }

        let handle = fh.and_then(|fh| self.core.handles.get(fh));
        if self.spool.refuses(caller, ino, handle.as_deref(), size) {
            self.spool.note_refused(caller, ino);
            return reply.error(Errno::EFBIG);
        }

        let this = Arc::clone(self);
        let on_resized = move |reply: ReplyAttr, resized| match resized {
            Ok(()) => {
                let now = this.core.cluster.tree().attributes(ino).unwrap_or(current);
                reply.attr(&TTL_NONE, &this.core.view.attr(&Attributes { size: 0, ..now }));
            }
            Err(errno) => reply.error(errno),
        };

        let session = self.core.cluster.session();
        self.apply_truncation(caller, ino, session, move |mount, it| match it {
            Ok(_) => {
                mount.spool.resize(caller, (ino, handle), size, move |it| on_resized(reply, it))
            }
            Err(failure) => reply.error(errno::of_failure(failure)),
        });
    }

    fn setattr_in_tree(
        self: &Arc<Self>,
        caller: Caller,
        current: Attributes,
        args: SetattrArgs,
        fh: Option<u64>,
        reply: ReplyAttr,
    ) {
        let ino = current.ino;
        let session = self.core.cluster.session();
        let handle = fh.and_then(|fh| self.core.handles.get(fh));
        let is_inherited = fh.is_some() && handle.is_none();
        if is_inherited || self.locks.is_unprotected(caller, ino, handle.as_deref(), session) {
            return reply.error(Errno::EIO);
        }
        let saving = handle.as_ref().and_then(|handle| handle.strategy.as_ref());
        if args.size.is_some() && saving.is_some_and(|saving| saving.is_refused()) {
            // Truncating now would cut the old text to the length of the rejected one.
            return reply.error(Errno::EINVAL);
        }
        let lost = match self.set_id_cleared_by_setattr(caller, &current, &args) {
            Ok(lost) => lost,
            Err(errno) => return reply.error(errno),
        };
        // This covers bits that another host sets concurrently. `drop_set_id` clears existing ones.
        let clear_set_id = caller.uid != 0 && current.mode & SET_ID == 0;
        self.drop_set_id(caller, session, (ino, lost), move |mount, dropped| {
            if let Err(failure) = dropped {
                return reply.error(errno::of_failure(failure));
            }
            let truncation = Truncation::of(&current, clear_set_id, session);
            let deferring = match handle {
                None if args.is_truncation_at_open(fh) => {
                    let fresh = mount.core.handles.take_fresh(ino, caller.pid);
                    fresh.inspect(|it| mount.truncate_later(caller, it, &current, truncation))
                }
                // vim opens a file without `O_TRUNC`, and then empties it.
                handle => handle.filter(|it| {
                    let replaces = args.size == Some(0) && it.flags & libc::O_APPEND == 0;
                    replaces && mount.begin_draft(caller, it, &current, truncation)
                }),
            };
            let is_deferred = deferring.is_some();
            let takes_over = mount.takes_over(caller, &current, &args, is_deferred);
            let (this, set) = (Arc::clone(mount), args.to_set(clear_set_id));
            let proceed =
                move |taken| match (taken, deferring) {
                    (Ok(()), Some(handle)) => this.reply_deferred_truncation(caller, handle, reply),
                    (Ok(()), None) if set.size.is_some() => {
                        this.after_own_drafts(caller, ino, Occasion::Urgent, move |this, it| {
                            match it {
                                Ok(()) => this.submit_setattr(caller, session, ino, set, reply),
                                Err(errno) => reply.error(errno),
                            }
                        });
                    }
                    (Ok(()), None) => this.submit_setattr(caller, session, ino, set, reply),
                    (Err(failure), handle) => {
                        handle.iter().for_each(|handle| this.cancel_truncation(handle));
                        reply.error(errno::of_failure(failure));
                    }
                };
            if takes_over {
                let takeover = Default::default();
                return mount.ephemerals.take_over(caller, ino, takeover, Box::new(proceed));
            }
            proceed(Ok(()));
        });
    }

    /// Fails for a virtual inode, and for a `touch` of another process's ticket.
    fn check_settable(&self, caller: Caller, ino: Ino, args: &SetattrArgs) -> Result<(), Errno> {
        if is_virtual(ino) {
            return Err(Errno::EPERM);
        }

        let is_touch = args.size.is_none() && args.atime.or(args.mtime).is_some();
        if is_touch { self.tickets.check_set_times(caller, ino) } else { Ok(()) }
    }

    /// Returns whether the calling thread has the inode open for writing.
    fn is_open_for_writing_by(&self, caller: Caller, ino: Ino) -> bool {
        self.core
            .handles
            .any(|handle| (handle.ino, handle.opener) == (ino, caller.pid) && handle.is_writable())
    }

    /// Returns whether a SETATTR transfers an ephemeral entry to the caller.
    fn takes_over(
        &self,
        caller: Caller,
        file: &Attributes,
        args: &SetattrArgs,
        is_open: bool,
    ) -> bool {
        if args.size.is_none() {
            return args.mtime.is_some()
                && caller.pid != 0
                && self.ephemerals.is_of_former_session(file);
        }
        if file.links == 0 {
            let is_due = |handle: &Handle| handle.takeover.lock().is_some();
            return self.core.handles.any(|handle| {
                (handle.ino, handle.opener) == (file.ino, caller.pid) && is_due(handle)
            });
        }
        // `exec 9>f; flock -n 9` truncates the file of a holder that may be alive.
        let is_contender = || is_open && self.core.cluster.tree().lock_holder(file.ino).is_some();
        self.ephemerals.may_need_takeover(file) && !is_contender()
    }

    /// Returns the set-id bits that a SETATTR clears.
    ///
    /// An empty request is either `chown(-1, -1)`, which the kernel allows any user, or precedes a
    /// data change, which clears the bits itself.
    fn set_id_cleared_by_setattr(
        &self,
        caller: Caller,
        file: &Attributes,
        args: &SetattrArgs,
    ) -> Result<u32, Errno> {
        if args.size.is_some() {
            return Ok(self.set_id_cleared_by_write(caller, file.ino));
        }
        if args.mode.is_some() || args.atime.or(args.mtime).is_some() {
            return Ok(0);
        }
        match self.set_id_cleared_by_chown(caller, file) {
            0 => Ok(0),
            bits if args.uid.or(args.gid).is_some() || self.owns(caller, file) => Ok(bits),
            _ if self.core.handles.has_writers(file.ino) => Ok(0),
            _ => Err(Errno::EPERM),
        }
    }

    /// Submits a SETATTR. A deferred truncation or dirty mapped pages are committed first if they
    /// would otherwise undo part of it, or if it would reveal the truncated contents.
    fn submit_setattr(
        self: &Arc<Self>,
        caller: Caller,
        session: Option<SessionId>,
        ino: Ino,
        set: SetAttributes,
        reply: ReplyAttr,
    ) {
        let (resizes, sets_mtime) = (set.size.is_some(), set.mtime.is_some());
        let sets_id = set.mode.is_some_and(|mode| mode & SET_ID != 0);
        let reveals = || {
            let access = self.core.cluster.tree().attributes(ino).as_ref().map(Access::of);
            access.is_some_and(|it| it.gains_readers_in(it.after(&set)))
        };
        let truncates = self.core.handles.has_deferred_truncation(ino)
            && (resizes || sets_mtime || sets_id || reveals());

        let end = set.size.or(truncates.then_some(0));
        let command = Command::SetAttributes { ino, set: set.clone() };
        let on_result = move |mount: &Arc<Mount>, answer: Answer| match answer {
            Ok(_) => {
                end.into_iter().for_each(|end| mount.core.cache.mapped.zeroed(ino, end, u64::MAX));
                if end == Some(0) {
                    mount.note_emptied(ino);
                }
                mount.reply_attributes(ino, reply);
            }
            Err(Failure::Refused(Refusal::Stale)) => mount.setattr_unlinked(ino, &set, reply),
            Err(failure) => {
                mount.core.note_if_oversized(caller, ino, failure);
                reply.error(errno::of_failure(failure));
            }
        };
        let submit = move |mount: &Arc<Mount>, ready| match ready {
            Ok(session) => {
                let writer = mount.core.writer_of(ino);
                mount.core.submit_for(mount, caller, writer, session, command, on_result)
            }
            Err(failure) => on_result(mount, Err(failure)),
        };
        if truncates {
            self.apply_truncation(caller, ino, session, submit);
        } else if sets_mtime && !resizes && self.core.cache.mapped.is_mapped(ino) {
            self.flush_pages(caller, ino, move |mount, flushed| {
                submit(mount, flushed.map(|()| session))
            });
        } else {
            submit(self, Ok(session));
        }
    }

    /// Applies a SETATTR to the saved metadata of an inode that the tree no longer has.
    fn setattr_unlinked(&self, ino: Ino, set: &SetAttributes, reply: ReplyAttr) {
        if set.size.is_some()
            || self.core.cache.unlinked.with_attrs(ino, |saved| saved.set(set)).is_none()
        {
            return reply.error(Errno::ESTALE);
        }
        self.reply_attributes(ino, reply);
    }

    /// Handles a size change of a backup stream. A stream that is being written can grow by a hole,
    /// but a stored one cannot change.
    fn resize_stream(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        size: u64,
        fh: Option<u64>,
        reply: ReplyAttr,
    ) {
        if fh.is_none() && size == 0 {
            return match self.streams.truncate(caller, ino) {
                Ok(()) => self.reply_attributes(ino, reply),
                Err(errno) => reply.error(errno),
            };
        }

        let handle = fh.and_then(|fh| self.core.handles.get(fh));
        let Some(HandleKind::Stream(stream)) = handle.as_deref().map(|handle| &handle.kind) else {
            return reply.error(Errno::EPERM);
        };
        let mount = Arc::clone(self);
        self.streams.grow(stream, size, move |grown| match grown {
            Ok(()) => mount.reply_attributes(ino, reply),
            Err(errno) => reply.error(errno),
        });
    }

    pub(in crate::mount) fn reply_attributes(&self, ino: Ino, reply: ReplyAttr) {
        let _reply_lock = self.core.lock_replies();
        let attributes = self.core.cluster.tree().attributes(ino);
        match attributes.or_else(|| self.core.cache.unlinked.last_attributes(ino)) {
            Some(attributes) => reply.attr(&self.core.attr_ttl(ino), &self.core.attr(&attributes)),
            None => reply.error(Errno::ESTALE),
        }
    }
}
