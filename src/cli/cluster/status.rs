//! `keepfs status`: shows the cluster status as seen by the mounts and daemons on this host.

use crate::admin::start_hint::HostService;
use crate::admin::starting::StartingDaemon;
use crate::admin::{Daemon, find_mount, start_hint};
use crate::cli::access::TargetArgs;
use crate::cli::at;
use crate::cli::jobs::lock;
use crate::cli::time_limit::TimeLimit;
use crate::cluster::Status;
use crate::error::Error;
use crate::report::problems::{self, JudgedStatus, Kind, Problem, Verdict};
use crate::report::text;
use crate::util::{escape, threads};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Show whether the cluster is fine, and what to do if not.
///
/// The first line is the verdict: OK, WARNING, or CRITICAL if this host's users are affected or
/// backups are lost. Each problem follows with its remedy.
///
/// Exits with 1 if a queried mount or daemon has no quorum, a stalled disk or a full tree, or
/// cannot follow or replace a ZooKeeper ensemble. Use --check to fail for every problem.
#[derive(clap::Args, Clone)]
#[command(after_help = "\
Examples:
  keepfs status                      query every keepfs on this host
  keepfs status /keep                query one mount, by any path in it
  keepfs status /var/lib/keepfs      query a daemon by its data directory
  keepfs status --json /keep | jq .leader
  until keepfs status /keep >/dev/null; do sleep 1; done     wait for a quorum")]
#[command(mut_arg("at", at::default_to_all))]
#[command(mut_arg("cluster", |it| it.conflicts_with("at").help("Cluster to ask instead")))]
pub struct Args {
    /// The same as --at.
    #[arg(value_name = "WHERE", conflicts_with_all = ["at", "cluster"])]
    daemon: Option<PathBuf>,
    #[command(flatten)]
    site: TargetArgs,
    /// Also show Raft's term and counters.
    #[arg(short, long)]
    verbose: bool,
    /// Act as a monitoring plugin: print only the verdict and the problems, and exit with 0 (OK),
    /// 1 (WARNING), 2 (CRITICAL, also if the daemon does not run or answer) or 3 (UNKNOWN: a wrong
    /// argument, or no permission).
    #[arg(long)]
    check: bool,
    /// With --check, say CRITICAL if there is no answer after SECS seconds.
    #[arg(short = 'w', short_alias = 't', long, value_name = "SECS", requires = "check")]
    #[arg(default_value = "9", value_parser = time_limit)]
    timeout: Duration,
    /// Print one JSON object per line for each mount or daemon. If a query fails, its object has
    /// only `at` and `error`.
    #[arg(long)]
    json: bool,
}

/// What one mount or daemon has answered.
struct Answer {
    at: PathBuf,
    status: Result<Status, Error>,
    problems: Vec<Problem>,
    verdict: Verdict,
}

fn time_limit(text: &str) -> Result<Duration, String> {
    let limit = lock::seconds(text)?;
    if limit.is_zero() { Err("no daemon answers within 0 seconds".into()) } else { Ok(limit) }
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let answers = if args.check { check(args) } else { query(args)? };
    show(args, &answers).map(ExitCode::from)
}

/// Prints the answers, and returns the exit code.
fn show(args: &Args, answers: &[Answer]) -> Result<u8, Error> {
    for (position, answer) in answers.iter().enumerate() {
        let gap = if position > 0 { "\n" } else { "" };
        let at = escape::line(answer.at.display());
        let place = if answers.len() > 1 { format!(" ({at})\n") } else { "\n".into() };

        let text = match &answer.status {
            _ if args.json => format!("{}\n", answer.to_json()),
            Ok(status) => {
                gap.to_owned() + &render(status, &answer.problems, args).replacen('\n', &place, 1)
            }
            Err(error) if args.check => {
                format!("{gap}{}: {}\n", answer.verdict.word(), escape::line(error))
            }
            Err(error) => {
                crate::cli::print_error(error);
                continue;
            }
        };

        // A monitor takes what follows a `|` for performance data.
        let text = if args.check && !args.json { text.replace('|', "¦") } else { text };
        crate::cli::print(text.as_bytes())?;
    }

    let has_failed = answers.iter().any(Answer::has_failed);
    Ok(if args.check { answers[0].verdict as u8 } else { has_failed.into() })
}

