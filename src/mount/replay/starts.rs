//! Programs that start while the helper writes. The kernel executes no file that is open for
//! writing, and tells `CLOSE_WRITE` of no other; but it asks the daemon to open a program before it
//! looks for writers. So the two take turns: that OPEN waits for the helper, and the helper opens
//! nothing that is open to be executed.

use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use fuser::ReplyOpen;
use parking_lot::Mutex;
use std::sync::Arc;

/// `__FMODE_EXEC`, among the flags of an OPEN.
const TO_EXECUTE: i32 = 0x20;

/// The file that the helper may have open for writing, and who waits to execute it.
#[derive(Default)]
pub struct Starts(Mutex<Option<(Ino, Vec<Start>)>>);

struct Start {
    caller: Caller,
    flags: i32,
    reply: ReplyOpen,
}

impl Mount {
    /// OPEN, by anybody but the helper.
    pub fn open_in_turn(self: &Arc<Self>, caller: Caller, ino: Ino, flags: i32, reply: ReplyOpen) {
        if flags & TO_EXECUTE == 0 {
            return self.open(caller, ino, flags, reply);
        }
        // Held until there is a handle to be found.
        let mut turn = self.replay.starts.0.lock();
        match &mut *turn {
            Some((written, waiting)) if *written == ino => {
                waiting.push(Start { caller, flags, reply });
            }
            _ => self.open(caller, ino, flags, reply),
        }
    }

    /// Lets nobody begin to execute a file during `write`, which is told whether somebody has.
    pub(super) fn between_starts<T>(
        self: &Arc<Self>,
        ino: Ino,
        write: impl FnOnce(bool) -> T,
    ) -> T {
        *self.replay.starts.0.lock() = Some((ino, Vec::new()));
        let attributes = self.cluster.tree().attributes(ino);
        let may_run = attributes.is_some_and(|it| self.view.shown(it).mode & 0o111 != 0);
        let runs = may_run && self.handles.any(|it| it.ino == ino && it.flags & TO_EXECUTE != 0);
        let written = write(runs);
        let turn = self.replay.starts.0.lock().take();
        for Start { caller, flags, reply } in turn.into_iter().flat_map(|(_, waiting)| waiting) {
            self.open(caller, ino, flags, reply);
        }
        written
    }
}
