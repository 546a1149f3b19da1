//! The guard: a process that stops the holders of a mount's locks when their lease ends.
//!
//! It needs only the mount's holdings and `/proc`, so it works while the daemon is dead or hangs.
//! A daemon with `lost_lock = "stop"` starts one for each mount.

pub(crate) mod process;
mod stopped;

use crate::mount::JobRegistry;
use crate::mount::holdings::HoldingsFile;
use crate::procfs::{self, processes};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

/// The guard's subcommand and process name. `pkill keepfs` does not match it.
pub(crate) const NAME: &str = "lock-guard";
/// The file in a daemon's directory that names the processes which were killed without a daemon.
const UNLOGGED: &str = "killed";
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The arguments of a guard.
#[derive(Clone, clap::Args)]
pub(crate) struct Assignment {
    /// The filesystem's MAJOR:MINOR.
    device: String,
    /// The pid of the daemon.
    daemon: u32,
    /// The mount point.
    point: PathBuf,
    /// File for the messages that no daemon can log.
    unlogged: PathBuf,
}

/// A daemon's handle on its guard. The guard runs on if this is dropped.
pub(super) struct Guard {
    process: Child,
    assignment: Assignment,
    holdings: Arc<HoldingsFile>,
    registry: JobRegistry,
}

impl Guard {
    pub fn start(
        point: &Path,
        device: &str,
        holdings: Arc<HoldingsFile>,
        registry: JobRegistry,
    ) -> io::Result<Guard> {
        let assignment = Assignment {
            device: device.to_owned(),
            daemon: std::process::id(),
            point: point.to_owned(),
            unlogged: std::path::absolute(registry.sibling(UNLOGGED))?,
        };

        let process = spawn(&assignment, &holdings, &registry)?;
        Ok(Guard { process, assignment, holdings, registry })
    }

    /// Replaces a guard that was killed.
    pub fn ensure_running(&mut self) {
        if self.has_exited()
            && let Ok(process) = spawn(&self.assignment, &self.holdings, &self.registry)
        {
            log::warn!("{}: its guard was lost and was replaced", self.assignment.point.display());
            self.process = process;
        }
    }

    /// Has the guard kill all holders, and waits for its exit. No lock is granted afterward.
    pub fn end_holders(mut self) {
        self.ensure_running();
        self.holdings.update_header(|header| header.is_ending = true);

        let deadline = Instant::now() + EXIT_TIMEOUT;
        while !self.has_exited() {
            if Instant::now() >= deadline {
                return log::warn!("timed out waiting for the holders of locks to be killed");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }
}

fn spawn(to: &Assignment, holdings: &HoldingsFile, registry: &JobRegistry) -> io::Result<Child> {
    let process = Command::new("/proc/self/exe")
        .arg0("keepfs")
        .args([NAME, &to.device, &to.daemon.to_string()])
        .args([&to.point, &to.unlogged])
        .current_dir("/")
        .env_clear()
        .stdin(holdings.file.try_clone()?)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    // A daemon that cannot resume the session waits for the guard, as for a job.
    if let Err(error) = registry.register(process.id()) {
        log::warn!("cannot record the guard; the next daemon will not wait for it: {error}");
    }
    Ok(process)
}

/// Logs what the guards of an earlier daemon have done after its exit.
pub(super) fn log_earlier_kills(state: &Path) {
    let path = state.join(UNLOGGED);

    if let Ok(text) = fs::read_to_string(&path) {
        text.lines().for_each(|line| log::warn!("{line}"));
        let _ = fs::remove_file(path);
    }
}

/// Returns whether the filesystem `device` has a guard.
pub(crate) fn exists(device: &str) -> bool {
    let is_guard = |id: &u32| processes::name(*id).as_deref() == Some(NAME);

    procfs::all_processes().map(|process| process.id).filter(is_guard).any(|id| {
        procfs::command_line_may_wait(id).split(|byte| *byte == 0).nth(2) == Some(device.as_bytes())
    })
}