fn render(status: &Status, problems: &[Problem], args: &Args) -> String {
    let mut verdict = text::verdict(status, problems);
    if let Some(worst) = problems.first().filter(|_| args.check) {
        // A notification has only the first line.
        verdict = verdict.replacen(": ", &format!(": {}; ", worst.message), 1);
    }

    if args.check && !args.verbose {
        return verdict;
    }
    verdict + "\n" + &text::details(status, args.verbose)
}

impl Answer {
    fn new(at: PathBuf, status: Result<Status, Error>) -> Answer {
        let problems = status.as_ref().map(problems::find).unwrap_or_default();
        let verdict = match status {
            Ok(_) => Verdict::of(&problems),
            Err(Error::Configuration(_)) => Verdict::Unknown,
            Err(_) => Verdict::Critical,
        };
        Answer { at, status, problems, verdict }
    }

    /// Judges the status that this process has gathered with `--cluster`.
    fn of_cluster(status: Status) -> Answer {
        let mut answer = Answer::new("/".into(), Ok(status));

        // This process only reads, and so has no session.
        answer.problems.retain(|problem| problem.kind != Kind::NotServing);
        answer.verdict = Verdict::of(&answer.problems);
        answer
    }

    fn has_failed(&self) -> bool {
        self.status.is_err() || self.problems.iter().any(|problem| problem.kind.fails_status())
    }

    fn to_json(&self) -> Value {
        let mut object = match &self.status {
            Ok(status) => json!(JudgedStatus::new(status, &self.problems)),
            Err(error) => return json!({"at": self.at, "error": error.to_string()}),
        };
        object["at"] = json!(self.at);
        object
    }
}

/// Returns at least one answer within the timeout. The worst is first, where a monitor reads.
fn check(args: &Args) -> Vec<Answer> {
    let failure = |error| vec![Answer::new(PathBuf::new(), Err(error))];
    let deadline = Instant::now() + args.timeout;
    let silence = || {
        let timeout = args.timeout;
        let why =
            format!("keepfs does not answer within {timeout:?}; is it stopped or overloaded?");
        failure(Error::Other(why))
    };

    let at = args.site.at.given().or(args.daemon.as_deref());
    let is_in_tree = |at: &PathBuf| at.parent().and_then(find_mount::containing).is_some();
    if let Some(at) = at.and_then(|at| std::path::absolute(at).ok()).filter(is_in_tree) {
        let give_up = || show(args, &silence()).unwrap_or(Verdict::Critical as u8);
        TimeLimit::Until(deadline).try_lookups(&give_up, || drop(find_mount::resolved(&at)));
    }

    let (sender, receiver) = crossbeam_channel::bounded(1);
    let owned = args.clone();
    let ask = move || {
        let mut answers = query(&owned).unwrap_or_else(failure);
        for answer in &mut answers {
            if answer.status.is_err() && !owned.site.has_cluster() && is_wrong_call(&answer.at) {
                answer.verdict = Verdict::Unknown;
            }
        }
        answers.sort_by_key(|it| Reverse((it.verdict == Verdict::Critical, it.verdict)));
        drop(sender.send(answers));
    };
    if let Err(error) = threads::detach("check", ask) {
        return failure(Error::Configuration(error.to_string()));
    }

    receiver.recv_deadline(deadline).unwrap_or_else(|_| silence())
}

/// Returns whether a query of `at` fails whatever the daemon's state: `at` is mistyped, or this
/// user may not ask. An empty `at` stands for all daemons.
fn is_wrong_call(at: &Path) -> bool {
    if !at::is_missing(at) {
        return find_mount::is_denied(at);
    }

    let is_known = at == Path::new("")
        || HostService::named(at).is_some()
        || StartingDaemon::named(at).is_some()
        || Daemon::find(Some(at)).is_ok();
    !is_known || Daemon::denial().is_some()
}

/// Returns at least one answer.
fn query(args: &Args) -> Result<Vec<Answer>, Error> {
    if let Some(at) = args.site.at.given().or(args.daemon.as_deref()) {
        return Ok(vec![Answer::new(at.to_owned(), query_one(at))]);
    }
    if let Some(status) = args.site.cluster_status()? {
        return Ok(vec![Answer::of_cluster(status)]);
    }

    let all = query_all();
    if all.is_empty() {
        let hint = start_hint::for_stopped_daemon();
        let message = match StartingDaemon::any() {
            Some(starting) => starting.to_string(),
            None => format!("no keepfs is running {}; {hint}", start_hint::search_scope()),
        };
        return Err(Daemon::denial().unwrap_or(Error::Other(message)));
    }
    Ok(all.into_iter().map(|(at, status)| Answer::new(at, status)).collect())
}

