//! `keepfs once`: a periodic job that every host starts and only one host runs.
//!
//! Each invocation locks the job's file and reads the runs recorded in it. It runs the command only
//! if no recorded run covers its period.

mod period;
mod users;

use super::online::Online;
use super::runner::exit_code::{LOST, UNAVAILABLE};
use super::runner::{
    self, InheritedSignals, JobHooks, JobOutcome, LeaseArgs, Leftovers, LockRequest, Lockable,
    Ownership, Task, now,
};
use super::{job_files, lock};
use crate::cli::access::{Attribute, JobAccess, TargetArgs};
use crate::cli::print_error;
use crate::client::Role;
use crate::cluster::job_runs::{self, Records, Run};
use crate::error::Error;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use period::Period;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use users::JobFiles;

/// Run a command once per period, on one host of the cluster.
///
/// Start this on every host, from cron or a timer. One host runs the command; the others wait for
/// it to finish and exit with its exit code.
///
/// The cluster's clock determines the current period. Hours, days, weeks and months follow this
/// host's time zone. The file once/NAME in the mount has one line per run, with the host, the times
/// and the exit code.
#[derive(clap::Args)]
#[command(after_help = "\
A run that failed, or whose host died, still counts as the period's run. With --retry it does not,
and a waiting host or the next invocation runs the command again. Processes left behind by a failed
run are terminated first. If a run takes longer than a period, all invocations that waited for it
share one further run.

Exit codes: that of the command, wherever it ran; 76 if the host that ran it died or lost the lock;
77 if there is no mount, no daemon or no quorum, or if the time zone is unknown.

Examples:
  keepfs once report --per day -- /usr/local/bin/report     in the crontab of every host
  keepfs once renew-certificates --per week --retry -- certbot renew
  keepfs once cleanup --per 6h --quiet -- find /srv/tmp -mtime +1 -delete
  tail -n 1 /keep/once/report
    started=2026-12-17T02:00:00Z host=web1 ended=2026-12-17T02:04:11Z code=0")]
