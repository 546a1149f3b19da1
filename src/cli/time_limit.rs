//! Holds a command to its own `-w` or `-n`, whatever it waits for.
//!
//! Any call on a mount can wait for minutes, as on a host that is behind. So a second thread ends
//! the process once the time is up. The daemon then answers its request, and withdraws the lock or
//! ticket that this may still get.

use crate::config::{Config, Flags};
use crate::daemon::signals;
use crate::procfs::{self, processes};
use crate::util::threads::{self, Shutdown};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, fork};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, getpid};
use std::cell::LazyCell;
use std::time::{Duration, Instant};

/// How long the cluster may take beyond a timeout, so that even the shortest one gets an answer.
pub const ALLOWANCE: Duration = Duration::from_secs(5);
/// Added to `op_timeout`, so that a request's own error comes first. That one names the cause.
const ERROR_MARGIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Prints why a command ends, and returns its exit code.
pub type GiveUp<'a> = &'a (dyn Fn() -> u8 + Sync);

#[derive(Clone, Copy)]
pub enum TimeLimit {
    Unlimited,
    /// The end of everything. That of [`TimeLimit::new`] includes the [`ALLOWANCE`].
    Until(Instant),
    /// Each wait may last `op_timeout`. A timeout of zero sets no time for all of them together,
    /// and a distant host needs many.
    PerAnswer,
}

impl TimeLimit {
    /// Returns the limit of a command that starts now.
    pub fn new(timeout: Option<Duration>) -> TimeLimit {
        match timeout {
            None => TimeLimit::Unlimited,
            Some(Duration::ZERO) => TimeLimit::PerAnswer,
            Some(timeout) => TimeLimit::Until(Instant::now() + timeout + ALLOWANCE),
        }
    }

    /// Returns the time that is left for everything, if that is limited.
    pub fn left(self) -> Option<Duration> {
        let TimeLimit::Until(end) = self else { return None };
        Some(end.saturating_duration_since(Instant::now()))
    }

    /// Runs `work`, or exits this process if it takes too long. Call it on the main thread. It
    /// leaves no thread behind, so the caller can fork afterwards.
    pub fn enforce<T>(self, give_up: GiveUp<'_>, work: impl FnOnce() -> T) -> T {
        if matches!(self, TimeLimit::Unlimited) {
            return work();
        }

        std::thread::scope(|scope| {
            let (working, done) = Shutdown::channel();
            let watch = move || self.watch(std::process::id(), give_up, |time| !done.sleep(time));
            let watcher = threads::spawn_joinable(scope, "time limit", watch);

            let result = work();
            drop(working);
            let _ = watcher.map(|thread| thread.join());
            result
        })
    }

    /// Like [`TimeLimit::enforce`], but a child process makes the `lookups`, for no result.
    ///
    /// A process cannot even exit while it waits in the kernel for a name or directory that another
    /// one's request has locked. So a command enters a path only after a child has come through.
    pub fn try_lookups(self, give_up: GiveUp<'_>, lookups: impl FnOnce()) {
        if matches!(self, TimeLimit::Unlimited) {
            return;
        }
        let Ok((exit, alive)) = std::io::pipe() else { return };
        let parent = getpid();

        // SAFETY: the child takes no lock of another thread, and exits without any cleanup.
        let child = match unsafe { fork() } {
            Ok(ForkResult::Parent { child }) => child,
            // SAFETY: as above. Nothing uses the streams, whose readers must not wait for it.
            Ok(ForkResult::Child) => unsafe {
                if signals::signal_on_parent_exit(parent, Signal::KILL).is_ok() {
                    (0..=2).for_each(|stream| _ = libc::close(stream));
                    lookups();
                }
                libc::_exit(0)
            },
            Err(_) => return,
        };
        drop(alive);

        self.watch(child.as_raw().unsigned_abs(), give_up, |time| {
            let time = Timespec::try_from(time).ok();
            poll(&mut [PollFd::new(&exit, PollFlags::IN)], time.as_ref()).is_ok_and(|it| it > 0)
        });
        let _ = self.enforce(give_up, || waitpid(child, None));
    }

    /// Returns once `ends_within` says that the work of `process` has ended, or exits.
    fn watch(self, process: u32, give_up: GiveUp<'_>, ends_within: impl Fn(Duration) -> bool) {
        let mut timer = Timer::new(self, process);

        while let Some(time) = timer.next_check()
            && !ends_within(time)
        {
            if time.is_zero() {
                std::process::exit(give_up().into());
            }
        }
    }
}

/// Applies a limit to the main thread of a process.
pub struct Timer {
    limit: TimeLimit,
    process: u32,
    /// The number of times that the thread has begun to wait, and when that last changed.
    waits: Option<u64>,
    waiting_since: Instant,
    patience: LazyCell<Duration>,
}

impl Timer {
    pub fn new(limit: TimeLimit, process: u32) -> Timer {
        let patience = LazyCell::<Duration>::new(|| op_timeout() + ERROR_MARGIN);
        Timer { limit, process, waits: None, waiting_since: Instant::now(), patience }
    }

    /// Makes the timer end with the timeout itself, because the cluster has answered.
    pub fn drop_allowance(&mut self) {
        if let TimeLimit::Until(end) = &mut self.limit {
            *end -= ALLOWANCE;
        }
    }

    /// Returns when to ask again: zero if the time is up, and `None` without a limit.
    pub fn next_check(&mut self) -> Option<Duration> {
        if !matches!(self.limit, TimeLimit::PerAnswer) {
            return self.limit.left();
        }

        let waits = waits_of(self.process);
        if std::mem::replace(&mut self.waits, waits) != waits {
            self.waiting_since = Instant::now();
        }

        let waited = self.waiting_since.elapsed();
        let is_up = waited > ALLOWANCE && waited > *self.patience;
        Some(if is_up { Duration::ZERO } else { POLL_INTERVAL })
    }
}

/// Returns how often a process has slept. One system call can be many requests to a mount, and
/// each of them counts. Returns `None` if `/proc` belongs to another pid namespace.
fn waits_of(process: u32) -> Option<u64> {
    let status = procfs::is_of_this_namespace().then(|| procfs::status(process))??;
    processes::field(&status, "voluntary_ctxt_switches:")?.parse().ok()
}

/// Returns this host's `op_timeout`, but at least the default: a daemon may have other settings.
fn op_timeout() -> Duration {
    let own = Config::of_daemon(None, Flags::default()).unwrap_or_default();
    own.op_timeout.0.max(Config::default().op_timeout.0)
}
