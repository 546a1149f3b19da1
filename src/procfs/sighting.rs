//! Recognizes a process that an earlier daemon has seen, although pids are reused.

use super::processes::{is_alive, stat_field};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// The [`stat_field`] that holds the start time, in ticks since boot.
const STAT_START_TIME: usize = 19;
/// The length of a tick in `/proc` (`USER_HZ`).
const TICK_MS: u64 = 10;

/// A pid, and a time at which the process was running. A process that reuses the pid starts later.
///
/// Unlike the start time, this can be recorded without a read that may block. It is valid within
/// one [`super::pid_scope`].
#[derive(Clone, Copy, Debug, PartialEq, bincode::Encode, bincode::Decode)]
pub(crate) struct Sighting {
    pub pid: u32,
    /// The time since boot.
    pub at: Duration,
}

impl Sighting {
    /// Stands for a process that has exited.
    pub const EXITED: Sighting = Sighting { pid: 0, at: Duration::ZERO };

    pub fn now(pid: u32) -> Sighting {
        let now = clock_gettime(ClockId::Boottime);
        Sighting { pid, at: Duration::new(now.tv_sec as u64, now.tv_nsec as u32) }
    }

    /// Returns whether the same process still runs. One that `/proc` hides is judged by its pid.
    /// Blocks like [`super::stat_may_wait`].
    pub fn is_running_may_wait(self) -> bool {
        let stat = super::stat_may_wait(self.pid);
        let ticks = stat.and_then(|stat| stat_field(&stat, STAT_START_TIME)?.parse::<u64>().ok());
        let started = ticks.map(|ticks| Duration::from_millis(ticks * TICK_MS));

        started.is_none_or(|started| started <= self.at) && is_alive(self.pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_started_after_the_sighting_is_another_one() {
        let earlier = Sighting::now(0).at - Duration::from_millis(2 * TICK_MS);
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let seen = Sighting::now(child.id());
        assert!(seen.is_running_may_wait());
        assert!(!Sighting { at: earlier, ..seen }.is_running_may_wait());

        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!seen.is_running_may_wait());
    }
}