pub struct Args {
    /// Name of the job. A name with a slash is the path of a file in a mount to use instead of
    /// once/NAME.
    name: PathBuf,
    /// Length of the period: hour, day, week, month, or a duration such as 90s, 15m, 6h, 2d or
    /// 3months.
    #[arg(long, visible_alias = "period", value_name = "PERIOD")]
    per: Period,
    /// Run the command again if it failed in this period.
    #[arg(long)]
    retry: bool,
    /// Time after the last start from which the status calls the job overdue, or `never` [default:
    /// two periods]. Give 4d to a daily job that pauses on weekends.
    #[arg(long, value_name = "DURATION", value_parser = overdue)]
    overdue: Option<Duration>,
    /// Wait while there is no mount, no daemon or no quorum, until the period ends, instead of
    /// exiting with 77.
    #[arg(long)]
    wait_online: bool,
    /// Do not report which host ran the command.
    #[arg(short, long)]
    quiet: bool,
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

fn overdue(text: &str) -> Result<Duration, String> {
    match text.parse::<Period>() {
        Ok(period) => Ok(Duration::from_secs(period.seconds())),
        Err(_) if text.eq_ignore_ascii_case("never") => Ok(Duration::MAX),
        Err(_) => Err("expected `never`, or a duration such as 36h or 4d".into()),
    }
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let code = run_once(args).unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    Ok(ExitCode::from(code))
}

fn run_once(args: &Args) -> Result<u8, Error> {
    let invoked_at = now();
    let signals = InheritedSignals::of_job();
    let zone = period::local_zone()?;
    let attempt = || attempt(args, invoked_at, signals, zone.clone());

    let outcome = if args.wait_online {
        let (_, end) = args.per.for_start_time(Timestamp::now(), &zone)?;
        // A name has nothing to do with the working directory, which may be in another mount.
        let path =
            if job_files::is_path(&args.name) { &args.name } else { std::path::Path::new("/") };
        Online::new(&args.site, path, Some(between(Timestamp::now(), end))).run(attempt)?
    } else {
        attempt()?
    };

    Ok(match outcome {
        JobOutcome::Exited(code) | JobOutcome::Failed(code) => code,
        JobOutcome::Busy => UNAVAILABLE,
        JobOutcome::Lost { path, loss, started } => {
            print_error(lock::lost_message(&path, loss, started));
            LOST
        }
    })
}

fn attempt(
    args: &Args,
    invoked_at: Duration,
    signals: InheritedSignals,
    zone: TimeZone,
) -> Result<JobOutcome, Error> {
    let mut request = job_files::request(
        &args.site,
        "once",
        &args.name,
        Ownership::OwnOrUsers,
        users::also_read,
    )?;
    check_directory_role(&request.paths[0], &*request.access)?;

    let files = JobFiles::of(request.paths[0].clone(), &*request.access);
    files.check_readable()?;
    request.paths = vec![files.own.clone()];

    let leftovers = |code| if code == 0 { Leftovers::ReleaseLock } else { Leftovers::Terminate };
    let (command, grace) = (args.argv.clone(), args.grace);
    let task = Task {
        command,
        grace,
        inherits_lock: true,
        needs_name: false,
        pauses: args.lease.pause,
        leftovers,
        signals,
    };
    let mut once = Once { args, request: &request, files, zone, invoked_at, running: None };
    runner::run(&request, &task, &mut once)
}

/// Writes a job's file. In a full tree, the oldest runs give way, and the file keeps its size so
/// that the end of this run has room too.
fn save(file: &Lockable, records: &Records) -> Result<(), Error> {
    let size = file.read()?.len();

    match file.write(&records.text()) {
        Err(error) if matches!(error.errno(), libc::ENOSPC | libc::EDQUOT) => {
            file.write(&records.text_of_size(size).ok_or(error)?)
        }
        written => written,
    }
}

/// Fails if the parent directory's role would delete or rename the job's file, and so lose its
/// records.
fn check_directory_role(path: &Path, access: &dyn JobAccess) -> Result<(), Error> {
    let parent = path.parent().unwrap_or(path);
    let role = access.attribute(parent, Attribute::Role);
    let unsuitable = [Role::Lock, Role::Barrier, Role::Ephemeral, Role::Sequential].map(Role::name);
    match role.as_deref() {
        Some(role) if unsuitable.contains(&role) => Err(Error::Other(format!(
            "{} has the role {role}, so the record of the job's runs would be lost; use a file \
             in another directory",
            parent.display()
        ))),
        _ => Ok(()),
    }
}

/// Job hooks that decide, under the lock, whether to run the command, and record the run.
struct Once<'a> {
    args: &'a Args,
    request: &'a LockRequest,
    files: JobFiles<'a>,
    zone: TimeZone,
    /// The time of this invocation, by the local clock.
    invoked_at: Duration,
    running: Option<Running>,
}

/// A run in progress on this host.
struct Running {
    run: Run,
    /// The start of the run, by the local clock.
    began: Duration,
}

