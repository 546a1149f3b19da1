//! Reads the exit status of a process through a pidfd that was opened while it was alive.
//!
//! Until the parent reaps a process, its `stat` has the exit status. After that the pidfd has it,
//! from Linux 6.15 on. Older kernels report it through the process events connector.

use super::exit_events::{self, Subscription};
use super::pidfd;
use super::processes::{STAT_EXIT_CODE, field, pidfd, stat_field};
use crate::util::threads::Task;
use parking_lot::Mutex;

use rustix::ioctl::{Opcode, opcode};
use rustix::process::{PidfdFlags, pidfd_open};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

/// `PIDFD_THREAD` of `linux/pidfd.h`.
const PIDFD_THREAD: PidfdFlags = PidfdFlags::from_bits_retain(libc::O_EXCL as u32);
/// The longest wait for the status of a process that has ended.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_POLL: Duration = Duration::from_millis(1);
/// The bit in `PidfdInfo::mask` that requests the exit status, and signals its presence.
const INFO_EXIT: u64 = 1 << 3;
/// `PIDFD_GET_INFO` for the size of [`PidfdInfo`].
const GET_INFO: Opcode = opcode::read_write::<PidfdInfo>(0xff, 11);

/// The first version of `struct pidfd_info` in `linux/pidfd.h`.
#[repr(C)]
#[derive(Default)]
struct PidfdInfo {
    mask: u64,
    cgroup: u64,
    ids: [u32; 11],
    exit_code: i32,
}

/// A process held by a pidfd, so that its exit can be observed.
pub struct TrackedProcess {
    pub id: u32,
    pidfd: OwnedFd,
    /// The source of the status after the process is reaped, or `None` if none is expected.
    source: Option<Source>,
    event: Option<Subscription>,
}

/// A source of exit statuses for processes that have been reaped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Pidfd,
    Events,
}

/// Returns whether exit statuses remain available after a process is reaped.
pub(crate) fn are_reported() -> bool {
    source().is_some()
}

/// Returns the source that this kernel supports. Only success is cached, because a probe may fail
/// from a temporary lack of descriptors or threads.
fn source() -> Option<Source> {
    static FOUND: Mutex<Option<Source>> = Mutex::new(None);
    let mut found = FOUND.lock();
    if found.is_none() {
        let events = || exit_events::listen().ok().map(|()| Source::Events);
        *found = pidfds_keep_status().then_some(Source::Pidfd).or_else(events);
    }
    *found
}

/// Probes whether pidfds keep the exit status, using a thread that exits at once.
fn pidfds_keep_status() -> bool {
    let open_own = || pidfd_open(rustix::thread::gettid(), PIDFD_THREAD);
    let thread = Task::start("keepfs-probe", open_own);
    let Ok(Ok(Ok(pidfd))) = thread.map(|thread| thread.join()) else { return false };
    let deadline = Instant::now() + REPORT_TIMEOUT;
    loop {
        match pidfd_exit_status(&pidfd) {
            Ok(None) if Instant::now() < deadline => std::thread::sleep(REPORT_POLL),
            answer => return matches!(answer, Ok(Some(_))),
        }
    }
}

/// Returns the exit status from a pidfd, or `None` until the process has been reaped.
fn pidfd_exit_status(pidfd: &OwnedFd) -> io::Result<Option<ExitStatus>> {
    let mut info = PidfdInfo { mask: INFO_EXIT, ..PidfdInfo::default() };
    // SAFETY: the kernel writes at most the size encoded in the ioctl number, which is that of
    // `PidfdInfo`. Any bit pattern is a valid `PidfdInfo`.
    if unsafe { libc::ioctl(pidfd.as_raw_fd(), GET_INFO as _, &mut info) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((info.mask & INFO_EXIT != 0).then(|| ExitStatus::from_raw(info.exit_code)))
}

/// Whether a process has exited, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitState {
    Lives,
    /// The process has exited. The status is `None` if the kernel does not provide it, or no longer
    /// does.
    Ended(Option<ExitStatus>),
}

impl TrackedProcess {
    /// Starts tracking a process. Fails with `ESRCH` if it does not exist.
    pub fn of(id: u32) -> io::Result<TrackedProcess> {
        Ok(TrackedProcess { id, pidfd: pidfd(id)?, source: None, event: None })
    }

    /// Like [`TrackedProcess::of`], but also obtains the exit status on older kernels.
    pub(crate) fn with_status(id: u32) -> io::Result<TrackedProcess> {
        let source = source();
        let event = (source == Some(Source::Events)).then(|| Subscription::new(id));
        Ok(TrackedProcess { id, pidfd: pidfd(id)?, source, event })
    }

    /// Returns whether the process is alive. Unlike [`TrackedProcess::fate`], never reads `/proc`.
    pub fn lives(&self) -> bool {
        !self.exits_within(Duration::ZERO)
    }

    /// Returns the current state, without waiting for the process to exit.
    pub fn fate(&self) -> ExitState {
        self.fate_within(Duration::ZERO)
    }

    /// Waits up to `timeout` for the process to exit, and returns its state.
    pub fn fate_within(&self, timeout: Duration) -> ExitState {
        if self.exits_within(timeout) { ExitState::Ended(self.status()) } else { ExitState::Lives }
    }

    fn exits_within(&self, timeout: Duration) -> bool {
        pidfd::exits_within(&self.pidfd, timeout)
    }

    /// Returns the status of an exited process. Its parent may reap it at any moment, so the
    /// reported status is checked both before and after `/proc`.
    fn status(&self) -> Option<ExitStatus> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        loop {
            let status = self
                .reported_status()
                .or_else(|| self.zombie_status())
                .or_else(|| self.reported_status());
            if status.is_some() || self.source.is_none() || Instant::now() >= deadline {
                return status;
            }
            std::thread::sleep(REPORT_POLL);
        }
    }

    fn reported_status(&self) -> Option<ExitStatus> {
        match &self.event {
            Some(event) => event.status(),
            None => pidfd_exit_status(&self.pidfd).ok()?,
        }
    }

    fn zombie_status(&self) -> Option<ExitStatus> {
        let status = super::status(self.id)?;
        if !field(&status, "State:")?.starts_with('Z') {
            return None;
        }
        let stat = super::stat_of_exiting(self.id)?;
        let code: i32 = stat_field(&stat, STAT_EXIT_CODE)?.parse().ok()?;
        // The field is 0 for a process that the daemon may not inspect.
        (code != 0 || super::descriptors(self.id).is_ok()).then(|| ExitStatus::from_raw(code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn status_is_available_before_and_after_reaping() {
        for (script, code) in [("read x; exit 3", Some(3)), ("read x; kill -9 $$", None)] {
            let mut child = Command::new("sh");
            child.args(["-c", script]).stdin(std::process::Stdio::piped());
            let mut child = child.spawn().unwrap();
            let tracked = TrackedProcess::of(child.id()).unwrap();
            assert_eq!(tracked.fate(), ExitState::Lives);
            drop(child.stdin.take());
            let ExitState::Ended(Some(status)) = tracked.fate_within(TIMEOUT) else {
                panic!("{script}")
            };
            assert_eq!(status.code(), code);
            assert_eq!(child.wait().unwrap(), status);
            let later = tracked.fate();
            // Older kernels discard the status when the process is reaped.
            assert!(
                matches!(later, ExitState::Ended(reported) if reported.is_none_or(|it| it == status))
            );
            assert!(TrackedProcess::of(tracked.id).is_err());
        }
    }
}
