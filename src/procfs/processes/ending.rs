//! Tells a process that exits from one that is killed, while it still closes its files.
//!
//! Only the wait status says which it is. A normal exit kills the process's other threads: they get
//! a pending SIGKILL and then `PF_SIGNALED`, and the last of them closes the files.

use super::{STAT_EXIT_CODE, Status, bit, stat_field};
use crate::procfs::{self, hidden};
use libc::{SIGCHLD, SIGCONT, SIGKILL, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};

/// The [`stat_field`] that holds the task flags, and some of them (`include/linux/sched.h`).
const STAT_FLAGS: usize = 6;
const PF_EXITING: u64 = 0x4;
const PF_FORKNOEXEC: u64 = 0x40;
const PF_SIGNALED: u64 = 0x400;

/// The signals whose default action does not end a process.
const HARMLESS: [i32; 8] = [SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH];

/// Whether and how a process is ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Lives,
    /// With this code, which is 0 if the daemon may not inspect the process.
    Exits(u8),
    /// By this signal.
    Killed(i32),
    /// It is ending, but its wait status can be learned only afterwards.
    Unknown,
    Gone,
}

impl Ending {
    /// Returns the state of a thread's process. Thread 0, of another pid namespace, lives.
    pub fn of(thread: u32) -> Ending {
        let unseen =
            || if thread == 0 || hidden::is_alive(thread) { Ending::Lives } else { Ending::Gone };
        let Some(status) = Status::read(thread) else { return unseen() };

        // A thread that still has memory may be in `execve`, so its `stat` must not be read.
        if status.has_memory() {
            let is_doomed = status.signals("SigPnd:") & bit(SIGKILL) != 0;
            return if is_doomed { Ending::by_pending_signal(&status) } else { Ending::Lives };
        }

        let Some(stat) = procfs::stat_of_exiting(thread) else { return unseen() };
        match Ending::by_stat(&stat, || procfs::descriptors(thread).is_ok()) {
            Some(Ending::Unknown) => Ending::by_pending_signal(&status),
            ending => ending.unwrap_or(Ending::Lives),
        }
    }

    /// Like [`Ending::of`], but a process is gone once all its threads have closed their files.
    pub fn of_process(process: u32) -> Ending {
        match Ending::of(process) {
            Ending::Lives => Ending::Lives,
            ending if hidden::is_alive(process) => ending,
            _ => Ending::Gone,
        }
    }

    pub fn is_killed(self) -> bool {
        matches!(self, Ending::Killed(_))
    }

    pub fn may_be_killed(self) -> bool {
        matches!(self, Ending::Killed(_) | Ending::Unknown)
    }

    /// The wait status in `stat` reads as 0 unless the daemon `may_inspect` the process.
    fn by_stat(stat: &str, may_inspect: impl FnOnce() -> bool) -> Option<Ending> {
        let flags: u64 = stat_field(stat, STAT_FLAGS)?.parse().ok()?;
        let status: i32 = stat_field(stat, STAT_EXIT_CODE)?.parse().ok()?;

        Some(if flags & PF_EXITING == 0 {
            Ending::Lives
        } else if libc::WIFSIGNALED(status) {
            Ending::Killed(libc::WTERMSIG(status))
        } else if status == 0 && flags & PF_SIGNALED != 0 && !may_inspect() {
            Ending::Unknown
        } else {
            Ending::Exits(libc::WEXITSTATUS(status) as u8)
        })
    }

    /// A signal that kills without a core dump stays pending, which every user can see.
    fn by_pending_signal(status: &Status) -> Ending {
        let pending = status.signals("ShdPnd:") | status.signals("SigPnd:") & !bit(SIGKILL);
        let handled =
            status.signals("SigBlk:") | status.signals("SigIgn:") | status.signals("SigCgt:");

        match pending & !handled & !HARMLESS.into_iter().map(bit).sum::<u64>() {
            0 => Ending::Unknown,
            fatal => Ending::Killed(fatal.trailing_zeros() as i32 + 1),
        }
    }
}

/// Returns whether a process that is exiting has never started a program of its own.
pub(crate) fn ends_before_exec(process: u32) -> bool {
    let stat = super::is_dying(process).then(|| procfs::stat_of_exiting(process)).flatten();
    let flags = stat.and_then(|stat| stat_field(&stat, STAT_FLAGS)?.parse::<u64>().ok());
    flags.is_some_and(|flags| flags & PF_FORKNOEXEC != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wait_status_says_that_a_process_was_killed() {
        let signaled = PF_EXITING | PF_SIGNALED;
        for (flags, status, may_inspect, expected) in [
            (0x400000, 0, true, Ending::Lives),
            (PF_EXITING, 3 << 8, true, Ending::Exits(3)),
            (PF_EXITING, 2, true, Ending::Killed(2)),
            (PF_EXITING, 0, false, Ending::Exits(0)),
            (signaled, 9, true, Ending::Killed(9)),
            (signaled, 0x8b, true, Ending::Killed(11)),
            (signaled, 0, true, Ending::Exits(0)),
            (signaled, 3 << 8, true, Ending::Exits(3)),
            (signaled, 0, false, Ending::Unknown),
        ] {
            let stat = format!("7 (a) b) S 1 7 7 0 -1 {flags} {}{status}\n", "0 ".repeat(42));
            assert_eq!(Ending::by_stat(&stat, || may_inspect), Some(expected), "{stat}");
        }
    }

    #[test]
    fn the_sigkill_of_one_thread_is_no_evidence() {
        let with = |lines| Ending::by_pending_signal(&Status(format!("SigPnd:\t100\n{lines}")));

        assert_eq!(with("ShdPnd:\t10000"), Ending::Unknown);
        assert_eq!(with("ShdPnd:\t4000\nSigCgt:\t4000"), Ending::Unknown);
        assert_eq!(with("ShdPnd:\t4000"), Ending::Killed(libc::SIGTERM));
        assert_eq!(with("ShdPnd:\t100"), Ending::Killed(SIGKILL));
    }
}
