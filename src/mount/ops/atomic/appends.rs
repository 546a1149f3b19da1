//! Keeps what others have appended to a file since a draft truncated it.
//!
//! The new version is the draft, followed by those bytes. A publication can carry the bytes that
//! this host has seen, but it would erase an append that commits just before it. So the draft of a
//! file that others append to is saved with two writes, neither of which can lose an append:
//!
//! 1. One removes the old contents, and adds the draft at the end.
//! 2. One moves the draft to the front, which keeps the length.
//!
//! The publication then only ends the hold, and sets the attributes.

use crate::cluster::{Answer, Failure};
use crate::mount::drafts::{Draft, Progress};
use crate::mount::handles::Truncation;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::tree::{Command, Ino, Reply, Tree, Write, WritePosition};
use std::sync::Arc;

/// Returns the bytes by which a file has grown since a truncation was requested. There are none if
/// it has been replaced or resized since.
fn appended_since(tree: &Tree, ino: Ino, truncation: Truncation) -> Vec<u8> {
    let is_same = tree.generation(ino).is_some_and(|it| it <= truncation.version + 1);
    let content = tree.content(ino).filter(|_| is_same);

    content.map_or_else(Vec::new, |it| it.read(truncation.size, u64::MAX))
}

impl Mount {
    /// Returns a draft's progress, with the appends that this host has seen after its contents.
    pub(super) fn with_appends(&self, draft: &Draft) -> Progress {
        let mut progress = draft.progress.lock().clone();
        let tree = self.core.cluster.tree();
        let appended = appended_since(&tree, draft.handle.ino, progress.truncation);

        progress.content.write(progress.content.size(), &appended);
        progress
    }

    /// Makes the two writes, if others have appended to the file. Fails only if their outcome is
    /// unknown. After a refusal, the draft is still to be published.
    pub(super) fn save_beside_appends(
        self: &Arc<Self>,
        draft: &Arc<Draft>,
        then: impl FnOnce(&Arc<Mount>, Result<(), Failure>) + Send + 'static,
    ) {
        let progress = draft.progress.lock().clone();
        let truncation = progress.truncation;
        let appended = appended_since(&self.core.cluster.tree(), draft.handle.ino, truncation);

        // A write would show a private draft under the file's old mode.
        let is_pending = progress.is_written && progress.outcome.is_none();
        if appended.is_empty() || !is_pending || self.closes_file(draft) {
            return then(self, Ok(()));
        }

        let data = progress.content.read(0, u64::MAX);
        let this = Arc::clone(draft);
        self.write_for(draft, truncation.place(None), data, move |mount, answer| match answer {
            Ok(Reply::Written { offset, .. }) => {
                this.progress.lock().is_written = false;
                mount.move_to_front(&this, offset, then);
            }
            Err(failure) if failure.may_take_effect() => then(mount, Err(failure)),
            _ => then(mount, Ok(())),
        });
    }

    /// Moves a draft's contents from `offset` to the front of its file, if they are still there.
    /// They are saved even if this fails.
    fn move_to_front(
        self: &Arc<Self>,
        draft: &Draft,
        offset: u64,
        then: impl FnOnce(&Arc<Mount>, Result<(), Failure>) + Send + 'static,
    ) {
        let own = draft.content().read(0, u64::MAX);
        let tree = self.core.cluster.tree();
        let version = tree.attributes(draft.handle.ino).map_or(0, |it| it.version);
        let content = tree.content(draft.handle.ino).cloned();
        drop(tree);

        let Some(content) = content.filter(|it| it.read(offset, own.len() as u64) == own) else {
            return then(self, Ok(()));
        };

        // If another save comes first, this replaces it whole.
        let place = WritePosition::Truncated { version, size: 0, offset: Some(0) };
        let data = [own, content.read(0, offset)].concat();
        self.write_for(draft, place, data, |mount, _| then(mount, Ok(())));
    }

    fn write_for(
        self: &Arc<Self>,
        draft: &Draft,
        place: WritePosition,
        data: Vec<u8>,
        on_answer: impl FnOnce(&Arc<Mount>, Answer) + Send + 'static,
    ) {
        let Progress { uid, session, truncation, .. } = *draft.progress.lock();
        let clear_set_id = truncation.clear_set_id;
        let write = Write { ino: draft.handle.ino, place, data: data.into(), clear_set_id };

        let caller = Caller { uid, ..Caller::KERNEL };
        let writer = Writer { issuer: draft.issuer.lock().clone(), ..Writer::default() };
        self.core.submit_for(self, caller, writer, session, Command::Write(write), on_answer);
    }
}
