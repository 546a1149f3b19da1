//! FUSE operations on the files under `/backup`.

mod control_files;
mod read_write;
mod replace;
mod snapshot_dirs;
mod snapshot_files;
mod spool;
mod strategy;
mod stream;

pub(crate) use control_files::BackupControls;
pub(super) use replace::Renamed;
pub(crate) use stream::Streams;

use crate::mount::pending::waiters::WaitOutcome;
use fuser::Errno;

/// Returns the errno for a wait that ended before the backup store reported a result.
fn errno_of_unfinished(outcome: WaitOutcome) -> Errno {
    match outcome {
        WaitOutcome::TimedOut => Errno::ETIMEDOUT,
        WaitOutcome::Interrupted => Errno::EINTR,
        _ => Errno::EIO,
    }
}
