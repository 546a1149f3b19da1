//! An on-disk list of a daemon's running jobs, for its successor after a crash.
//!
//! Opening a new session ends the old one and releases its locks. So a restarted daemon first waits
//! for the listed jobs to exit.

use super::status_ioctl::LockStatus;
use crate::procfs::processes;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Placeholder for processes in other pid namespaces, whose exit cannot be observed.
const UNKNOWN_PID: u32 = 0;

/// A directory with one empty file per job supervisor, named by its pid. It is not synced, because
/// no job survives a crash of its host.
#[derive(Clone)]
pub struct JobRegistry(PathBuf);

impl JobRegistry {
    /// Returns the registry inside the daemon's state `directory`.
    pub fn within(directory: &Path) -> JobRegistry {
        JobRegistry(directory.join("jobs"))
    }

    /// Returns the path of `name` in the same state directory.
    pub(in crate::mount) fn sibling(&self, name: &str) -> PathBuf {
        self.0.with_file_name(name)
    }

    /// Blocks until all registered processes have exited, or for at most
    /// [`LockStatus::GONE_WITHIN`].
    pub fn wait_for_all(&self) {
        let deadline = Instant::now() + LockStatus::GONE_WITHIN;
        while self.remove_exited() > 0 && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        let _ = fs::remove_file(self.pid_file(UNKNOWN_PID));
    }

    /// Returns whether a registered process may still run.
    pub(crate) fn has_jobs(&self) -> bool {
        self.remove_exited() > 0
    }

    /// Registers the process of `thread`. May block on the disk.
    pub(in crate::mount) fn register(&self, thread: u32) -> io::Result<()> {
        self.remove_exited();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let path = self.pid_file(processes::process_of(thread).unwrap_or(UNKNOWN_PID));
        fs::File::options().append(true).create(true).mode(0o600).open(path).map(drop)
    }

    /// Removes the files of exited processes. Returns the number of remaining ones.
    fn remove_exited(&self) -> usize {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let (alive, exited): (Vec<u32>, Vec<u32>) =
            all.partition(|process| *process == UNKNOWN_PID || processes::is_alive(*process));
        exited.into_iter().for_each(|process| drop(fs::remove_file(self.pid_file(process))));
        alive.len()
    }

    fn pid_file(&self, process: u32) -> PathBuf {
        self.0.join(process.to_string())
    }
}
