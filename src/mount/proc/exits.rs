//! How processes ended, told by pidfds that were opened while they were there.
//!
//! Once its parent has heard of it, a process is gone from `/proc`; from Linux 6.15 on the kernel
//! tells its exit status by the pidfd all the same. Before that parent asks, `stat` has it.

use super::processes::{field, pidfd, stat_field};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

/// In `Info::mask`: the exit status is wanted, or is there.
const INFO_EXIT: u64 = 1 << 3;
/// The field of `stat` that has the exit status, counted after the name.
const EXIT_CODE: usize = 49;

/// `struct pidfd_info` of `linux/pidfd.h`, as large as its first version.
#[repr(C)]
#[derive(Default)]
struct Info {
    mask: u64,
    cgroup: u64,
    ids: [u32; 11],
    exit_code: i32,
}

/// A process that was there.
pub struct Tracked {
    pub id: u32,
    pidfd: OwnedFd,
}

/// How far a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Lives,
    /// With this status; `None`: the kernel does not say (any more).
    Ended(Option<ExitStatus>),
}

impl Tracked {
    /// Fails (`ESRCH`) if it is gone.
    pub fn of(id: u32) -> io::Result<Tracked> {
        Ok(Tracked { id, pidfd: pidfd(id)? })
    }

    /// Unlike [`Tracked::fate`] it never looks into `/proc`.
    pub fn lives(&self) -> bool {
        !self.ends_within(Duration::ZERO)
    }

    pub fn fate(&self) -> Fate {
        self.fate_within(Duration::ZERO)
    }

    /// Waits for its end, but not longer than that.
    pub fn fate_within(&self, patience: Duration) -> Fate {
        if self.ends_within(patience) { Fate::Ended(self.status()) } else { Fate::Lives }
    }

    fn ends_within(&self, patience: Duration) -> bool {
        let patience =
            Timespec { tv_sec: patience.as_secs() as i64, tv_nsec: patience.subsec_nanos().into() };
        let mut polled = [PollFd::new(&self.pidfd, PollFlags::IN)];
        poll(&mut polled, Some(&patience)) == Ok(1)
    }

    /// Of one that has ended. Its parent may ask for it at any moment.
    fn status(&self) -> Option<ExitStatus> {
        self.told().or_else(|| self.read()).or_else(|| self.told())
    }

    fn told(&self) -> Option<ExitStatus> {
        let mut info = Info { mask: INFO_EXIT, ..Info::default() };
        // SAFETY: the kernel writes at most as many bytes as the number of the call names, which
        // are those of `Info`, and any bytes make one.
        let asked =
            unsafe { libc::ioctl(self.pidfd.as_raw_fd(), libc::PIDFD_GET_INFO as _, &mut info) };
        (asked == 0 && info.mask & INFO_EXIT != 0).then(|| ExitStatus::from_raw(info.exit_code))
    }

    fn read(&self) -> Option<ExitStatus> {
        let status = super::status(self.id)?;
        if !field(&status, "State:")?.starts_with('Z') {
            return None;
        }
        let stat = super::stat_of_exiting(self.id)?;
        Some(ExitStatus::from_raw(stat_field(&stat, EXIT_CODE)?.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const SOON: Duration = Duration::from_secs(30);

    #[test]
    fn a_status_is_known_before_and_after_the_parent_has_asked() {
        for (script, code) in [("read x; exit 3", Some(3)), ("read x; kill -9 $$", None)] {
            let mut child = Command::new("sh");
            child.args(["-c", script]).stdin(std::process::Stdio::piped());
            let mut child = child.spawn().unwrap();
            let held = Tracked::of(child.id()).unwrap();
            assert_eq!(held.fate(), Fate::Lives);
            drop(child.stdin.take());
            let Fate::Ended(Some(status)) = held.fate_within(SOON) else { panic!("{script}") };
            assert_eq!(status.code(), code);
            assert_eq!(child.wait().unwrap(), status);
            let later = held.fate();
            // Older kernels do not know it any more.
            assert!(matches!(later, Fate::Ended(told) if told.is_none_or(|it| it == status)));
            assert!(Tracked::of(held.id).is_err());
        }
    }
}
