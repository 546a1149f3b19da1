//! The requests that start and change a draft.

use super::publish::Occasion;
use crate::edits::graft::explain;
use crate::limits::DRAFT_BYTES_MAX;
use crate::mount::drafts::{Draft, Edit, Progress};
use crate::mount::handles::{Handle, Truncation};
use crate::mount::kernel::errno;
use crate::mount::oversized::TOO_BIG;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::procfs::processes::process_of;
use crate::tree::{AllocateMode, Attributes, Command, Reply, Reserve, SetAttributes, WriteCommand};
use fuser::{Errno, ReplyAttr, ReplyEmpty};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Gets the edit back if the draft has been published, so that it must be made in place.
type OnEdited = Box<dyn FnOnce(&Arc<Mount>, Result<Option<Edit>, Errno>) + Send>;

impl Mount {
    /// Starts a draft for the `O_TRUNC` or `ftruncate` of a handle, if its file is atomic.
    pub(in crate::mount) fn begin_draft(
        &self,
        caller: Caller,
        handle: &Arc<Handle>,
        file: &Attributes,
        truncation: Truncation,
    ) -> bool {
        let is_unused = handle.direct && !handle.writes_in_place.load(Ordering::Relaxed);
        if !is_unused || caller.pid == 0 || !self.core.is_atomic_file(file.ino) {
            return false;
        }

        let hold = self.core.drafts.next_hold();
        let zxid = self.core.cluster.tree().zxid();
        let mut progress = Progress::new(handle, file, hold, caller.uid, zxid);
        progress.truncation = truncation;
        progress.session = truncation.session;

        self.core.handles.note_draft(file.ino, truncation);
        self.core.drafts.insert_truncating(Draft::new(Arc::clone(handle), progress));
        true
    }

