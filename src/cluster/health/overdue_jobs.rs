//! Finds the jobs of `keepfs once` whose last run started too long ago: by default, two periods.

use super::failed_jobs::{self, JobFile};
use crate::cluster::Cluster;
use crate::cluster::job_runs::{OVERDUE_XATTR, PERIOD_XATTR, RecentRun, RunState, latest_runs};
use crate::tree::{Ino, Tree};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::fmt;

/// A job whose period is known.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PeriodicJob {
    /// `None` unless every user may read the job's file, as every user may read the status.
    #[serde(flatten)]
    last: Option<LastRun>,
    /// Whether that run has not ended.
    running: bool,
    /// The value of `--overdue`.
    #[serde(skip_serializing_if = "Option::is_none")]
    overdue_secs: Option<u64>,
    #[serde(skip)]
    pub file: Option<Ino>,
    /// The name without the `@UID` of a user's own file.
    #[serde(skip)]
    shared_name: String,
    /// In seconds since 1970.
    #[serde(skip)]
    overdue_after: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct LastRun {
    job: String,
    host: String,
    started: String,
}

/// Returns the jobs in `/once`. Of the files that users have for one job, the newest counts.
pub(crate) fn periodic(cluster: &dyn Cluster) -> Vec<PeriodicJob> {
    let mut jobs = failed_jobs::scan(cluster, examine);
    jobs.sort_by_cached_key(|job| (job.shared_name.clone(), Reverse(job.overdue_after)));
    jobs.dedup_by(|older, newer| older.shared_name == newer.shared_name);
    jobs
}

fn examine(tree: &Tree, JobFile { ino, name, is_public }: JobFile) -> Option<PeriodicJob> {
    let seconds = |name| str::from_utf8(&tree.xattr(ino, name).ok()?).ok()?.parse::<u64>().ok();
    let overdue_secs = seconds(OVERDUE_XATTR).filter(|it| *it > 0);
    let limit = overdue_secs.unwrap_or(seconds(PERIOD_XATTR)?.saturating_mul(2));
    let RecentRun { run, state } = latest_runs(tree, ino, 1).pop()?;

    let of_user = name.rsplit_once('@').filter(|(_, uid)| uid.parse::<u32>().is_ok());
    let shared_name = of_user.map_or(&*name, |(shared, _)| shared).to_owned();
    let last = LastRun { job: name, host: run.host, started: run.started.to_string() };
    Some(PeriodicJob {
        last: is_public.then_some(last),
        running: state == RunState::Running,
        overdue_secs,
        file: Some(ino),
        shared_name,
        overdue_after: run.started.as_second().saturating_add_unsigned(limit),
    })
}

impl PeriodicJob {
    /// Returns `None` if its file is private.
    pub fn name(&self) -> Option<&str> {
        self.last.as_ref().map(|run| &*run.job)
    }

    pub fn is_overdue(&self, now: jiff::Timestamp) -> bool {
        now.as_second() > self.overdue_after
    }

    pub fn remedy(&self) -> String {
        let action = match self.running {
            true => "end the process that `keepfs locks` names",
            false => {
                "check its crontab or timer, and give `keepfs once` --overdue if that has pauses"
            }
        };
        let file = self.last.as_ref().map_or("its file".into(), |it| format!("/once/{}", it.job));
        format!("{action}; to retire the job, stop starting it and remove {file} in the tree")
    }
}

impl fmt::Display for PeriodicJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.running { "has been running" } else { "has not started" };
        let limit = self.overdue_secs.map_or("two periods".into(), crate::util::units::age);

        match &self.last {
            Some(LastRun { job, host, started }) => write!(
                f,
                "job {job} {state} for {limit}: its last run began on {host} at {started}"
            ),
            None => write!(f, "a job whose file in /once is private {state} for {limit}"),
        }
    }
}
