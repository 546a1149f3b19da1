//! `keepfs lock`: runs a command for exactly as long as it holds a cluster-wide lock.

use super::online::Online;
use super::runner::exit_code::{BUSY, LOST, UNAVAILABLE};
use super::runner::{
    self, InheritedSignals, JobOutcome, LeaseArgs, Leftovers, LockLoss, LockRequest, Ownership,
    Task,
};
use crate::cli::access::{Attribute, JobAccess, TargetArgs};
use crate::cli::at;
use crate::cli::print_error;
use crate::cli::time_limit::TimeLimit;
use crate::config;
use crate::error::Error;
use crate::limits::SLOTS_MAX;
use crate::util::units;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Lower bound on the time for connecting. A socket takes no timeout of zero.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// Run a command while holding a cluster-wide lock.
///
/// This takes the same lock as `flock PATH` and waits in the same queue. The options of flock(1)
/// have the same meaning here.
///
/// The lock is held until the command and all its descendants have exited. If this host loses the
/// lock or keepfs itself is killed, they are terminated before another host can acquire it. If PATH
/// is removed, renamed or replaced, the next job still waits for this one.
#[derive(clap::Args, Clone)]
#[command(after_help = "\
The command's environment contains:
  KEEPFS_LOCK    the locked path
  KEEPFS_TOKEN   a fencing token that increases with each grant; other services can use it to \
                 reject late requests from a previous holder

Exit codes: that of the command, or
  3    with --cluster: the cluster refuses this host permanently (revoked token, recovered cluster)
  75   the lock is held by another process (with -n or -w; -E sets another code)
  76   the lock was lost: the command was terminated or not started
  77   the lock is unavailable: no mount, no daemon, no quorum or no permission
  126  the command cannot be executed
  127  the command was not found

Examples:
  keepfs lock /keep/jobs/nightly.lck /usr/local/bin/nightly --full
  keepfs lock /keep/jobs/x.lck -n -- rsync -a /srv/ backup:/srv/ || echo busy or failed
  keepfs lock /keep/jobs/x.lck -w 60 -c 'cd /srv && make >make.log'
  keepfs lock /keep/lock/heavy --slots 3 -- ./crunch       up to three at a time in the cluster
  keepfs lock /keep/gpu/0 --any-of /keep/gpu/1 -- sh -c './train ${KEEPFS_LOCK##*/}'")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File or lock directory to lock, in a keepfs mount. A missing file is created.
    path: PathBuf,
    /// Take a shared lock on the file.
    #[arg(short, long)]
    shared: bool,
    /// Take an exclusive lock (the default).
    #[arg(short = 'x', short_alias = 'e', long, conflicts_with = "shared")]
    exclusive: bool,
    /// Fail instead of waiting if the lock is held.
    #[arg(short, long, visible_alias = "nb", alias = "no-wait")]
    nonblock: bool,
    /// Fail if the lock is not acquired within SECS seconds, such as 1.5 [default: wait
    /// indefinitely].
    #[arg(short = 'w', long, visible_alias = "wait", value_name = "SECS", value_parser = seconds)]
    timeout: Option<Duration>,
    /// Wait while there is no mount, no daemon or no quorum, instead of exiting with 77. -w limits
    /// this wait too.
    #[arg(long)]
    wait_online: bool,
    /// Exit code if -n or -w fails because the lock is held.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = BUSY)]
    conflict_exit_code: u8,
    /// Release the lock when the command itself exits. Processes that it leaves behind keep running
    /// without the lock.
    #[arg(short = 'o', long)]
    close: bool,
    /// Run LINE with $SHELL -c instead of running COMMAND.
    #[arg(short = 'c', long = "command", value_name = "LINE", conflicts_with = "argv")]
    line: Option<OsString>,
    /// Seconds that the command gets to exit when it must stop, before it is killed. Limited to a
    /// quarter of the session timeout if the lock is lost, and to two seconds if the daemon stops.
    #[arg(long, value_name = "SECS", default_value = "10", value_parser = seconds)]
    grace: Duration,
    #[command(flatten)]
    lease: LeaseArgs,
    /// Allow up to N holders, at most 1000. PATH becomes a lock directory with N slots, and is
    /// created if it is missing.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SLOTS_MAX.into()))]
    slots: Option<u32>,
    /// Lock the first of PATH and these paths that becomes free.
    #[arg(long, value_name = "PATH", num_args = 1.., conflicts_with = "slots")]
    any_of: Vec<PathBuf>,
    #[command(flatten)]
    site: TargetArgs,
    /// Command to run, with its arguments.
    #[arg(value_name = "COMMAND", required_unless_present = "line", trailing_var_arg = true)]
    argv: Vec<OsString>,
}

/// Parses a number of seconds, which may have a fraction, or a duration such as `1h30m`.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 =
        text.parse().or_else(|_| units::duration(text).map(|it| it.as_secs_f64()))?;
    // Cap at a century, so that adding the duration to a clock cannot overflow.
    let seconds = seconds.clamp(f64::MIN, 100.0 * 365.0 * 86_400.0);
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

pub fn run(args: Args) -> Result<ExitCode, Error> {
    let code = run_locked(&args).unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    Ok(ExitCode::from(code))
}

