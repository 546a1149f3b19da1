//! `keepfs elect`: leader election that keeps a command running on one host of the cluster.
//!
//! The leader is the holder of an exclusive lock on the election's file.

use super::online::Online;
use super::runner::exit_code::{LOST, UNAVAILABLE};
use super::runner::{
    self, InheritedSignals, JobHooks, JobOutcome, LeaseArgs, Leftovers, LockRequest, Lockable,
    Ownership, Task,
};
use super::{job_files, lock};
use crate::cli::access::TargetArgs;
use crate::cli::print_error;
use crate::error::Error;
use crate::util::statvfs::statvfs;
use rustix::fs::StatVfsMountFlags;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Delay before campaigning again after a failure. It doubles each time, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// An attempt that waited or ran for this long resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// Keep a command running on one elected host of the cluster.
///
/// Start this on every host. The leader runs the command and the others stand by. If the leader
/// dies or loses contact with the cluster, or its command fails, the next host takes over once all
/// of the previous leader's processes have exited. The file elect/NAME in the mount shows the
/// current leader.
#[derive(clap::Args)]
#[command(after_help = "\
If the command exits with 0, this host resigns: `keepfs elect` exits and another host takes over. If
the command fails, the next leader starts it, and this host campaigns again after a delay of 1 to 30
seconds. After SIGTERM or Ctrl-C, `keepfs elect` exits regardless of the command's result.

SIGHUP, SIGUSR1 and SIGUSR2 are forwarded to the command only. A host on standby ignores them.

The command's environment contains KEEPFS_TOKEN, a fencing token that increases with each leader.
Other services can use it to reject late requests from a previous leader.

Examples:
  keepfs elect scheduler -- /usr/local/bin/scheduler       run as a service on every host
  cat /keep/elect/scheduler
    host=web1 pid=4711 since=2026-12-17T02:00:00Z token=1234")]
pub struct Args {
    /// Name of the election. A name with a slash is the path of a file in a mount to use instead of
    /// elect/NAME.
    name: PathBuf,
    #[command(flatten)]
    site: TargetArgs,
    /// Seconds that the command gets to exit when it must stop, before it is killed.
    #[arg(long, value_name = "SECS", default_value = "10", value_parser = lock::seconds)]
    grace: Duration,
    #[command(flatten)]
    lease: LeaseArgs,
    /// Command to run, with its arguments.
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    argv: Vec<OsString>,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let signals = InheritedSignals::of_service();
    let mut request = match lock_request(args) {
        Ok(wanted) => wanted,
        Err(error) => return Ok(ExitCode::from(crate::cli::report(&error, UNAVAILABLE))),
    };
    let leftovers = |_| Leftovers::Terminate;
    let task = Task {
        command: args.argv.clone(),
        grace: args.grace,
        inherits_lock: true,
        needs_name: true,
        pauses: args.lease.pause,
        leftovers,
        signals,
    };
    let (mut backoff, mut leadership) = (BACKOFF_MIN, Leadership { is_stopping: false });
    let online = Online::new(&args.site, &request.paths[0], None);
    loop {
        let began = Instant::now();
        let reason = match campaign(args, &mut request, &task, &mut leadership) {
            Ok(JobOutcome::Exited(code) | JobOutcome::Failed(code)) if leadership.is_stopping => {
                return Ok(ExitCode::from(code));
            }
            Ok(JobOutcome::Lost { .. }) if leadership.is_stopping => {
                return Ok(ExitCode::from(LOST));
            }
            Ok(JobOutcome::Exited(0)) => return Ok(ExitCode::SUCCESS),
            Ok(JobOutcome::Exited(code)) => format!("the command failed with exit code {code}"),
            Ok(JobOutcome::Lost { path, loss, started }) => {
                lock::lost_message(&path, loss, started)
            }
            Ok(JobOutcome::Failed(code)) if code != LOST && code != UNAVAILABLE => {
                return Ok(ExitCode::from(code));
            }
            Ok(JobOutcome::Failed(_) | JobOutcome::Busy) => "cannot acquire the leadership".into(),
            Err(refusal @ Error::Refused(_)) => return Err(refusal),
            Err(error) => error.to_string(),
        };
        backoff = if began.elapsed() > BACKOFF_RESET_AFTER { BACKOFF_MIN } else { backoff };
        let name = args.name.display();
        print_error(format_args!("{name}: {reason}; campaigning again in {} s", backoff.as_secs()));
        std::thread::sleep(backoff);

        backoff = match online.wait() {
            Ok(true) => BACKOFF_MIN,
            Ok(false) => BACKOFF_MAX.min(backoff * 2),
            Err(error) => return Ok(ExitCode::from(crate::cli::report(&error, UNAVAILABLE))),
        };
        if !args.site.is_remote() && is_read_only(&request.paths[0]) {
            let path = request.paths[0].display();
            print_error(format_args!("{path} is mounted read-only; restart this service"));
            return Ok(ExitCode::from(UNAVAILABLE));
        }
    }
}

/// Returns whether the file's mount is read-only, as it is for a hardened service that has lost the
/// bind mount of its directory. Only a restart gives it a new one.
fn is_read_only(file: &Path) -> bool {
    let filesystem = file.ancestors().take(2).find_map(|path| statvfs(path).ok());
    filesystem.is_some_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Fails if this user may not write the file. Waiting for the leadership would not change that.
fn lock_request(args: &Args) -> Result<LockRequest, Error> {
    let request = job_files::request(&args.site, "elect", &args.name, Ownership::Own, |_| None)?;
    request.access.check_writable(&request.paths[0])?;
    Ok(request)
}

/// Waits for the leadership and runs the command for one term. Starts a new agent first if the
/// previous one has exited.
fn campaign(
    args: &Args,
    request: &mut LockRequest,
    task: &Task,
    leadership: &mut Leadership,
) -> Result<JobOutcome, Error> {
    if request.access.is_gone() {
        *request = lock_request(args)?;
    }
    runner::run(request, task, leadership)
}

/// Job hooks that record the leader in the election's file for the duration of its term.
struct Leadership {
    /// Whether this host was told to stop, and so does not campaign again.
    is_stopping: bool,
}

impl JobHooks for Leadership {
    fn before(&mut self, file: &Lockable, token: u64) -> Result<Option<u8>, Error> {
        file.check_owner(Ownership::Own)?;
        let since = file.touch()?.strftime("%FT%TZ").to_string();
        let (host, process) = job_files::holder(file);
        file.write(&format!("host={host} pid={process} since={since} token={token}\n"))?;
        Ok(None)
    }

    fn after(&mut self, file: &Lockable, _: u8) -> Result<(), Error> {
        file.write("")
    }

    fn on_stop_signal(&mut self) {
        self.is_stopping = true;
    }
}
