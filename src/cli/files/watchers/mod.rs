//! `keepfs watchers`: lists the watchers of a path, and waits until they have applied it.
//!
//! Each watcher records a hash of the entries for which its command has run (`watch/recorder.rs`).
//! This command computes the same hash from the tree (`survey`), so no clock is involved, and a
//! result counts only for the version that it was for.

mod rollout;
mod survey;

use crate::cli::access::TargetArgs;
use crate::cli::jobs::lock;
use crate::cli::jobs::runner::exit_code::UNAVAILABLE;
use crate::cli::time_limit::TimeLimit;
use crate::cli::{at, print, print_error};
use crate::error::Error;
use crate::report::{rows, text};
use crate::util::{escape, threads};
use crossbeam_channel::{Receiver, Sender};
use nix::unistd::User;
use rollout::Rollout;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use survey::{Row, Version, survey};

/// The least pause between two surveys. A slow one is followed by a pause of its own length.
const PAUSE: Duration = Duration::from_millis(100);
const NO_ANSWER: &str = "the cluster did not answer in time";

/// List the watchers of a path with their results, or wait until all have applied it.
///
/// Lists each `keepfs watch` with a command that a change at or below PATH can start. A watcher is
/// `current` once its command has run for all changes to its path since it started, and `behind`
/// until then.
#[derive(clap::Args)]
#[command(after_help = "\
A watcher that is stopped, or that may not write to /.watchers, is not listed. Give --hosts, so that
it cannot be overlooked.

Exit codes with --wait: 0 all watchers are current and none has failed; 1 one has failed, has ended
or cannot be checked, there is none, or the time ran out; 77 no mount or no quorum.

Examples:
  keepfs watchers /keep/config
  keepfs file publish ./nginx /keep/config/nginx
  keepfs watchers --wait --hosts 4 /keep/config/nginx || keepfs undo /keep/config/nginx")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File or directory in a keepfs mount [default: the whole tree].
    path: Option<PathBuf>,
    /// Wait until all watchers are current, and fail unless all have succeeded.
    #[arg(long)]
    wait: bool,
    /// Also wait until there are watchers on at least N hosts.
    #[arg(long, value_name = "N", requires = "wait")]
    hosts: Option<usize>,
    /// Give up after SECS seconds, or a duration such as 10m.
    #[arg(short = 'w', short_alias = 't', long, value_name = "SECS", requires = "wait")]
    #[arg(default_value = "300", value_parser = positive)]
    timeout: Duration,
    /// Consider only the watchers of this user, given by name or number.
    #[arg(long, value_name = "USER", value_parser = uid)]
    user: Option<u32>,
    /// Print a JSON array.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

fn positive(text: &str) -> Result<Duration, String> {
    let timeout = lock::seconds(text)?;
    if timeout.is_zero() { Err("it must be longer than 0".into()) } else { Ok(timeout) }
}

fn uid(text: &str) -> Result<u32, String> {
    let named = || Some(User::from_name(text).ok()??.uid.as_raw());
    text.parse().ok().or_else(named).ok_or_else(|| "this host has no such user".into())
}

type Surveyed = Result<Vec<Row>, Error>;

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let code = list(args).unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    Ok(ExitCode::from(code))
}

fn list(args: &Args) -> Result<u8, Error> {
    let deadline = Instant::now() + args.timeout;
    let limit = TimeLimit::Until(deadline);
    let give_up = || {
        print_error(NO_ANSWER);
        1
    };

    let find = || args.path.as_ref().map_or_else(|| args.site.root(), |it| args.site.resolve(it));
    if !args.site.is_remote() {
        limit.try_lookups(&give_up, || drop(find().map(std::fs::metadata)));
    }
    let path = limit.enforce(&give_up, find)?;

    let hosts = args.hosts.unwrap_or(0);
    let surveys = start_surveys(args.site.clone(), path.clone())?;

    let mut rollout: Option<Rollout> = None;
    while let Ok(rows) = surveys.recv_deadline(deadline) {
        let mut rows = rows?;
        rows.retain(|row| args.user.is_none_or(|uid| uid == row.watcher.uid));

        let rollout = rollout.get_or_insert_default();
        rollout.update(rows);
        if !args.wait || rollout.is_over(hosts) {
            break;
        }
    }

    let faults = match &rollout {
        Some(rollout) => {
            print(if args.json { json(&rollout.rows) } else { table(&rollout.rows) }.as_bytes())?;
            if args.wait { rollout.faults(hosts) } else { Vec::new() }
        }
        None => vec![NO_ANSWER.into()],
    };
    if !faults.is_empty() {
        print_error(format_args!("{}: {}", escape::line(path.display()), faults.join("; ")));
    }
    Ok(u8::from(!faults.is_empty()))
}

/// Surveys on a thread, because a mount without a quorum may not answer before the timeout.
fn start_surveys(site: TargetArgs, path: PathBuf) -> Result<Receiver<Surveyed>, Error> {
    let (sender, surveys) = crossbeam_channel::bounded(0);
    threads::detach("survey", move || {
        if let Err(error) = send_surveys(&site, &path, &sender) {
            let _ = sender.send(Err(error));
        }
    })?;
    Ok(surveys)
}

fn send_surveys(site: &TargetArgs, path: &Path, sender: &Sender<Surveyed>) -> Result<(), Error> {
    let place = site.place_of(path)?;
    let mut access = site.to_list_watchers(&place)?;
    access.catch_up()?;

    loop {
        let started = Instant::now();
        if sender.send(Ok(survey(&mut *access, &place.in_tree)?)).is_err() {
            return Ok(());
        }
        std::thread::sleep(started.elapsed().max(PAUSE));
    }
}

impl Version {
    fn word(self) -> &'static str {
        match self {
            Version::Current => "current",
            Version::Behind => "behind",
            Version::Unknown => "unknown",
            Version::Ended => "ended",
        }
    }
}

fn table(rows: &[Row]) -> String {
    let name = |uid: u32| Some((uid, User::from_uid(uid.into()).ok()??.name));
    let uids = BTreeSet::from_iter(rows.iter().map(|row| row.watcher.uid));
    let names = BTreeMap::from_iter(uids.into_iter().filter_map(name));

    text::table(&["HOST", "USER", "PATH", "VERSION", "RESULT"], rows, |row| {
        let watcher = &row.watcher;
        let mut path = PathBuf::from(&watcher.record.path);
        path.extend(watcher.is_private.then_some("(private)"));

        vec![
            watcher.host.clone(),
            names.get(&watcher.uid).cloned().unwrap_or_else(|| watcher.uid.to_string()),
            text::escaped(path.as_os_str().as_encoded_bytes()),
            row.version.word().into(),
            match row.code() {
                None if watcher.is_private => "unknown".into(),
                None => "not run".into(),
                Some(0) => "ok".into(),
                Some(code) => format!("failed with exit code {code}"),
            },
        ]
    })
}

fn json(rows: &[Row]) -> String {
    rows::json(&Vec::from_iter(rows.iter().map(|row| {
        let watcher = &row.watcher;
        serde_json::json!({
            "host": watcher.host,
            "uid": watcher.uid,
            "pid": watcher.record.pid,
            "path": (!watcher.is_private).then_some(&watcher.record.path),
            "recursive": watcher.record.recursive,
            "version": row.version.word(),
            "code": row.code(),
        })
    })))
}
