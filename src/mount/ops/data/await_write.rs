//! An OPEN for reading that finds a truncation of this host pending.
//!
//! The opener may be the command whose output the file is, as in `sort -u *.pub > all.pub`, and
//! must then not get the old contents. Or it is any reader beside `echo x > f`, and should not find
//! the file empty. Only time tells them apart, so the OPEN waits for the first write. If none
//! comes, the file reads as empty on this whole host, as on a local disk. Nothing is committed, so
//! other hosts keep the old contents, and a write that fails brings them back.

use crate::mount::handles::emptying::Stage;
use crate::mount::kernel::Pages;
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Ino};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the first write may take to arrive. Its commit may take longer.
const FIRST_WRITE_WITHIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Mount {
    /// Returns whether an OPEN would read contents that a process of this host has truncated.
    pub(super) fn must_await_write(&self, file: &Attributes) -> bool {
        matches!(self.core.truncation_stage(file), Some(Stage::Deferred | Stage::Taken))
    }

    /// Calls `then` once this version of the file is replaced or reads as empty. Its argument is
    /// `false` if the caller is killed first.
    pub(super) fn await_write(
        self: &Arc<Self>,
        caller: Caller,
        file: &Attributes,
        then: impl FnOnce(&Arc<Mount>, bool) + Send + 'static,
    ) {
        let Attributes { ino, version, .. } = *file;
        let on_result = |mount: &Arc<Mount>, waited: Result<(), _>| then(mount, waited.is_ok());
        let pending = self.core.register_reply(self, caller.pid, on_result);
        let open = Box::new(move || _ = pending.complete(Ok(())));

        // All opens share one thread, because the writer's FLUSH needs the pool too.
        if self.core.handles.add_waiting_open(ino, version, open) {
            let mount = Arc::clone(self);
            self.core.pending.pool.run(move || mount.watch_truncation(ino, version));
        }
    }

    /// Waits for the first write, and then lets the opens of that version go on. Blocks.
    fn watch_truncation(&self, ino: Ino, version: u64) {
        let began = Instant::now();
        loop {
            let file = self.core.cluster.tree().attributes(ino).filter(|it| it.version == version);
            match file.and_then(|it| self.core.truncation_stage(&it)) {
                None | Some(Stage::Shown) => break,
                Some(Stage::Deferred) if began.elapsed() >= FIRST_WRITE_WITHIN => {
                    break self.show_empty(ino, version);
                }
                Some(Stage::Deferred | Stage::Taken) => std::thread::sleep(POLL_INTERVAL),
            }
        }

        let opens = self.core.handles.take_waiting_opens(ino, version);
        let go_on = move || opens.into_iter().for_each(|open| open());
        self.core.after_pages_invalidated(ino, go_on);
    }

    fn show_empty(&self, ino: Ino, version: u64) {
        self.core.handles.show_empty(ino, version);

        if let Some(kernel) = self.core.channel.kernel.get() {
            let _ = kernel.invalidate_inode(ino, Pages::Invalidate);
        }
    }
}
