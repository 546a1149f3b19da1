//! Waits for the exit of a process.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Blocks until the process of `pidfd` has exited, or for `timeout`. Returns whether it has.
pub(crate) fn wait_for_exit(pidfd: Option<&OwnedFd>, timeout: Duration) -> bool {
    let mut fds = Vec::from_iter(pidfd.map(|pidfd| PollFd::new(pidfd, PollFlags::IN)));
    poll(&mut fds, Timespec::try_from(timeout).ok().as_ref()).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use std::process::{Command, Stdio};

    #[test]
    fn an_exit_ends_the_wait_for_it() {
        let mut cat = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pidfd = pidfd_open(Pid::from_child(&cat), PidfdFlags::empty()).unwrap();
        assert!(!wait_for_exit(Some(&pidfd), Duration::from_millis(1)));
        assert!(!wait_for_exit(None, Duration::from_millis(1)));

        drop(cat.stdin.take());
        assert!(wait_for_exit(Some(&pidfd), Duration::MAX));
        assert!(cat.try_wait().unwrap().is_some());
    }
}
