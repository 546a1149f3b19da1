//! FSYNC, which acts as a read barrier.
//!
//! Writes are durable on a majority before they are answered, so nothing is left to flush. Instead,
//! `fsync` waits until everything committed earlier, on any host, is visible on this mount. It also
//! applies a deferred truncation.

use crate::mount::kernel::errno;
use crate::mount::ops::atomic::Occasion;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use fuser::ReplyEmpty;
use std::sync::Arc;

impl Mount {
    /// Handles the FSYNC of a file, which publishes the draft of its handle or its process.
    pub(in crate::mount) fn fsync_file(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        fh: u64,
        reply: ReplyEmpty,
    ) {
        self.core.versions.refresh(ino, fh, caller.pid);

        let sync = move |mount: &Arc<Mount>, published| match published {
            Ok(()) => mount.fsync(caller, ino, reply),
            Err(errno) => reply.error(errno),
        };
        match self.core.drafts.get(ino, fh) {
            Some(draft) => self.publish_draft(caller, &draft, Occasion::Signal, sync),
            None => self.after_own_drafts(caller, ino, Occasion::Signal, sync),
        }
    }

    pub(in crate::mount) fn fsync(self: &Arc<Self>, caller: Caller, ino: Ino, reply: ReplyEmpty) {
        if let Some(spooled) = self.core.view.spooled.get(ino) {
            return self.spool.sync(spooled, reply);
        }
        let session = self.core.cluster.session();
        self.apply_truncation(caller, ino, session, move |mount, settled| match settled {
            Ok(_) => {
                mount.after_write_backs_visible(caller, ino, move |mount| {
                    mount.reply_after_barrier(caller, reply)
                });
            }
            Err(failure) => reply.error(errno::of_failure(failure)),
        });
    }

    /// Replies once everything committed so far is visible on this mount.
    fn reply_after_barrier(self: &Arc<Self>, caller: Caller, reply: ReplyEmpty) {
        self.core.handles.note_barrier(caller.pid);
        self.core.read_barrier(self, caller, move |mount, answer| match answer {
            Ok(_) => {
                let zxid = mount.core.cluster.tree().zxid();
                mount.core.invalidation.watermark.after(zxid, Box::new(move || reply.ok()));
            }
            Err(failure) => reply.error(errno::of_failure(failure)),
        });
    }
}