fn run_locked(args: &Args) -> Result<u8, Error> {
    // With `--wait-online`, `-n` only skips a lock that is held.
    let is_impatient = args.nonblock && !args.wait_online;
    let limit = TimeLimit::new(args.timeout.or(is_impatient.then_some(Duration::ZERO)));
    let give_up = || runner::report_no_answer(&args.path, None);

    let is_duration = args.path.to_str().is_some_and(|word| seconds(word).is_ok());
    let is_inside = || args.site.resolve(&args.path).and_then(|it| args.site.check_inside(&it));
    if args.lease.pause && is_duration && limit.enforce(&give_up, is_inside).is_err() {
        let path = args.path.display();
        return Err(Error::Other(format!(
            "{path} is not in a keepfs mount; --pause takes no value"
        )));
    }

    let signals = InheritedSignals::of_job();
    let attempt = || attempt(args, limit, signals);
    let outcome = match args.wait_online {
        true => Online::new(&args.site, &args.path, args.timeout).run(attempt)?,
        false => attempt()?,
    };

    Ok(match outcome {
        JobOutcome::Exited(code) | JobOutcome::Failed(code) => code,
        JobOutcome::Busy => args.conflict_exit_code,
        JobOutcome::Lost { path, loss, started } => {
            print_error(lost_message(&path, loss, started));
            LOST
        }
    })
}

fn attempt(given: &Args, limit: TimeLimit, signals: InheritedSignals) -> Result<JobOutcome, Error> {
    let give_up = || runner::report_no_answer(&given.path, None);
    if !given.site.is_remote() {
        limit.try_lookups(&give_up, || given.look_up());
    }

    let args = limit.enforce(&give_up, || given.resolved())?;
    let connect_timeout = limit.left().map(|left| left.max(MIN_TIMEOUT));
    let access = args.site.to_lock(&args.given_paths(), connect_timeout)?;
    let request = LockRequest {
        paths: limit.enforce(&give_up, || args.paths(&*access))?,
        shared: args.shared,
        ownership: Ownership::Any,
        directory: None,
        waits: !args.nonblock && args.timeout != Some(Duration::ZERO),
        limit,
        access,
    };

    let leftovers = match args.close {
        true => |_| Leftovers::ReleaseLock,
        false => |_| Leftovers::KeepLock,
    };
    let task = Task {
        command: args.command(),
        grace: args.grace,
        leftovers,
        inherits_lock: !args.close,
        needs_name: false,
        pauses: args.lease.pause,
        signals,
    };

    let outcome = runner::run(&request, &task, &mut ())?;
    if outcome == JobOutcome::Busy {
        let paths = args.given_paths();
        let report = |holder| {
            print_error(busy_message(&paths, holder));
            args.conflict_exit_code
        };
        let holder = || paths.iter().find_map(|it| request.access.attribute(it, Attribute::Holder));
        report(limit.enforce(&|| report(None), holder));
    }
    Ok(outcome)
}

impl Args {
    /// Returns these arguments with the paths that they stand for.
    fn resolved(&self) -> Result<Args, Error> {
        let path = self.site.resolve(&self.path)?;
        let any_of = self.any_of.iter().map(|it| self.site.resolve(it));
        Ok(Args { path, any_of: any_of.collect::<Result<_, _>>()?, ..self.clone() })
    }

    /// Looks up each path, and a ticket in it if it is a directory.
    fn look_up(&self) {
        for path in self.resolved().iter().flat_map(Args::given_paths) {
            let _ = path.join(ticket_name()).symlink_metadata();
        }
    }

    /// Returns the paths given on the command line.
    fn given_paths(&self) -> Vec<PathBuf> {
        std::iter::once(&self.path).chain(&self.any_of).cloned().collect()
    }

    /// Returns the paths to lock. A lock directory is replaced by this process's ticket in it. With
    /// `--slots`, sets up the lock directory first.
    fn paths(&self, access: &dyn JobAccess) -> Result<Vec<PathBuf>, Error> {
        if let Some(slots) = self.slots {
            access.make_lock(&self.path, slots)?;
        }

        let has_tickets = |path: &Path| access.attribute(path, Attribute::Slots).is_some();
        let ticket = ticket_name();
        let locked = |path: PathBuf| match has_tickets(&path) {
            true => path.join(&ticket),
            false => path,
        };
        let paths: Vec<PathBuf> = self.given_paths().into_iter().map(locked).collect();
        if self.shared && paths.iter().filter_map(|path| path.parent()).any(has_tickets) {
            print_error("-s has no effect in a lock directory: each holder takes one of its slots");
        }
        Ok(paths)
    }

    fn command(&self) -> Vec<OsString> {
        match &self.line {
            Some(line) => shell(line),
            None => self.argv.clone(),
        }
    }
}

fn ticket_name() -> String {
    format!("{}.{}", config::host_name(), std::process::id())
}

/// Returns the command that runs `line` in the user's shell.
fn shell(line: &OsString) -> Vec<OsString> {
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
    vec![shell.unwrap_or_else(|| "/bin/sh".into()), "-c".into(), line.clone()]
}

/// Returns the message for a lost lock. `started` is whether the command had been started.
pub fn lost_message(path: &Path, loss: LockLoss, started: bool) -> String {
    let command = if started { "was terminated" } else { "was not started" };
    let cause = match loss {
        // Before a fencing token is granted, the cause of the loss is unknown.
        LockLoss::Session if !started => "lost",
        LockLoss::Session => {
            "given up, because the cluster did not renew this host's lease in time"
        }
        LockLoss::Superseded => "lost with this host's session",
        LockLoss::Daemon => "lost with this host's daemon",
        LockLoss::Broken => "broken",
        LockLoss::Displaced => "released, because its file was removed, renamed or replaced",
    };
    format!("the lock on {} was {cause}; the command {command}", path.display())
}

/// Returns the message for a busy lock.
fn busy_message(paths: &[PathBuf], holder: Option<String>) -> String {
    let who = holder.map_or(String::new(), |who| format!(" by {who}"));
    let path = paths[0].display();
    match paths.len() {
        1 => format!("{path} is locked{who}; `keepfs locks` shows the queue"),
        count => format!("{path} and the {} others are all locked, one{who}", count - 1),
    }
}
