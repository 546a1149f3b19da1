//! Polling of pidfds, which become readable when their process exits.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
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
pub(crate) fn identity(process: u32) -> Option<u64> {
    let pid = Pid::from_raw(process.try_into().ok()?)?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;

    Some(rustix::fs::fstat(pidfd).ok()?.st_ino)
}