/// Returns the status of the mount or daemon that `at` names.
///
/// A mount answers any user who can read it; a daemon answers only root and its own user. A single
/// word is taken as a daemon's name, unless it is a mount point or no daemon has that name.
pub fn query_one(at: &Path) -> Result<Status, Error> {
    let path = find_mount::resolve_with_timeout(at)?;
    let Some(mount) = find_mount::containing(&path) else {
        return Daemon::find(Some(at))?.status();
    };
    match (at::is_name(at) && mount != path).then(|| Daemon::find(Some(at))) {
        Some(Ok(daemon)) => daemon.status(),
        Some(Err(error)) if !path.exists() => Err(error),
        _ => find_mount::status(&mount),
    }
}

/// Returns the status of every mount on this host, and of each daemon that has no mount.
fn query_all() -> Vec<(PathBuf, Result<Status, Error>)> {
    let mut results: Vec<_> = find_mount::all()
        .into_iter()
        .map(|mount| (mount.clone(), find_mount::status(&mount)))
        .collect();
    let data = |status: &Result<Status, Error>| status.as_ref().ok().map(|s| s.data.clone());
    for daemon in Daemon::all() {
        let status = daemon.status();
        if let Some(data_dir) = data(&status)
            && !results.iter().any(|(_, mounted)| data(mounted).as_ref() == Some(&data_dir))
        {
            results.push((data_dir, status));
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::member_view::MemberView;
    use crate::report::problems::cases::{self, Case};

    /// Returns what a process with `--cluster` makes of the answers of the leader `replica`.
    fn seen_from_afar(replica: &Status) -> Answer {
        let mut status = cases::with(&[
            ("name", json!("far")),
            ("role", json!("observer of a")),
            ("quorum", json!(replica.quorum)),
            ("members", json!([])),
        ]);
        status.take_tree_state(serde_json::from_value(json!(replica)).unwrap());

        let view = json!({
            "host": "a", "is_complete": true, "round_trips": {}, "health": replica.health,
            "members": replica.members, "stalled_disks": replica.health.stalled_disks,
        });
        serde_json::from_value::<MemberView>(view).unwrap().apply_to(&mut status);
        Answer::of_cluster(status)
    }

    #[test]
    fn the_whole_cluster_has_the_margin_of_its_leader_and_its_problems() {
        for case in Case::all() {
            let answer = seen_from_afar(&case.status);
            let headline = text::headline(answer.status.as_ref().unwrap(), &answer.problems);
            assert!(headline.ends_with(case.margin()), "{headline}: {:?}", case.problem);

            // What affects only the users of `a` is less or nothing to another host.
            let expected = match case.problem.kind {
                Kind::OwnDiskStalled => Some(Kind::DiskStalled),
                Kind::OwnMountLost => Some(Kind::MountLost),
                Kind::NotServing | Kind::Offline | Kind::ClosedListener | Kind::Upgrade => None,
                Kind::LimitReached | Kind::LockHolder | Kind::SubtreeReplaced => None,
                Kind::UnsavedFile | Kind::UnsafeLock | Kind::BackupsRefused => None,
                kind => Some(kind),
            };
            let found = Vec::from_iter(answer.problems.iter().map(|it| (it.kind, &it.message)));
            assert_eq!(found, Vec::from_iter(expected.map(|kind| (kind, &case.problem.message))));
        }
    }

    #[test]
    fn the_status_reports_each_problem() {
        for case in Case::all() {
            let text = text::verdict(&case.status, &problems::find(&case.status));
            let lines = Vec::from_iter(text.lines());
            assert!(lines[0].starts_with(&case.severity().to_uppercase()), "{text}");
            assert!(lines[0].ends_with(case.margin()), "{text}");
            assert!(lines[1].ends_with(&case.problem.message), "{text}");
            assert!(lines[2].ends_with(&case.problem.remedy), "{text}");

            let expected = (case.fails("status"), json!(case.severity()));
            let answer = Answer::new("/k".into(), Ok(case.status));
            assert_eq!(
                (answer.has_failed(), answer.to_json()["verdict"].take()),
                expected,
                "{text}"
            );
        }
    }
}
