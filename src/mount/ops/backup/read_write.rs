//! Tells what an `open` of a stream with `O_RDWR` is for. Go's `os.Create` truncates and writes,
//! and SQLite reads. FUSE leaves `O_TRUNC` out of OPEN, and sends a SETATTR afterward.
//!
//! That truncation begins the stream. Only the reply to OPEN can make a descriptor refuse `lseek`,
//! so the SETATTR fails with ESTALE, and the kernel repeats the `open`.
//!
//! If the flags can be seen in time, an `open` that does not truncate is refused. SQLite needs
//! that: with a writable descriptor, it commits to a `-wal` file, and reports a backup that never
//! reaches the stream.

use crate::mount::Caller;
use crate::mount::backup::stream::OpenStream;
use crate::mount::handles::{Handle, HandleKind, Handles};
use crate::procfs::processes;
use crate::tree::Ino;
use fuser::Errno;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a repeated `open` is expected. None comes if its thread is killed.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// What an `open` of a stream is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Read,
    Write,
    /// A change in place, which a stream does not support.
    Update,
    Unknown,
}

/// A truncating `open` that the kernel is about to repeat.
struct Repeat {
    thread: u32,
    uid: u32,
    stream: Ino,
    since: Instant,
}

/// The `O_RDWR` opens of one mount's streams.
#[derive(Default)]
pub(super) struct ReadWriteOpens {
    repeats: Mutex<Vec<Repeat>>,
}

impl ReadWriteOpens {
    /// Returns the purpose of an OPEN, or of a CREATE, which has all flags. May block.
    pub(super) fn purpose(&self, caller: Caller, ino: Ino, flags: i32, creates: bool) -> Purpose {
        match flags & libc::O_ACCMODE {
            libc::O_RDONLY => return Purpose::Read,
            libc::O_RDWR if !self.take_repeat(caller, ino) => {}
            _ => return Purpose::Write,
        }

        match if creates { Some(flags) } else { processes::flags_of_open(caller.pid) } {
            Some(all) if all & (libc::O_TRUNC | libc::O_EXCL) == 0 => Purpose::Update,
            Some(_) => Purpose::Write,
            None => Purpose::Unknown,
        }
    }

    /// Handles a SETATTR that empties a stream and has no handle, as for `O_TRUNC`.
    ///
    /// # Errors
    /// ESTALE to have the `open` repeated. EPERM if no stream is being written.
    pub(super) fn truncate(
        &self,
        handles: &Handles,
        caller: Caller,
        ino: Ino,
    ) -> Result<(), Errno> {
        let mut writable = handles.all();
        writable.retain(|it| it.ino == ino && it.is_writable());

        let is_undecided =
            |it: &Arc<Handle>| matches!(it.kind, HandleKind::Stream(OpenStream::Undecided(_)));
        let newest = writable.iter().filter(|it| it.opener == caller.pid).max_by_key(|it| it.fh);
        if !newest.is_some_and(is_undecided) {
            return if writable.iter().all(is_undecided) { Err(Errno::EPERM) } else { Ok(()) };
        }

        // The kernel repeats `truncate(2)` too, but without an OPEN.
        if self.take_repeat(caller, ino) {
            return Err(Errno::EPERM);
        }

        let since = Instant::now();
        self.repeats.lock().push(Repeat {
            thread: caller.pid,
            uid: caller.uid,
            stream: ino,
            since,
        });
        Err(Errno::ESTALE)
    }

    fn take_repeat(&self, caller: Caller, ino: Ino) -> bool {
        let mut repeats = self.repeats.lock();
        repeats.retain(|it| it.since.elapsed() < REPEAT_TIMEOUT);

        let is_own = |it: &Repeat| (it.thread, it.uid, it.stream) == (caller.pid, caller.uid, ino);
        repeats.iter().position(is_own).map(|index| repeats.swap_remove(index)).is_some()
    }
}