impl JobHooks for Once<'_> {
    fn must_wait(&self, token: u64) -> bool {
        self.files.is_running_elsewhere(token)
    }

    fn before(&mut self, file: &Lockable, _: u64) -> Result<Option<u8>, Error> {
        let user = file.check_owner(self.request.ownership)?;
        self.files.share_new()?;
        self.record_period(file.path());

        loop {
            let (waited, time) = (now() - self.invoked_at, file.touch()?);
            let mut records = Records::parse(&file.read()?);
            let invoked_at = time.checked_sub(waited).unwrap_or(time);
            if let Some(last) = self.covering_run(&records, invoked_at, time)? {
                if let Some(user) = user.filter(|_| !users::is_interactive()) {
                    return Err(Error::Other(format!(
                        "not run again: {}, according to {}, which user {user} can write; remove \
                         that file if this job belongs to root",
                        self.describe(&last),
                        file.path().display(),
                    )));
                }
                self.report(format_args!("not run again: {}", self.describe(&last)));
                return Ok(Some(last.code.unwrap_or(LOST)));
            }
            let (first, _) = self.args.per.for_start_time(time, &self.zone)?;
            if time < first {
                std::thread::sleep(between(time, first));
                continue;
            }
            let ((host, _), started) =
                (job_files::holder(file), job_runs::seconds(time).max(first));
            let run = Run { started, host, ended: None, code: None };
            records.add(run.clone());
            save(file, &records)?;
            let began = now().saturating_sub(between(started, time));
            self.running = Some(Running { run, began });
            return Ok(None);
        }
    }

    fn after(&mut self, file: &Lockable, code: u8) -> Result<(), Error> {
        let Some(Running { mut run, began }) = self.running.take() else {
            return Ok(());
        };
        run.ended = run.started.checked_add(now().saturating_sub(began)).ok();
        run.code = Some(code);
        // If the file was deleted, record the run in its replacement, where the waiting invocations
        // will look.
        let replacement =
            if file.is_at_path() == Some(true) { None } else { self.request.open()?.pop() };
        let file = replacement.as_ref().unwrap_or(file);
        let mut records = Records::parse(&file.read()?);
        records.complete(run.clone());
        let written = save(file, &records);
        self.report(format_args!("run here: {}", self.describe(&run)));
        written
    }
}

impl Once<'_> {
    /// Lets the status tell when the job is overdue. A failure does not keep it from running.
    fn record_period(&self, path: &Path) {
        let access = &self.request.access;
        let record = |name, seconds: u64| {
            let recorded = access.attribute(path, name).and_then(|it| it.parse().ok());
            if recorded.unwrap_or(0) != seconds
                && let Err(error) = access.set_seconds(path, name, seconds)
            {
                print_error(Error::file("record the period of", path)(error));
            }
        };

        record(Attribute::Period, self.args.per.seconds());
        record(Attribute::Overdue, self.args.overdue.unwrap_or_default().as_secs());
    }

    /// Returns the recorded run that makes an invocation at `invoked_at` unnecessary, if any.
    ///
    /// That is a run of the same period or, after an overrun, of a later one. Invocations that
    /// queued up therefore share one run. With `--retry`, only a successful run counts.
    fn covering_run(
        &self,
        own: &Records,
        invoked_at: Timestamp,
        time: Timestamp,
    ) -> Result<Option<Run>, Error> {
        let (first, next) = self.args.per.for_start_time(invoked_at, &self.zone)?;
        let (_, end) = self.args.per.for_start_time(time, &self.zone)?;
        let others = self.files.other_records();
        let last = |(from, to)| {
            let runs = others.iter().chain([own]).filter_map(|it| it.last_between(from, to));
            runs.max_by_key(|run| run.started)
        };
        let mut candidates = [(first, next), (next, end)].into_iter().filter_map(last);
        Ok(candidates.find(|run| run.code == Some(0) || !self.args.retry).cloned())
    }

    /// Prints a message about the job to standard error, unless `--quiet` was given.
    fn report(&self, message: std::fmt::Arguments<'_>) {
        if !self.args.quiet {
            print_error(format_args!("{}: {message}", self.args.name.display()));
        }
    }

    /// Describes where and when `run` happened, and its result.
    fn describe(&self, run: &Run) -> String {
        let time = |at: Timestamp| at.to_zoned(self.zone.clone()).strftime("%F %T %Z").to_string();
        let started = format!("started by {} at {}", run.host, time(run.started));
        match (run.ended, run.code) {
            (Some(ended), Some(0)) => format!("done by {} at {}", run.host, time(ended)),
            (Some(ended), Some(code)) => {
                format!("{started}, failed at {} with exit code {code}", time(ended))
            }
            _ => format!("{started}, and never finished: that host died or lost the lock"),
        }
    }
}

/// Returns the time from `from` to `to`, or zero if `to` is earlier.
fn between(from: Timestamp, to: Timestamp) -> Duration {
    Duration::try_from(to.duration_since(from)).unwrap_or_default()
}
