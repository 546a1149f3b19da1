//! Acquires a job's lock: that of one file, or of whichever of several becomes free first.

use super::exit_code::UNAVAILABLE;
use super::lock_file::{Lockable, Ownership};
use crate::cli::access::JobAccess;
use crate::cli::print_error;
use crate::cli::time_limit::TimeLimit;
use crate::daemon::signals;
use crate::error::Error;
use nix::unistd::{ForkResult, fork};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait, waitpid};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The delay before retrying after the session was lost while waiting.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The files to lock, and the options for acquiring the lock.
pub struct LockRequest {
    /// The candidate files. Exactly one of them is locked.
    pub paths: Vec<PathBuf>,
    pub shared: bool,
    pub ownership: Ownership,
    /// The directory of named jobs. It is created before each attempt, in case it was removed.
    pub directory: Option<PathBuf>,
    /// Whether to queue for a lock that is held.
    pub waits: bool,
    /// The limit on everything before the command starts.
    pub limit: TimeLimit,
    pub access: Arc<dyn JobAccess>,
}

/// The reason why the lock was not acquired.
#[derive(Debug)]
pub enum AcquireError {
    /// Another process holds the lock.
    Busy,
    /// The request failed with this errno.
    Failed(Errno),
}

/// Says that the time for locking `path` is up without an answer, and returns the exit code.
pub fn report_no_answer(path: &Path, status_hint: Option<String>) -> u8 {
    let path = path.display();
    let hint = status_hint.as_deref().unwrap_or("`keepfs status`");

    print_error(format_args!("cannot lock {path}: the cluster does not answer; {hint} says why"));
    UNAVAILABLE
}

impl LockRequest {
    /// Opens the candidate files, creating them if necessary.
    pub fn open(&self) -> Result<Vec<Lockable>, Error> {
        if let Some(directory) = &self.directory {
            self.access.make_shared(directory).map_err(Error::file("create", directory))?;
        }
        self.paths.iter().map(|path| Lockable::open(&self.access, path, self.ownership)).collect()
    }

    /// Locks one of `files` and returns its index. Calls `on_queued` before blocking.
    ///
    /// The caller must be single-threaded, because this function may fork.
    pub fn acquire(&self, files: &[Lockable], on_queued: &dyn Fn()) -> Result<usize, AcquireError> {
        let waits = self.waits;
        // Try without blocking first, so that a free lock is acquired even if the timeout is
        // shorter than a round trip. It also reports an outage, which a blocking call waits out.
        if !(waits && files[0].is_ticket()) || files.len() > 1 {
            for (index, lockable) in files.iter().enumerate() {
                match self.lock(lockable, false) {
                    Ok(()) => {
                        // Tickets join their queue when opened, so withdraw the unused ones.
                        files[index + 1..].iter().for_each(|file| file.unlock());
                        return Ok(index);
                    }
                    Err(Errno::WOULDBLOCK) => {}
                    Err(error) => return Err(AcquireError::Failed(error)),
                }
            }
        }
        if !waits {
            return Err(AcquireError::Busy);
        }
        on_queued();
        match files {
            [only] => self.lock(only, true).map(|()| 0).map_err(AcquireError::Failed),
            _ => self.acquire_any(files),
        }
    }

    /// Requests the lock again without blocking. Returns whether it was still ours or was free.
    pub fn reacquire(&self, lockable: &Lockable) -> bool {
        self.lock(lockable, false).is_ok()
    }

    fn lock(&self, lockable: &Lockable, waits: bool) -> Result<(), Errno> {
        loop {
            match lockable.lock(self.shared, waits) {
                // The request was dropped with the host's session, or the daemon interrupted it
                // before the kernel would time out the mount.
                Err(Errno::IO | Errno::INTR | Errno::TIME) if waits => {
                    std::thread::sleep(RETRY_DELAY)
                }
                other => return other,
            }
        }
    }

    /// Waits in all queues at once and returns the index of the first lock granted. Forks one child
    /// for each file; the children share the open files with this process.
    fn acquire_any(&self, files: &[Lockable]) -> Result<usize, AcquireError> {
        let waiters: Vec<Option<Pid>> = files.iter().map(|one| self.fork_waiter(one)).collect();
        let exited = match waiters.contains(&None) {
            true => Err(Errno::AGAIN),
            false => wait(WaitOptions::empty()),
        };
        let first = exited.as_ref().ok().and_then(|ended| Some(ended.as_ref()?.0));
        for (lockable, pid) in files.iter().zip(&waiters).filter(|(_, pid)| **pid != first) {
            if let Some(pid) = *pid {
                let _ = kill_process(pid, Signal::KILL);
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
            // It may have been granted at the same moment.
            lockable.unlock();
        }
        let (_, status) = exited.map_err(AcquireError::Failed)?.ok_or(AcquireError::Busy)?;
        match (status.exit_status(), waiters.iter().position(|pid| *pid == first)) {
            (Some(0), Some(index)) => Ok(index),
            (errno, _) => {
                Err(AcquireError::Failed(Errno::from_raw_os_error(errno.unwrap_or(libc::EINTR))))
            }
        }
    }

    /// Forks a child that waits for the lock. It exits with 0 once it has the lock, or with the
    /// errno. Returns `None` if the fork fails.
    fn fork_waiter(&self, lockable: &Lockable) -> Option<Pid> {
        let parent = getpid();
        // SAFETY: this process has one thread, and the child only takes a lock and exits.
        match unsafe { fork() } {
            Ok(ForkResult::Child) => {
                let _ = signals::signal_on_parent_exit(parent, Signal::KILL);
                let code = self.lock(lockable, true).err().map_or(0, Errno::raw_os_error);
                // SAFETY: exits the child, which has nothing to clean up.
                unsafe { libc::_exit(code) }
            }
            Ok(ForkResult::Parent { child }) => Pid::from_raw(child.as_raw()),
            Err(_) => None,
        }
    }
}
