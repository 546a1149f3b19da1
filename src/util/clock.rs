//! The system's clocks.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, UNIX_EPOCH};

/// Returns the nanoseconds since the Unix epoch, or 0 if the clock is set before it.
pub(crate) fn wall_clock() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as u64)
}

/// Returns this thread's CPU time. On a busy host, elapsed time does not reflect the cost of work.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
