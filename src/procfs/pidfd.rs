//! Polling of pidfds, which become readable when their process exits.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Returns whether the process has exited or exits within `timeout`. A signal ends the wait early.
pub(super) fn exits_within(pidfd: &OwnedFd, timeout: Duration) -> bool {
    let timeout =
        Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: timeout.subsec_nanos().into() };
    poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&timeout)) == Ok(1)
}

/// Returns whether the process has exited. Does not block.
pub(crate) fn has_exited(pidfd: &OwnedFd) -> bool {
    exits_within(pidfd, Duration::ZERO)
}

/// Returns a number that tells a process from others that had its pid, or `None` if there is none.
/// Before Linux 6.9, all processes have the same.
///
/// # Errors
/// Fails if that cannot be found out, as without a free descriptor.
pub(crate) fn identity(process: u32) -> Result<Option<u64>, Errno> {
    let Some(pid) = process.try_into().ok().and_then(Pid::from_raw) else { return Ok(None) };

    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(pidfd) => Ok(Some(rustix::fs::fstat(pidfd)?.st_ino)),
        // The last two are for a thread that is not its process's first, by the kernel's version.
        Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}
