//! Delays a command until its predecessor has exited.
//!
//! If a lock file is removed, renamed or replaced while its job runs, a second job can lock a new
//! file at the same path. The job registry reveals the first job, and the second one waits for it.

use super::grant::{LockLoss, LockMonitor, now};
use super::ipc::Report;
use super::lock_file::Lockable;
use super::lock_request::LockRequest;
use crate::cli::print_error;
use crate::cluster::jobs::Predecessor;
use crate::error::Error;
use std::os::unix::net::UnixStream;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the command may start and returns `None`, or returns the supervisor's final report.
/// The wait also continues while `must_wait` returns `true`.
pub fn wait(
    request: &LockRequest,
    locked: &Lockable,
    watchdog: &UnixStream,
    lock_monitor: &mut LockMonitor,
    must_wait: &dyn Fn() -> bool,
) -> Result<Option<Report>, Error> {
    let mut waiting: Option<(Predecessor, Duration)> = None;
    let mut may_register = true;
    loop {
        let registered = if may_register { locked.register(request.shared) } else { Ok(None) };
        let found = match registered {
            Ok(found) => found,
            Err(error) if error.raw_os_error() == Some(libc::ENOLCK) => {
                return Ok(Some(Report::LostBeforeStart(
                    lock_monitor.loss().unwrap_or(LockLoss::Session),
                )));
            }
            Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                print_error(format_args!(
                    "jobs on {} can overlap if it is removed or replaced, because this host may \
                     not use /lock: a squashed root must be able to read it",
                    locked.path().display()
                ));
                may_register = false;
                None
            }
            Err(error) => {
                let lost = lock_monitor.loss().map(|loss| Some(Report::LostBeforeStart(loss)));
                return lost
                    .ok_or_else(|| Error::file("register the job of", locked.path())(error));
            }
        };
        // Check after registering, so that any later job finds this one under this path.
        if locked.is_at_path() != Some(true) {
            return Ok(Some(Report::Moved));
        }
        if found.as_ref() != waiting.as_ref().map(|(it, _)| it) {
            found.iter().for_each(|it| warn_about_predecessor(locked, it));
            waiting = found.map(|it| (it, now()));
        }
        let still_runs = waiting.as_ref().is_some_and(|(predecessor, since)| {
            predecessor.killed_within.is_none_or(|within| now() < *since + within)
        });
        if !still_runs && !must_wait() {
            return Ok(None);
        }
        if !request.waits {
            return Ok(Some(Report::Busy));
        }
        Report::Queued.send(watchdog);
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn warn_about_predecessor(
    locked: &Lockable,
    Predecessor { host, pid, killed_within }: &Predecessor,
) {
    // With `killed_within` set, the predecessor is about to be killed and the user need not act.
    if killed_within.is_none() {
        print_error(format_args!(
            "{} was removed, renamed or replaced while {}:{pid} held its lock; that job has to \
             end first",
            locked.path().display(),
            host.escape_debug(),
        ));
    }
}
