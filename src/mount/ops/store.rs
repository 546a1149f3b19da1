//! Pages that were changed through shared mappings: written back by the kernel whenever it likes,
//! through whichever descriptor it finds.

use crate::cluster::Failure;
use crate::mount::handles::Handle;
use crate::mount::kernel::{Pages, errno};
use crate::mount::waiting::owed::is_killed;
use crate::mount::{Caller, Mount};
use crate::tree::{Command, Ino, SetAttributes, Stored, TimeOrStamp};
use fuser::{Errno, ReplyWrite};
use std::sync::Arc;

impl Mount {
    /// A WRITE from the page cache. Of the pages only what differs from what they were is the
    /// mapping's. The reply leaves at once when it is committed: the kernel keeps these pages
    /// locked, and the notifier may be waiting for them. A truncation that waits for its first
    /// write goes on waiting, for the bytes may have been stored before that `open`.
    pub(super) fn write_back(
        self: &Arc<Self>,
        handle: &Handle,
        offset: u64,
        data: &[u8],
        reply: ReplyWrite,
    ) {
        // Who stored them is not known.
        let (ino, session, nobody) = (handle.ino, self.cluster.session(), Caller::NOBODY);
        if self.is_unprotected(nobody, ino, None, session) {
            return self.refuse_pages(ino, Errno::EIO, reply);
        }
        let command = match self.memory.mapped.stored(ino, offset, data) {
            Some(stored) => Command::Store(stored),
            // The bytes that were there: a change all the same.
            None => {
                let mtime = Some(TimeOrStamp::Stamp);
                let set = SetAttributes { mtime, ..SetAttributes::default() };
                Command::SetAttributes { ino, set }
            }
        };
        let stores = matches!(command, Command::Store(_));
        let (length, data) = (data.len() as u32, data.to_vec());
        let answered = move |mount: &Arc<Mount>, answer| match answer {
            Ok(_) => {
                mount.memory.mapped.taken(ino, offset, &data);
                let now = mount.cluster.tree().attributes(ino);
                if let Some(now) = now.filter(|_| stores) {
                    mount.handles.stored_before_truncation(ino, now.version);
                }
                reply.written(length);
                let is_ticket = mount.cluster.tree().ticket(ino).is_some();
                if is_ticket {
                    mount.ticket_written(ino);
                }
            }
            Err(failure) => mount.refuse_pages(ino, errno::of_failure(failure), reply),
        };
        // No process ends before its pages are written back; they may fail if they are its alone.
        let mapper = if self.memory.mapped.is_opened_once(ino) { handle.opener } else { 0 };
        let owed = self.owe_until(mapper, is_killed, answered, |_| ());
        self.submit(nobody, session, command, move |mount, answer| {
            if owed.answer(answer).is_err() {
                mount.take_pages_back(nobody, ino, |_, _| ());
            }
        });
    }

    /// The kernel takes pages for clean that it could not write back, and would go on showing them.
    fn refuse_pages(self: &Arc<Self>, ino: Ino, errno: Errno, reply: ReplyWrite) {
        reply.error(errno);
        self.take_pages_back(Caller::NOBODY, ino, |_, _| ());
    }

    /// Runs `then` once the kernel has written back what was stored, and has dropped the pages. Not
    /// for a request that changes the size: during that it writes nothing back.
    pub(super) fn take_pages_back(
        self: &Arc<Self>,
        by: Caller,
        ino: Ino,
        then: impl FnOnce(&Arc<Mount>, Result<(), Failure>) + Send + 'static,
    ) {
        let (kernel, owed) = (self.link.kernel.get().cloned(), self.owe(by.pid, then, |_| ()));
        self.waiting.aside.run(move || {
            let _ = kernel.map(|kernel| kernel.forget_inode(ino, Pages::Forget));
            let _ = owed.answer(Ok(()));
        });
    }

    /// Runs `then` once what mappings of this file stored before is seen by every mount, as far as
    /// the kernel has written it back: nobody waited for that then.
    pub(super) fn when_stores_are_seen(
        self: &Arc<Self>,
        by: Caller,
        ino: Ino,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        if !self.memory.mapped.is_mapped(ino) {
            return then(self);
        }
        // Changes nothing, and is answered when every mount shows it, and all before it.
        let nothing = Stored { ino, offset: 0, data: Box::default(), changed: Box::default() };
        let session = self.cluster.session();
        self.submit(by, session, Command::Store(nothing), move |mount, _| then(mount));
    }
}
