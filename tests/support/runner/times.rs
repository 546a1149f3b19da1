//! Measures the tests, and prints the slowest.

use crate::support::plan::TestName;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};
use std::{env, io, mem};

/// How many tests are printed, unless `TEST_TIMES` asks for all.
const SLOWEST: usize = 20;

#[derive(Default)]
pub struct Times(Mutex<Vec<Measurement>>);

struct Measurement {
    test: TestName,
    elapsed: Duration,
    /// Of all the processes that were waited for.
    cpu: Duration,
}

impl Times {
    /// Runs the supervisor of `test`.
    pub fn run(&self, test: &TestName, command: &mut Command) -> io::Result<ExitStatus> {
        let start = Instant::now();
        let pid = command.spawn()?.id().cast_signed();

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
        Ok(ExitStatus::from_raw(status))
    }

    /// Prints nothing after a run of a few tests.
    pub fn print_slowest(&self) {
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
    }
}
