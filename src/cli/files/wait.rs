//! `keepfs wait`: blocks until a path meets a condition.

use super::unfinished::{OPEN_FILE_DELAY, Unfinished};
use crate::cli::access::TargetArgs;
use crate::cli::access::watch::{EntryState, Resolution, WatchSource, is_unreachable};
use crate::cli::at;
use crate::cli::jobs::lock;
use crate::cli::jobs::runner::exit_code::{BUSY, UNAVAILABLE};
use crate::cli::print_error;
use crate::cli::time_limit::TimeLimit;
use crate::client::Detail;
use crate::error::Error;
use crate::node::CLAIMED;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Wait until a path exists, is removed, changes, or has given contents.
///
/// Returns immediately if the condition already holds, and otherwise as soon as any host makes it
/// true. It does not poll. PATH and its parent directories need not exist. If a writer still has
/// the file open, the wait goes on until that closes it, for at most 5 seconds.
#[derive(clap::Args)]
#[command(after_help = "\
A change between two invocations can be missed. To follow changes continuously, use `keepfs watch`.

Exit codes: 0 the condition holds; 75 the timeout expired; 77 no mount or no permission;
3 the cluster refuses this host permanently (revoked token, recovered cluster).

Examples:
  keepfs wait /keep/db/ready                              wait until the file exists
  keepfs wait /keep/services/web1 --gone --timeout 60
  keepfs wait /keep/deploy/state --content done
  touch /keep/start/$HOSTNAME; keepfs wait /keep/start --entries 3      wait for three hosts")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File or directory in a keepfs mount.
    path: PathBuf,
    #[command(flatten)]
    wanted: Condition,
    /// Give up after SECS seconds [default: wait indefinitely].
    #[arg(short = 'w', short_alias = 't', long, value_name = "SECS", value_parser = lock::seconds)]
    timeout: Option<Duration>,
    #[command(flatten)]
    site: TargetArgs,
}

#[derive(clap::Args)]
#[group(multiple = false)]
struct Condition {
    /// Wait until PATH exists (the default).
    #[arg(long)]
    exists: bool,
    /// Wait until PATH does not exist.
    #[arg(long)]
    gone: bool,
    /// Wait until the contents, attributes or directory entries of PATH change.
    #[arg(long)]
    changed: bool,
    /// Wait until the file's contents equal TEXT, ignoring trailing newlines.
    #[arg(long, value_name = "TEXT")]
    content: Option<OsString>,
    /// Wait until the directory has at least N entries, not counting a queue's `.claimed`.
    #[arg(long, value_name = "N")]
    entries: Option<usize>,
}

pub fn run(args: Args) -> Result<ExitCode, Error> {
    let code = wait(args).unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    Ok(ExitCode::from(code))
}

fn wait(mut args: Args) -> Result<u8, Error> {
    let limit = TimeLimit::new(args.timeout);
    let deadline = args.timeout.map(|timeout| Instant::now() + timeout);

    args.try_lookups(limit, || args.site.resolve(&args.path).ok());
    args.path = limit.enforce(&give_up, || args.site.resolve(&args.path))?;
    let detail = args.wanted.detail();
    let mut source = limit.enforce(&give_up, || args.site.tree().watch(&args.path, detail))?;

    let code = wait_on(&mut *source, &args, limit, deadline)
        .unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    limit.enforce(&|| code, || drop(source));
    Ok(code)
}

fn give_up() -> u8 {
    print_error("the cluster does not answer in time; `keepfs status` says why");
    BUSY
}

fn wait_on(
    source: &mut dyn WatchSource,
    args: &Args,
    limit: TimeLimit,
    deadline: Option<Instant>,
) -> Result<u8, Error> {
    let mut progress = Progress::default();
    let is_overdue = || deadline.is_some_and(|at| at <= Instant::now());

    loop {
        let is_last = is_overdue();
        if limit.enforce(&give_up, || progress.look(source, args, &is_overdue))? {
            return Ok(0);
        }

        let next_look = progress.unfinished.next_look().filter(|_| !is_overdue());
        if is_last || source.wait(next_look.or(deadline)).is_empty() && next_look.is_none() {
            return Ok(BUSY);
        }
        args.try_lookups(limit, || Some(args.path.clone()));
    }
}

impl Args {
    fn try_lookups(&self, limit: TimeLimit, path: impl FnOnce() -> Option<PathBuf>) {
        if !self.site.is_remote() {
            limit.try_lookups(&give_up, || drop(path().map(std::fs::metadata)));
        }
    }
}

/// What the earlier looks at the path have found.
#[derive(Default)]
struct Progress {
    initial: Option<PathState>,
    unfinished: Unfinished,
}

impl Progress {
    /// Looks at the path, and returns whether the wait has succeeded.
    fn look(
        &mut self,
        source: &mut dyn WatchSource,
        args: &Args,
        is_overdue: &dyn Fn() -> bool,
    ) -> Result<bool, Error> {
        let resolved = match source.resolve()? {
            Resolution::At(place) => Some(place),
            Resolution::Missing => None,
            Resolution::Unavailable => return Ok(false),
        };

        let mut candidate = self.initial;
        let satisfied = args.wanted.holds(source, resolved.as_deref(), &mut candidate);
        let satisfied = satisfied.map_err(Error::file("read", &args.path))?;
        // Discard the result if the mount disappeared: it may describe the underlying directory.
        if !source.is_stable() {
            return Ok(false);
        }

        self.initial = candidate;
        if !satisfied {
            self.unfinished.forget(&args.path);
            return Ok(false);
        }

        let is_open = || resolved.is_some_and(|it| source.is_being_written(&it));
        Ok(is_overdue() || !is_open() || !self.unfinished.holds_back(&args.path, OPEN_FILE_DELAY))
    }
}

/// The state that `--changed` compares. `None` if the path does not exist.
type PathState = Option<EntryState>;

impl Condition {
    /// Returns how much [`Condition::holds`] reads of the path.
    fn detail(&self) -> Detail {
        match (&self.content, self.entries) {
            (Some(_), _) => Detail::Whole,
            (_, Some(_)) => Detail::Listing,
            _ => Detail::Entry,
        }
    }

    /// Returns whether the condition holds. `resolved` is the path's target, or `None` if it does
    /// not exist. `initial` stores the first state seen, for `--changed`.
    fn holds(
        &self,
        source: &dyn WatchSource,
        resolved: Option<&Path>,
        initial: &mut Option<PathState>,
    ) -> io::Result<bool> {
        if self.gone {
            return Ok(resolved.is_none());
        }
        if self.changed {
            let current = resolved.and_then(|place| source.stat(place).ok());
            return Ok(*initial.get_or_insert(current) != current);
        }
        let Some(resolved) = resolved else { return Ok(false) };
        let result = match (&self.content, self.entries) {
            (Some(text), _) => source.read(resolved).map(|content| content_equals(&content, text)),
            (_, Some(entries)) => source
                .list(resolved)
                .map(|names| names.iter().filter(|name| *name != CLAIMED).count() >= entries),
            _ => Ok(true),
        };
        match result {
            Err(error) if is_unreachable(&error) => Ok(false),
            result => result,
        }
    }
}

/// Returns whether `content` equals `text` after trailing newlines are removed, as in `$(cat
/// FILE)`.
fn content_equals(content: &[u8], text: &OsStr) -> bool {
    let newlines = content.iter().rev().take_while(|byte| **byte == b'\n').count();
    content[..content.len() - newlines] == *text.as_encoded_bytes()
}
