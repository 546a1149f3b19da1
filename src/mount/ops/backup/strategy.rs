//! Validated writes to backup strategy files.
//!
//! A write that makes the text invalid fails with EINVAL and aborts its save. No part of that save
//! stays in effect:
//!
//! * If the file had content when the save began, that content is kept or restored.
//! * If it had none (`install`, and `mv` from another filesystem, remove the old file first), the
//!   invalid text is stored, so that the nodes that use it become `failed`.
//! * A rejected `>>` is recorded as a missing line, which the scheduler reports.

use super::control_files::BackupControls;
use crate::limits::STRATEGY_BYTES_MAX;
use crate::mount::Caller;
use crate::mount::handles::Handle;
use crate::mount::kernel::errno;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::ops::data::write::WriteArgs;
use crate::tree::{Command, Ino, Write, WritePosition};
use fuser::Errno;
use std::io;
use std::sync::Arc;

/// Programs write long texts in multiples of this many bytes. The last line of such a write may
/// continue in the next.
const BUFFER_BYTES: usize = 4096;
/// The text stored in place of one that exceeds the size limit. It is deliberately invalid too.
const TOO_LARGE: &[u8] = b"The text that was saved here was too large.\n";

impl BackupControls {
    /// Validates the text that a WRITE would produce. Then passes the write to `commit`, or aborts
    /// the save.
    pub(crate) fn write_strategy(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        args: &WriteArgs<'_>,
        reply: WriteReply,
        commit: impl FnOnce(Arc<Handle>, WriteArgs<'_>, WriteReply) + Send + 'static,
    ) {
        let (Some(streams), Some(saving)) = (&self.store, &handle.strategy) else {
            return reply.error(Errno::EIO);
        };
        if saving.is_refused() {
            return reply.error(Errno::EINVAL);
        }
        let stored = self.text_of(handle.ino);
        let truncates = self.core.handles.has_deferred_truncation(handle.ino);
        let appends = args.flags & libc::O_APPEND != 0 && !handle.truncates();
        let mut progress = saving.progress.lock();
        if !progress.has_written && (truncates || appends || !stored.is_empty()) {
            progress.before = Some(stored.clone());
        }
        drop(progress);
        let text = with_write(if truncates { Vec::new() } else { stored }, args);
        let (offset, data) = (args.offset, args.data.to_vec());
        let (write_flags, flags) = (args.write_flags, args.flags);
        let (this, path, refused) = (Arc::clone(self), saving.path.clone(), text.clone());
        let checked = Box::new(move |result: io::Result<()>| match result {
            Ok(()) => {
                handle.strategy.iter().for_each(|it| it.progress.lock().has_written = true);
                let args = WriteArgs { offset, data: &data, write_flags, flags };
                commit(handle, args, reply);
            }
            Err(error) => {
                let errno = errno::of_error(&error);
                this.abort_save(caller, &handle, refused, move || reply.error(errno));
            }
        });
        match appends {
            true => streams.check_appended(&path, &text, checked),
            false => streams.check(&path, &text, checked),
        }
    }

    /// Aborts a save whose text `refused` failed validation. Restores the earlier content or, if
    /// there was none, stores the invalid text.
    fn abort_save(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Handle,
        refused: Vec<u8>,
        done: impl FnOnce() + Send + 'static,
    ) {
        let (ino, session) = (handle.ino, self.core.cluster.session());
        // Discard the deferred truncation, or `close` would apply it.
        self.core.handles.take_truncation(ino, session);
        self.core.handles.end_truncation(ino);
        let Some(saving) = &handle.strategy else { return done() };
        let mut progress = saving.progress.lock();
        progress.is_refused = true;
        let (before, has_written) = (progress.before.take(), progress.has_written);
        drop(progress);
        let stored = self.text_of(ino);
        let text = match before {
            Some(before) => before,
            None if refused.len() > STRATEGY_BYTES_MAX => TOO_LARGE.to_vec(),
            None => refused,
        };
        // If this save has written nothing, any existing text belongs to another writer.
        let is_untouched = text == stored || (!has_written && !stored.is_empty());
        if is_untouched || self.locks.is_unprotected(caller, ino, Some(handle), session) {
            return done();
        }
        let write =
            Write { ino, place: WritePosition::Replace(0), data: text.into(), clear_set_id: false };
        let path = saving.path.clone();
        self.core.submit(self, caller, session, Command::Write(write), move |this, answer| {
            if let Err(failure) = answer {
                log::error!("{path} may hold a part of a refused text; save it again: {failure:?}");
            }
            this.core.invalidate_attributes(ino);
            this.core.after_pages_invalidated(ino, done);
        });
    }

    /// Returns the file's content in the tree.
    pub(super) fn text_of(&self, ino: Ino) -> Vec<u8> {
        let tree = self.core.cluster.tree();
        let size = tree.attributes(ino).map_or(0, |found| found.size);
        tree.read(ino, 0, size as usize).unwrap_or_default()
    }
}

/// Returns the text after a write, without a last line that may be incomplete. A text over the size
/// limit is replaced by one that is one byte over.
fn with_write(mut text: Vec<u8>, args: &WriteArgs<'_>) -> Vec<u8> {
    let appends = args.flags & libc::O_APPEND != 0;
    let at = if appends { text.len() } else { args.offset as usize };
    let end = at.saturating_add(args.data.len());
    if end > STRATEGY_BYTES_MAX {
        return vec![0; STRATEGY_BYTES_MAX + 1];
    }
    text.resize(text.len().max(end), 0);
    text[at..end].copy_from_slice(args.data);
    if args.data.len().is_multiple_of(BUFFER_BYTES) {
        let whole = text.iter().rposition(|byte| b"\r\n".contains(byte)).map_or(0, |last| last + 1);
        text.truncate(whole);
    }
    text
}
