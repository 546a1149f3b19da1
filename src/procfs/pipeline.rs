//! The processes that feed a writer through pipes.
//!
//! In `generate | sort > f`, `sort` ends well even if `generate` is killed. Exit codes are not
//! judged, because `grep` and `diff` exit with 1 after good output.

use crate::procfs::exit_status::{ExitState, TrackedProcess};
use crate::procfs::pipes;
use crate::procfs::processes::{self, CloseCause};
use crate::procfs::programs::Trait;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

/// The most processes that are tracked at once. Each uses a descriptor.
const TRACKED_MAX: usize = 16;
/// How long a process that has begun to exit may take to get a status.
const EXIT_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Pipeline {
    running: Vec<TrackedProcess>,
    has_killed: bool,
}

impl Pipeline {
    /// Tracks the commands before `reader` in its pipeline. May block.
    pub fn trace(&mut self, reader: u32) {
        self.collect(Duration::ZERO);

        let earlier = std::iter::successors(Some(reader), |it| pipes::previous_command(*it));
        for process in earlier.skip(1).flat_map(with_wrapped).take(TRACKED_MAX - self.running.len())
        {
            if self.running.iter().all(|it| it.id != process) {
                self.running.extend(TrackedProcess::with_status(process).ok());
            }
        }
    }

    /// Returns whether one of them was killed, other than for the lack of a reader. May block.
    pub fn has_killed(&mut self) -> bool {
        self.collect(EXIT_TIME);
        self.has_killed
    }

    fn collect(&mut self, patience: Duration) {
        self.running.retain(|process| {
            let is_killed = processes::close_cause(process.id) == CloseCause::Killed;
            let fate = if is_killed { process.fate_within(patience) } else { process.fate() };
            let ExitState::Ended(status) = fate else { return true };

            let signal = status.and_then(|status| status.signal());
            self.has_killed |= signal.is_some_and(|signal| signal != libc::SIGPIPE);
            false
        });
    }
}

/// Adds the command of a wrapper such as `timeout`, which outlives the signal that it sends.
fn with_wrapped(process: u32) -> impl Iterator<Item = u32> {
    let is_wrapper = super::name(process).is_some_and(|it| Trait::Wrapper.applies_to(&it));
    let wrapped = is_wrapper.then(|| super::children(process));
    [process].into_iter().chain(wrapped.into_iter().flatten())
}
