//! WRITE and FALLOCATE.
//!
//! A write is committed before it is answered, so the caller sees its error. An error at `close`
//! would never reach a shell.
//!
//! Only `O_APPEND` writes at the end that the file has at the commit. `pwritev2` with `RWF_APPEND`
//! can overwrite another host's append, and a descriptor's position after an append is not
//! reliable.

use crate::mount::drafts::{Draft, Edit};
use crate::mount::handles::Takeover;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::history::REQUEST_FILE;
use crate::mount::kernel::errno;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount, MountCore, reply_empty};
use crate::tree::{AllocateMode, Command, Ino, Reply, SessionId, Write, WritePosition};
use fuser::{Errno, ReplyEmpty, WriteFlags};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The arguments of WRITE.
pub struct WriteArgs<'a> {
    pub offset: u64,
    pub data: &'a [u8],
    pub write_flags: WriteFlags,
    /// The file's current open flags.
    pub flags: i32,
}

impl Mount {
    pub(in crate::mount) fn write(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        fh: u64,
        args: WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let Some(handle) = self.core.handles.get(fh) else { return reply.error(Errno::EIO) };
        if let Err(errno) = self.spool.admit_write(caller, &handle) {
            return self.fail_write(&handle, errno, reply);
        }

        let takeover = *handle.takeover.lock();
        // A write-back has no calling process, so it cannot take over an entry.
        let is_written_back = args.write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        if !is_written_back {
            self.core.handles.begin_write(&handle, args.data);
            handle.position.store(args.offset + args.data.len() as u64, Ordering::Relaxed);
        }

        if let Some(takeover) = takeover.filter(|_| !is_written_back) {
            return self.write_after_takeover(caller, handle, takeover, &args, reply);
        }
        // A script that writes the file through a second descriptor expects its draft there.
        let drafts = &self.core.drafts;
        if let Some(draft) = drafts.through(ino, fh).or_else(|| drafts.of_lineage(caller.pid, ino))
        {
            return self.write_draft(caller, fh, draft, &args, reply);
        }

        if let Some(snapshot) = handle.stored_as.get() {
            return self.streams.refuse_late_write(snapshot.clone(), reply);
        }
        self.write_by_kind(caller, ino, handle, args, reply);
    }

