//! Lets a backup yield the processor and the disk to the host's own work.
//!
//! A priority belongs to one thread, passes to the threads and commands that it starts, and cannot
//! be raised again. Raft waits for a thread that reads the tree, so only bulk work gets a low one.

use crate::error::Error;
use crate::util::threads;
use rustix::process::{getpriority_process, setpriority_process};

/// Such a thread gets about a tenth of the time of a normal one.
const NICE: i32 = 10;
/// From `linux/ioprio.h`: one thread, and the lowest level of the class "best effort". The class
/// "idle" could wait forever.
const IOPRIO_WHO_PROCESS: libc::c_long = 1;
const IO_PRIORITY: libc::c_long = 2 << 13 | 7;

/// Runs `work` on a thread of low priority, and waits for it.
pub fn in_background<T: Send>(work: impl FnOnce() -> Result<T, Error> + Send) -> Result<T, Error> {
    let mut result = None;
    std::thread::scope(|scope| {
        threads::spawn_scoped(scope, "backup bulk", || {
            lower();
            result = Some(work());
        })
    })?;
    result.expect("the thread has ended without a panic")
}

/// A backup is worth more than its priority, so a refusal is ignored.
fn lower() {
    let _ = getpriority_process(None).and_then(|nice| setpriority_process(None, nice.max(NICE)));
    // SAFETY: the arguments are integers.
    unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IO_PRIORITY) };
}
