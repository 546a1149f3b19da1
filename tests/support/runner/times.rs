//! Measures the tests, and prints the slowest.

use super::supervisor::EXIT_WAIT;
use crate::support::plan::{PLAN, TestName, Tier};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::cmp::Reverse;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};
use std::{env, io, mem};

/// How many tests are printed, unless `TEST_TIMES` asks for all.
const SLOWEST: usize = 20;
/// A test of CI that takes more CPU time needs a smaller size, or a reason in the plan.
const COSTLY: Duration = Duration::from_secs(5);
/// How long a supervisor may take beyond its own limits.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Times(Mutex<Vec<Measurement>>);

struct Measurement {
    test: TestName,
    elapsed: Duration,
    /// Of all the processes that were waited for.
    cpu: Duration,
}

impl Times {
    /// Runs the supervisor of `test`. Returns `None` if that does not end, as when a process of its
    /// namespace cannot be killed.
    pub fn run(&self, test: &TestName, command: &mut Command) -> io::Result<Option<ExitStatus>> {
        let start = Instant::now();
        let mut child = command.spawn()?;
        let pid = child.id().cast_signed();

        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
        let limit = Timespec::try_from(PLAN.time_limit(test) + EXIT_WAIT + GRACE).unwrap();
        let wait = || poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&limit));
        if rustix::io::retry_on_intr(wait)? == 0 {
            return child.kill().map(|()| None);
        }

        let mut status = 0;
        // SAFETY: `rusage` consists of integers.
        let mut usage: libc::rusage = unsafe { mem::zeroed() };
        // SAFETY: both pointers are valid during the call.
        if unsafe { libc::wait4(pid, &mut status, 0, &mut usage) } < 0 {
            return Err(io::Error::last_os_error());
        }

        let duration =
            |it: libc::timeval| Duration::new(it.tv_sec as u64, it.tv_usec as u32 * 1000);
        let cpu = duration(usage.ru_utime) + duration(usage.ru_stime);
        self.0.lock().push(Measurement { test: test.clone(), elapsed: start.elapsed(), cpu });
        Ok(Some(ExitStatus::from_raw(status)))
    }

    /// Prints nothing after a run of a few tests.
    pub fn print_summary(&self) {
        let mut all = self.0.lock();
        let count = if env::var_os("TEST_TIMES").is_some() { all.len() } else { SLOWEST };
        if all.is_empty() || all.len() < count {
            return;
        }

        all.sort_by_key(|it| Reverse(it.elapsed));
        eprintln!("seconds     CPU  the {count} slowest tests");
        for Measurement { test, elapsed, cpu } in &all[..count] {
            eprintln!("{:7.1} {:7.1}  {}", elapsed.as_secs_f64(), cpu.as_secs_f64(), test.as_str());
        }

        let is_of_ci = matches!(Tier::from_environment(), Some(Tier::All | Tier::Rest));
        for it in
            all.iter().filter(|it| is_of_ci && it.cpu > COSTLY && !PLAN.may_be_costly(&it.test))
        {
            eprintln!(
                "tests/plan.toml gives no reason for the {:.0?} of {}",
                it.cpu,
                it.test.as_str()
            );
        }

        let total: Duration = all.iter().map(|it| it.cpu).sum();
        eprintln!("{} tests with clusters took {} s of CPU time", all.len(), total.as_secs());
    }
}
