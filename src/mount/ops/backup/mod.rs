//! FUSE operations on the files under `/backup`.

mod control_files;
mod read_write;
mod replace;
mod snapshot_dirs;
mod snapshot_files;
mod spool;
pub(in crate::mount) mod store_ioctl;
mod strategy;
mod stream;

pub(crate) use control_files::BackupControls;
pub(super) use replace::Renamed;
pub(crate) use stream::Streams;

use crate::backup_api::streams::StreamDone;
use crate::mount::kernel::errno;
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::mount::{Caller, MountCore};
use fuser::Errno;
use parking_lot::Mutex;
use std::sync::Arc;

/// Lets `caller` wait for a request through the handle `fh`, and returns the request's callback.
/// `reply` gets the result, or an error if the caller is interrupted or times out first.
fn await_request<T: Send + 'static>(
    core: &MountCore,
    caller: Caller,
    fh: u64,
    reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
) -> StreamDone<T> {
    let outcome = Arc::new(Mutex::new(None));
    let ended = Arc::clone(&outcome);
    let on_end = Box::new(move |end| {
        let result = ended.lock().take().filter(|_| end == WaitOutcome::Done);
        reply(result.unwrap_or(Err(errno_of_unfinished(end))));
    });

    let wait = Wait::BackupRequest(fh);
    let deadline = core.pending.deadlines.of(caller.pid);
    let waiters = Arc::clone(&core.pending.waiters);
    waiters.register(wait, Waiter { session: None, thread: caller.pid, deadline, on_end });

    Box::new(move |result| {
        *outcome.lock() = Some(result.map_err(|error| errno::of_error(&error)));
        waiters.end(wait, WaitOutcome::Done);
    })
}

/// Returns the errno for a wait that ended before the backup store reported a result.
fn errno_of_unfinished(outcome: WaitOutcome) -> Errno {
    match outcome {
        WaitOutcome::TimedOut => Errno::ETIMEDOUT,
        WaitOutcome::Interrupted => Errno::EINTR,
        _ => Errno::EIO,
    }
}
