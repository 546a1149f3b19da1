//! `keepfs status`: shows the cluster status as seen by the mounts and daemons on this host.

use crate::admin::{Daemon, Verb, find_mount, start_hint};
use crate::cli::at::{self, AtArgs};
use crate::cluster::history::FullStatus;
use crate::error::Error;
use crate::report::text::full_status;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show the leader, the reachable replicas, and whether the cluster has a quorum.
///
/// Exits with 0 if every queried mount or daemon reports a quorum, and with 1 otherwise. A replica
/// whose own disk is stalled also gives 1, and so do a full tree and a cluster that should
/// follow a ZooKeeper ensemble and does not.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs status                      query every keepfs on this host
  keepfs status /keep                query one mount, by any path in it
  keepfs status /var/lib/keepfs      query a daemon by its data directory
  keepfs status --json /keep | jq .leader
  until keepfs status /keep >/dev/null; do sleep 1; done     wait for a quorum")]
#[command(mut_arg("at", at::default_to_all))]
pub struct Args {
    /// The same as --at.
    #[arg(value_name = "WHERE", conflicts_with = "at")]
    daemon: Option<PathBuf>,
    #[command(flatten)]
    at: AtArgs,
    /// Print one JSON object per line for each mount or daemon. If a query fails, its object has
    /// only `at` and `error`.
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let results = match args.at.given().or(args.daemon.as_deref()) {
        Some(at) => vec![(at.to_owned(), query_one(at))],
        None => query_all(),
    };
    if results.is_empty() {
        let hint = start_hint::for_any_daemon();
        let message = format!("no keepfs is running {}; {hint}", start_hint::search_scope());
        return Err(Daemon::denial().unwrap_or(Error::Other(message)));
    }
    let several = results.len() > 1;
    let mut all_are_healthy = true;
    for (position, (at, status)) in results.into_iter().enumerate() {
        all_are_healthy &= status.as_ref().is_ok_and(is_healthy);
        let text = match (status, args.json) {
            (status, true) => format!("{}\n", to_json(&at, &status)),
            (Err(error), false) if several => {
                crate::cli::print_error(&error);
                continue;
            }
            (Err(error), false) => return Err(error),
            (Ok(status), false) if several => {
                let gap = if position > 0 { "\n" } else { "" };
                format!("{gap}{}\n{}", at.display(), full_status(&status))
            }
            (Ok(status), false) => full_status(&status),
        };
        crate::cli::print(text.as_bytes())?;
    }
    Ok(if all_are_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn is_healthy(full: &FullStatus) -> bool {
    let is_behind = full.following.as_ref().is_some_and(|it| it.problem().is_some());
    let is_closed = full.health.closed_listener.is_some();
    full.status.quorum
        && full.local_stall().is_none()
        && !is_behind
        && !is_closed
        && full.health.old_ensemble.is_none()
        && full.health.full_tree.is_empty()
}

fn to_json(at: &Path, status: &Result<FullStatus, Error>) -> Value {
    let mut object = match status {
        Ok(status) => json!(status),
        Err(error) => json!({ "error": error.to_string() }),
    };
    object["at"] = json!(at);
    object
}

/// Returns the status of the mount or daemon that `at` names.
///
/// A mount answers any user who can read it; a daemon answers only root and its own user. A single
/// word is taken as a daemon's name, unless it is a mount point or no daemon has that name.
pub fn query_one(at: &Path) -> Result<FullStatus, Error> {
    let path = find_mount::resolve_with_timeout(at)?;
    let Some(mount) = find_mount::containing(&path) else {
        return Daemon::find(Some(at))?.request(Verb::Status, Value::Null);
    };
    match (at::is_name(at) && mount != path).then(|| Daemon::find(Some(at))) {
        Some(Ok(daemon)) => daemon.request(Verb::Status, Value::Null),
        Some(Err(error)) if !path.exists() => Err(error),
        _ => find_mount::full_status(&mount),
    }
}

/// Returns the status of every mount on this host, and of each daemon that has no mount.
fn query_all() -> Vec<(PathBuf, Result<FullStatus, Error>)> {
    let mut results: Vec<_> = find_mount::all()
        .into_iter()
        .map(|mount| (mount.clone(), find_mount::full_status(&mount)))
        .collect();
    let data =
        |status: &Result<FullStatus, Error>| status.as_ref().ok().map(|s| s.status.data.clone());
    for daemon in Daemon::all() {
        let status: Result<FullStatus, Error> = daemon.request(Verb::Status, Value::Null);
        if let Some(data_dir) = data(&status)
            && !results.iter().any(|(_, mounted)| data(mounted).as_ref() == Some(&data_dir))
        {
            results.push((data_dir, status));
        }
    }
    results
}