    fn write_by_kind(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        handle: Arc<Handle>,
        args: WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let is_written_back = args.write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let end = args.offset + args.data.len() as u64;
        let has_lost_lock =
            || self.core.last_session().is_some_and(|it| self.core.has_lost_lock(caller.pid, it));

        match &handle.kind {
            HandleKind::File | HandleKind::Spooled(_)
                if self.spool.refuses(caller, ino, Some(&handle), end) =>
            {
                self.spool.note_refused(caller, ino);
                self.fail_write(&handle, Errno::EFBIG, reply);
            }
            HandleKind::File if self.spool.takes(ino, end) => {
                self.write_spilled(caller, &handle, &args, reply);
            }
            HandleKind::Control(_) if ino == REQUEST_FILE => {
                self.history_requests.upload(caller.uid, handle.fh, args.data, reply);
            }
            HandleKind::Stream(stream) => {
                let session = self.core.cluster.session();
                if self.locks.is_unprotected(caller, ino, Some(&handle), session) {
                    return reply.error(self.streams.abort(stream));
                }
                let written = (args.offset, args.data);
                self.streams.write(caller, &handle, stream, written, reply);
            }
            HandleKind::Control(_) | HandleKind::Snapshot(_) => reply.error(Errno::EBADF),
            HandleKind::Spooled(_) | HandleKind::BackupControl(_) if has_lost_lock() => {
                reply.error(Errno::EIO);
            }
            HandleKind::Spooled(open) => {
                // The kernel's idea of the end can be that of another host's version.
                let appends = args.flags & libc::O_APPEND != 0 && !is_written_back;
                let written = ((!appends).then_some(args.offset), args.data.to_vec());
                self.spool.write(caller, open.clone(), written, reply);
            }
            HandleKind::BackupControl(target) => {
                self.backup_controls.write_request(caller, target, &handle, args.data, reply);
            }
            HandleKind::File | HandleKind::Ticket if is_written_back => {
                self.write_back(&handle, args.offset, args.data, reply);
            }
            HandleKind::File if handle.strategy.is_some() => {
                let mount = Arc::clone(self);
                let commit = move |handle, args: WriteArgs<'_>, reply| {
                    mount.write_file(caller, ino, handle, args, reply);
                };
                self.backup_controls.write_strategy(caller, handle, &args, reply, commit);
            }
            // An older kernel would write back dirty pages later and overwrite this data.
            HandleKind::File
                if !self.core.channel.maps_direct_files.load(Ordering::Relaxed)
                    && handle.direct
                    && self.core.cache.mapped.is_mapped(ino) =>
            {
                self.write_after_pages(caller, handle, args, reply);
            }
            HandleKind::File | HandleKind::Ticket => {
                self.write_file(caller, ino, handle, args, reply);
            }
        }
    }

    fn write_spilled(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Handle,
        args: &WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let ino = handle.ino;
        let session = self.core.cluster.session();
        if self.locks.is_unprotected(caller, ino, Some(handle), session) {
            return self.fail_write(handle, Errno::EIO, reply);
        }

        let offset = args.offset;
        let data = args.data.to_vec();
        self.apply_truncation(caller, ino, session, move |mount, applied| match applied {
            Ok(_) => mount.spool.write_spilled(caller, ino, offset, data, reply),
            Err(failure) => reply.error(errno::of_failure(failure)),
        });
    }

    fn write_after_pages(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        args: WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let ino = handle.ino;
        let WriteArgs { offset, write_flags, flags, .. } = args;
        let data = args.data.to_vec();

        self.flush_pages(caller, ino, move |mount, flushed| match flushed {
            Ok(()) => {
                let args = WriteArgs { offset, data: &data, write_flags, flags };
                mount.write_file(caller, ino, handle, args, reply);
            }
            Err(failure) => mount.fail_write(&handle, errno::of_failure(failure), reply),
        });
    }

    /// Writes to a draft. A write-back, or a write through a handle without one,
    /// publishes it instead.
    fn write_draft(
        self: &Arc<Self>,
        caller: Caller,
        fh: u64,
        draft: Arc<Draft>,
        args: &WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let WriteArgs { offset, write_flags, flags, .. } = *args;
        let ino = draft.handle.ino;
        let length = args.data.len() as u32;
        let edit = Edit::Write {
            offset: (flags & libc::O_APPEND == 0).then_some(offset),
            data: args.data.to_vec(),
            clear_set_id: write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
                || self.core.cluster.squashes(caller.uid),
        };

        let done = move |mount: &Arc<Mount>, edited| match edited {
            Ok(Some(Edit::Write { data, .. })) => {
                let args = WriteArgs { offset, data: &data, write_flags, flags };
                mount.write(caller, ino, fh, args, reply);
            }
            Ok(_) => reply.written(length),
            Err(errno) => reply.error(errno),
        };
        let is_in_place = self.core.drafts.get(ino, fh).is_none()
            || write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        self.edit_or_publish(caller, draft, edit, is_in_place, Box::new(done));
    }

    /// Transfers an ephemeral entry to the writer, then performs the write.
    fn write_after_takeover(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        takeover: Takeover,
        args: &WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let WriteArgs { offset, write_flags, flags, .. } = *args;
        let ino = handle.ino;
        if self.locks.is_unprotected(caller, ino, Some(&handle), self.core.cluster.session()) {
            return self.fail_write(&handle, Errno::EIO, reply);
        }
        let data = args.data.to_vec();
        let mount = Arc::clone(self);
        let write = move |taken| match taken {
            Ok(()) => {
                *handle.takeover.lock() = None;
                let args = WriteArgs { offset, data: &data, write_flags, flags };
                mount.write(caller, ino, handle.fh, args, reply);
            }
            Err(failure) => mount.fail_write(&handle, errno::of_failure(failure), reply),
        };
        self.ephemerals.take_over(caller, ino, takeover, Box::new(write));
    }

    /// Submits a write to a regular file or ticket, together with any deferred truncation.
    pub(crate) fn write_file(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        handle: Arc<Handle>,
        args: WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let session = self.core.cluster.session();
        let is_ticket = matches!(handle.kind, HandleKind::Ticket);
        if self.locks.is_unprotected(caller, ino, Some(&handle), session) {
            return self.fail_write(&handle, Errno::EIO, reply);
        }

        let appends = args.flags & libc::O_APPEND != 0;
        if appends && self.has_pending_draft(ino) {
            return self.append_beside_draft(caller, handle, &args, reply);
        }

        handle.writes_in_place.store(true, Ordering::Relaxed);
        if !handle.direct {
            // The written data stays in the page cache.
            self.core.cache.inodes.mark_pages_cached(ino);
        }
        let truncation = self.core.handles.take_truncation(ino, session);
        let place = match (truncation, appends) {
            (Some(truncation), true) => truncation.place(None),
            (Some(truncation), false) => truncation.place(Some(args.offset)),
            (None, true) => WritePosition::End,
            (None, false) => WritePosition::At(args.offset),
        };
        let clear_set_id = args.write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
            || truncation.is_some_and(|truncation| truncation.clear_set_id);
        let data = args.data.into();
        let lost = if clear_set_id { self.set_id_cleared_by_write(caller, ino) } else { 0 };
        let command = Command::Write(Write { ino, place, data, clear_set_id });
        let issuer = handle.command.as_ref().map(|it| self.core.commands.of_write(it, caller.pid));
        let writer = Writer { issuer, stays_open: !is_ticket };
        let on_result = move |mount: &Arc<Mount>, answer| match answer {
            Ok(_) if appends && mount.has_pending_draft(ino) => {
                mount.fail_write(&handle, Errno::EIO, reply);
            }
            Ok(Reply::Written { length, .. }) => {
                if truncation.is_some() {
                    mount.note_emptied(ino);
                }
                mount.finish_write(handle, length, reply);
            }
            Ok(_) => reply.error(Errno::EIO),
            Err(failure) => {
                if let Some(truncation) = truncation {
                    mount.core.handles.restore_truncation(ino, truncation);
                }
                mount.core.note_if_oversized(caller, ino, failure);
                mount.fail_write(&handle, errno::of_failure(failure), reply);
            }
        };
        self.drop_set_id(caller, session, (ino, lost), move |mount, dropped| match dropped {
            Ok(()) => mount.core.submit_for(mount, caller, writer, session, command, on_result),
            Err(failure) => on_result(mount, Err(failure)),
        });
    }

    /// Answers a write that is committed.
    fn finish_write(self: &Arc<Self>, handle: Arc<Handle>, length: u32, reply: WriteReply) {
        let ino = handle.ino;
        let is_ticket = matches!(handle.kind, HandleKind::Ticket);
        let finish = move |core: &Arc<MountCore>| match handle.direct {
            true => core.after_pages_invalidated(ino, move || reply.written(length)),
            // The kernel keeps these pages locked, and the invalidator may wait for them.
            false => reply.written(length),
        };
        if !is_ticket {
            return finish(&self.core);
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            mount.tickets.on_written(ino);
            finish(&mount.core);
        });
    }

    /// Fails a write to a regular file or ticket, and ends what depended on it.
    fn fail_write(&self, handle: &Handle, errno: Errno, reply: WriteReply) {
        self.core.handles.on_write_failed(handle);
        if self.core.handles.holdings().unbound_ticket(handle.ino).is_none() {
            return reply.error(errno);
        }

        let tickets = Arc::clone(&self.tickets);
        let ticket = handle.ino;
        self.core.pending.pool.run(move || {
            tickets.on_write_failed(ticket);
            reply.error(errno);
        });
    }

    pub(in crate::mount) fn fallocate(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        fh: u64,
        (offset, length): (u64, u64),
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let Some(handle) = self.core.handles.get(fh) else { return reply.error(Errno::EIO) };
        if !matches!(handle.kind, HandleKind::File | HandleKind::Ticket)
            || self.spool.takes(ino, offset.saturating_add(length))
        {
            return reply.error(Errno::ENOTSUP);
        }
        let session = self.core.cluster.session();
        if self.locks.is_unprotected(caller, ino, Some(&handle), session) {
            return reply.error(Errno::EIO);
        }
        let keep_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
        let how = match mode & !libc::FALLOC_FL_KEEP_SIZE {
            0 if keep_size => AllocateMode::KeepSize,
            0 => AllocateMode::Grow,
            libc::FALLOC_FL_PUNCH_HOLE if keep_size => AllocateMode::PunchHole,
            libc::FALLOC_FL_ZERO_RANGE => AllocateMode::ZeroRange { keep_size },
            _ => return reply.error(Errno::ENOTSUP),
        };
        if let Some(draft) = self.core.drafts.through(ino, fh) {
            let range = offset..offset.saturating_add(length);
            return self.allocate_draft(caller, draft, range, how, reply, move |mount, reply| {
                mount.fallocate(caller, ino, fh, (offset, length), mode, reply);
            });
        }

        let allocate = Command::Allocate { ino, offset, length, how };
        let settled = move |mount: &Arc<Mount>, settled| match settled {
            Ok(session) => mount.allocate(caller, session, ino, allocate, reply),
            Err(failure) => reply.error(errno::of_failure(failure)),
        };
        let lost = self.set_id_cleared_by_write(caller, ino);
        self.drop_set_id(caller, session, (ino, lost), move |mount, dropped| match dropped {
            Ok(()) => mount.apply_truncation(caller, ino, session, settled),
            Err(failure) => settled(mount, Err(failure)),
        });
    }

    fn allocate(
        self: &Arc<Self>,
        caller: Caller,
        session: Option<SessionId>,
        ino: Ino,
        command: Command,
        reply: ReplyEmpty,
    ) {
        let zeroed = match command {
            Command::Allocate {
                offset,
                length,
                how: AllocateMode::PunchHole | AllocateMode::ZeroRange { .. },
                ..
            } => Some((offset, offset.saturating_add(length))),
            _ => None,
        };
        let writer = Writer { issuer: None, stays_open: true };
        self.core.submit_for(self, caller, writer, session, command, move |mount, answer| {
            match (&answer, zeroed) {
                (Ok(_), Some((from, to))) => mount.core.cache.mapped.zeroed(ino, from, to),
                (Ok(_), None) => {}
                (Err(failure), _) => mount.core.note_if_oversized(caller, ino, *failure),
            }
            reply_empty(reply, answer.map_err(errno::of_failure));
        });
    }
}
