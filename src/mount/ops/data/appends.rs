//! An append fails beside another script's draft, whose publication would erase it.
//!
//! No writer waits until other hosts see its hold, so this host's tree can lack the start or the
//! end of a draft. A barrier confirms a refusal. An append that finds the draft only once it is
//! committed fails with EIO, because the old version has it. If the draft is published by then, the
//! append counts as one before it.

use super::write::WriteArgs;
use crate::mount::drafts::Draft;
use crate::mount::handles::Handle;
use crate::mount::kernel::errno;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use fuser::Errno;
use std::sync::Arc;

/// Returns whether a draft has been written to, and has yet to replace its file.
fn is_pending(draft: &Draft) -> bool {
    let is_being_published = draft.is_being_published();
    let progress = draft.progress.lock();

    progress.is_held && progress.outcome.is_none() && !is_being_published
}

impl Mount {
    /// Returns whether a draft on any host will replace the file. This host's holds can outlast its
    /// drafts, so they do not count.
    pub(super) fn has_pending_draft(&self, ino: Ino) -> bool {
        let own = self.core.last_session();
        let is_elsewhere =
            self.core.cluster.tree().drafting_sessions(ino).any(|it| Some(it) != own);

        is_elsewhere || self.core.drafts.of_file(ino).iter().any(|it| is_pending(it))
    }

    /// Refuses an append, unless the draft that this host knows of has ended.
    pub(super) fn append_beside_draft(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        args: &WriteArgs<'_>,
        reply: WriteReply,
    ) {
        let WriteArgs { offset, write_flags, flags, .. } = *args;
        let data = args.data.to_vec();

        self.core.read_barrier(self, caller, move |mount, current| match current {
            Err(failure) => reply.error(errno::of_failure(failure)),
            Ok(_) if mount.has_pending_draft(handle.ino) => reply.error(Errno::EBUSY),
            Ok(_) => {
                let args = WriteArgs { offset, data: &data, write_flags, flags };
                mount.write_file(caller, handle.ino, handle, args, reply);
            }
        });
    }
}
