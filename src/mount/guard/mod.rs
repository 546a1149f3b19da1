//! The guard: a process that pauses the holders of a mount's locks when their lease ends.
//!
//! It needs only the mount's holdings and `/proc`, so it works while the daemon is dead or hangs.
//! A daemon with `lost_lock = "stop"` starts one for each mount.

mod alarm;
mod paused;
pub(crate) mod process;
mod protection;
mod running;
mod search;

pub(crate) use running::RunningGuard;

use crate::mount::JobRegistry;
use crate::mount::holdings::HoldingsFile;
use crate::procfs::processes;
use clap::ValueEnum;
use protection::Protection;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

/// The guard's subcommand and process name. Its command line lacks the word `keepfs`, so that
/// `pidof` and `pkill -f` do not take it for the daemon. Paths therefore come in the environment.
pub(crate) const NAME: &str = "lock-guard";
/// The file in a daemon's directory that names the processes which were killed without a daemon.
const UNLOGGED: &str = "killed";
const POINT_VARIABLE: &str = "MOUNT_POINT";
const UNLOGGED_VARIABLE: &str = "UNLOGGED";
/// It includes the time that holders get after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(7);
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The arguments of a guard.
#[derive(Clone, clap::Args)]
pub(crate) struct Assignment {
    /// The filesystem's MAJOR:MINOR.
    device: String,
    /// The pid of the daemon.
    daemon: u32,
    /// What the guard can do here. `keepfs doctor` reads it from the command line.
    protection: Protection,
    /// The mount point.
    #[arg(skip = path_from(POINT_VARIABLE))]
    point: PathBuf,
    /// File for the messages that no daemon can log.
    #[arg(skip = path_from(UNLOGGED_VARIABLE))]
    unlogged: PathBuf,
}

fn path_from(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_default().into()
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
            protection: Protection::probe(),
            point: point.to_owned(),
            unlogged: std::path::absolute(registry.sibling(UNLOGGED))?,
        };

        let process = spawn(&assignment, &holdings, &registry)?;
        log::info!("{}: {}", point.display(), assignment.protection);

        let mut guard = Guard { process, assignment, holdings, registry };
        guard.await_name();
        Ok(guard)
    }

    /// Waits until the guard has left the daemon's session and has its name, by which `doctor` and
    /// `stop` find it.
    fn await_name(&mut self) {
        let deadline = Instant::now() + START_TIMEOUT;

        while processes::name(self.process.id()).as_deref() != Some(NAME)
            && !self.has_exited()
            && Instant::now() < deadline
        {
            std::thread::sleep(POLL_INTERVAL);
        }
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

    /// Has the guard end all holders, and waits for its exit. No lock is granted afterward.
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
    let protection = to.protection.to_possible_value().expect("no variant is skipped");
    let process = Command::new("/proc/self/exe")
        .arg0(NAME)
        .args([NAME, &to.device, &to.daemon.to_string(), protection.get_name()])
        .current_dir("/")
        .env_clear()
        .env(POINT_VARIABLE, &to.point)
        .env(UNLOGGED_VARIABLE, &to.unlogged)
        .stdin(holdings.file.try_clone()?)
        .stdout(holdings.watch_header()?)
        // A minimal container has no `/dev/null`.
        .stderr(Stdio::piped())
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
