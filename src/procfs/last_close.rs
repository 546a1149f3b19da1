//! Decides whether a close is the end of a writer's output.
//!
//! FUSE sends FLUSH for each copy of a descriptor. Only RELEASE is certain to be the last, but no
//! process waits for it. During a FLUSH the closing process does wait, so the daemon can see how
//! it ends, and search for other copies. In doubt the output stays open, and RELEASE finishes it a
//! moment later.

use super::copies::Found;
use super::processes::{self, Ending, ThreadState, is_in_background, with_ancestors};
use std::time::{Duration, Instant};

/// The longest wait for a forked shell to show whether it is a background job.
const JOB_START_MAX: Duration = Duration::from_millis(100);

/// The reason that is reported for [`Verdict::Killed`].
pub(crate) const KILLED: &str = "its writer was killed";

/// One pending FLUSH.
#[derive(Clone, Copy)]
pub(crate) struct Closer {
    pub ending: Ending,
    /// Unset for a process that has only inherited the descriptor. Its fate spoils nothing.
    pub has_say: bool,
    pub counts_exit_code: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// More may be written.
    Open,
    /// Like `Open`, but the output is whole only if the closer turns out not to be killed.
    AwaitsStatus,
    Finished,
    Killed,
    /// The last writer exits with this code.
    Failed(u8),
}

impl Closer {
    /// `search` looks for the copies that keep the output open.
    pub fn judge(self, search: impl FnOnce() -> Found) -> Verdict {
        match self.ending {
            Ending::Killed(_) | Ending::Gone if self.has_say => Verdict::Killed,
            Ending::Unknown if self.has_say => Verdict::AwaitsStatus,
            // The same signal may have hit a writer, whose close is yet to come.
            Ending::Killed(_) | Ending::Gone | Ending::Unknown => Verdict::Open,
            _ if search() != Found::Nothing => Verdict::Open,
            Ending::Exits(code @ 1..) if self.has_say && self.counts_exit_code => {
                Verdict::Failed(code)
            }
            Ending::Exits(_) | Ending::Lives => Verdict::Finished,
        }
    }
}

/// Returns whether a process is a background job that a finished command has left behind. One that
/// a living opener has started itself may be what the file was opened for. May block.
pub(crate) fn is_left_job(process: u32, opener: u32) -> bool {
    let lives = |it| Ending::of(it) == Ending::Lives;
    if with_ancestors(process).nth(1) == Some(opener) && lives(opener) && lives(process) {
        return false;
    }

    // A new child of a shell has yet to set up its signals.
    let deadline = Instant::now() + JOB_START_MAX;
    while super::name(process) == super::name(opener)
        && processes::thread_state(process) != ThreadState::Asleep
        && !is_in_background(process)
        && Instant::now() < deadline
    {
        std::thread::sleep(Duration::from_millis(1));
    }
    is_in_background(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(ending: Ending) -> Closer {
        Closer { ending, has_say: true, counts_exit_code: true }
    }

    #[test]
    fn the_last_close_finishes_or_aborts_by_exit_status() {
        let alone = |closer: Closer| closer.judge(|| Found::Nothing);
        let failing = writer(Ending::Exits(3));

        assert_eq!(alone(writer(Ending::Lives)), Verdict::Finished);
        assert_eq!(alone(writer(Ending::Exits(0))), Verdict::Finished);
        assert_eq!(alone(writer(Ending::Killed(9))), Verdict::Killed);
        assert_eq!(alone(writer(Ending::Unknown)), Verdict::AwaitsStatus);
        assert_eq!(alone(failing), Verdict::Failed(3));
        assert_eq!(alone(Closer { counts_exit_code: false, ..failing }), Verdict::Finished);
    }

    #[test]
    fn while_others_may_hold_it_only_a_killed_writer_ends_it() {
        for found in [Found::Copy, Found::Unknown] {
            assert_eq!(writer(Ending::Lives).judge(|| found), Verdict::Open);
            assert_eq!(writer(Ending::Exits(3)).judge(|| found), Verdict::Open);
            assert_eq!(writer(Ending::Killed(9)).judge(|| found), Verdict::Killed);
        }
    }

    #[test]
    fn a_process_that_has_only_inherited_it_spoils_nothing() {
        let heir = |ending| Closer { has_say: false, ..writer(ending) }.judge(|| Found::Nothing);

        assert_eq!(heir(Ending::Killed(15)), Verdict::Open);
        assert_eq!(heir(Ending::Unknown), Verdict::Open);
        assert_eq!(heir(Ending::Exits(3)), Verdict::Finished);
    }
}