    fn edit_draft(self: &Arc<Self>, caller: Caller, draft: Arc<Draft>, edit: Edit, done: OnEdited) {
        if let Some(opener) = &draft.handle.command {
            let issuer = self.core.commands.of_write(opener, caller.pid);
            *draft.issuer.lock() = Some(issuer);
        }

        let is_first = !draft.progress.lock().is_written;
        let Some(new) = process_of(caller.pid).filter(|it| is_first || !draft.involves(*it)) else {
            return self.try_edit(caller, draft, edit, false, done);
        };

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            mount.core.note_writer(&draft, new);
            mount.try_edit(caller, draft, edit, false, done);
        });
    }

    /// `is_granted` says that the cluster has just accepted this edit. The kernel sends the edits
    /// of a file one at a time.
    fn try_edit(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        edit: Edit,
        is_granted: bool,
        done: OnEdited,
    ) {
        let ino = draft.handle.ino;
        let session = self.core.cluster.session();
        let zxid = self.core.cluster.tree().zxid();
        if self.locks.is_unprotected(caller, ino, Some(&draft.handle), session) {
            self.core.lose(&draft, Errno::EIO, "its writer has lost a lock");
        }

        let waiters = draft.waiters.lock();
        let mut progress = draft.progress.lock();
        if waiters.is_some() || progress.outcome.is_some() {
            drop((progress, waiters));
            return self.publish_draft(caller, &draft, Occasion::Signal, |mount, published| {
                done(mount, published.map(|()| Some(edit)))
            });
        }

        let need = progress.need(ino, &edit);
        let may_edit = is_granted || progress.session == session && draft.allows(&need);
        if may_edit {
            progress.apply(&edit);
            progress.changed_at = zxid;
        }
        drop((progress, waiters));

        if may_edit { done(self, Ok(None)) } else { self.reserve(caller, draft, need, edit, done) }
    }

    /// Asks the cluster for room, and then makes the edit. A failure ends the draft.
    fn reserve(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        need: Reserve,
        edit: Edit,
        done: OnEdited,
    ) {
        let in_memory: u64 = self.core.drafts.all().iter().map(|it| it.allowed_bytes()).sum();
        if in_memory.saturating_sub(draft.allowed_bytes()) + need.stored > DRAFT_BYTES_MAX {
            self.core.lose(&draft, Errno::ENOSPC, "this host has too many unfinished files");
            return done(self, Err(Errno::ENOSPC));
        }

        let session = draft.progress.lock().session;
        let writer = Writer { issuer: draft.issuer.lock().clone(), ..Writer::default() };
        let command = WriteCommand::Reserve(need).to_command();

        self.core.submit_for(self, caller, writer, session, command, move |mount, answer| {
            match answer {
                Ok(Reply::Written { offset: headroom, .. }) => draft.allow(&need, headroom),
                Ok(_) => {}
                Err(failure) => {
                    if failure == TOO_BIG {
                        let paths = draft.paths(&mount.core.cluster.tree());
                        mount.core.note_oversized(caller, paths);
                    }
                    mount.core.lose(&draft, errno::of_failure(failure), &explain(failure));
                    return done(mount, Err(errno::of_failure(failure)));
                }
            }

            draft.note_held(session.or_else(|| mount.core.last_session()));
            mount.try_edit(caller, draft, edit, true, done);
        });
    }

    /// Handles a SETATTR by a draft's writer. `in_place` repeats it if the draft is published.
    pub(in crate::mount) fn setattr_draft(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        set: &SetAttributes,
        reply: ReplyAttr,
        in_place: impl FnOnce(&Arc<Mount>, ReplyAttr) + Send + 'static,
    ) {
        let ino = draft.handle.ino;
        if self.core.squashed(caller, Command::SetAttributes { ino, set: set.clone() }).is_err() {
            return reply.error(Errno::EACCES);
        }

        let done: OnEdited = Box::new(move |mount, edited| match edited {
            // The kernel keeps the size of this reply for all processes.
            Ok(None) => mount.reply_attributes(ino, reply),
            Ok(Some(_)) => in_place(mount, reply),
            Err(errno) => reply.error(errno),
        });

        let was_closing = self.closes_file(&draft);
        if set.size.is_none() && draft.set_attributes(set) {
            // The caller's own draft resumes if its successor fails.
            let own = self.core.drafts.named_by(caller.pid, ino);
            if let Some(own) = own.filter(|it| !Arc::ptr_eq(it, &draft)) {
                own.set_attributes(set);
            }

            if !was_closing && self.closes_file(&draft) {
                return self
                    .announce_draft(caller, draft, |mount, it| done(mount, it.map(|()| None)));
            }
            return done(self, Ok(None));
        }

        // A program extends a file before it maps it, and all processes share a mapping's pages.
        let old = draft.content().size();
        let new = set.size.unwrap_or(old);
        let may_be_mapped = new > old && draft.handle.may_map();
        self.edit_or_publish(caller, draft, Edit::Resize(new), may_be_mapped, done);
    }

    pub(in crate::mount) fn allocate_draft(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        range: std::ops::Range<u64>,
        how: AllocateMode,
        reply: ReplyEmpty,
        in_place: impl FnOnce(&Arc<Mount>, ReplyEmpty) + Send + 'static,
    ) {
        let grows =
            matches!(how, AllocateMode::Grow | AllocateMode::ZeroRange { keep_size: false });
        let zeroes = matches!(how, AllocateMode::PunchHole | AllocateMode::ZeroRange { .. });
        let least_size = if grows { range.end } else { 0 };
        let edit = Edit::Allocate { least_size, zeroed: if zeroes { range } else { 0..0 } };

        let done: OnEdited = Box::new(move |mount, edited| match edited {
            Ok(None) => reply.ok(),
            Ok(Some(_)) => in_place(mount, reply),
            Err(errno) => reply.error(errno),
        });
        let may_be_mapped = grows && draft.handle.may_map();
        self.edit_or_publish(caller, draft, edit, may_be_mapped, done);
    }

    /// Edits a draft, or publishes it for an edit that must be made in place.
    pub(in crate::mount) fn edit_or_publish(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        edit: Edit,
        is_in_place: bool,
        done: OnEdited,
    ) {
        if !is_in_place {
            return self.edit_draft(caller, draft, edit, done);
        }
        self.publish_draft(caller, &draft, Occasion::Urgent, |mount, published| {
            done(mount, published.map(|()| Some(edit)))
        });
    }
}
