//! Finds the jobs of `keepfs once` whose last finished run did not succeed.

use super::fingerprint::Fingerprint;
use crate::cluster::Cluster;
use crate::cluster::job_runs::{RunState, latest_runs};
use crate::tree::{Ino, Kind, Tree};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The most entries of `/once` that are examined. Every user can add some.
const JOBS_MAX: usize = 4096;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedJob {
    /// `None` unless every user may read the job's file, as every user may read the status.
    #[serde(flatten)]
    run: Option<FailedRun>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FailedRun {
    job: String,
    host: String,
    started: String,
    /// `None` if the run was interrupted.
    code: Option<u8>,
}

/// Returns a value that changes whenever the result of [`find`] may.
pub(crate) fn fingerprint(tree: &Tree) -> Fingerprint {
    let directory = tree.lookup(Ino::ROOT, b"once").ok();
    let modes = [Some(Ino::ROOT), directory].map(|ino| Some(tree.attributes(ino?)?.mode));
    Fingerprint::of(tree, directory, JOBS_MAX, modes)
}

/// A file in `/once`.
pub(super) struct JobFile {
    pub ino: Ino,
    pub name: String,
    /// Whether every user may read it.
    pub is_public: bool,
}

/// Returns the results of `examine` for up to `count` entries of the directory `name` in the root.
/// Locks the tree for one at a time.
pub(super) fn scan_directory<T>(
    cluster: &dyn Cluster,
    name: &str,
    count: usize,
    examine: impl Fn(&Tree, Ino, &[u8]) -> Option<T>,
) -> Vec<T> {
    let Ok(directory) = cluster.tree().lookup(Ino::ROOT, name.as_bytes()) else {
        return Vec::new();
    };

    let names = Vec::from_iter(cluster.tree().names(directory).take(count).map(Vec::from));
    names.iter().filter_map(|name| examine(&cluster.tree(), directory, name)).collect()
}

/// Returns the results of `examine` for the files in `/once`.
pub(super) fn scan<T>(cluster: &dyn Cluster, examine: fn(&Tree, JobFile) -> Option<T>) -> Vec<T> {
    scan_directory(cluster, "once", JOBS_MAX, |tree, directory, name| {
        let ino = tree.lookup(directory, name).ok()?;
        tree.attributes(ino).filter(|file| file.kind == Kind::File)?;

        let is_public = tree.has_mode_bits(Ino::ROOT, 0o011)
            && tree.has_mode_bits(directory, 0o055)
            && tree.has_mode_bits(ino, 0o044);
        examine(tree, JobFile { ino, name: String::from_utf8_lossy(name).into_owned(), is_public })
    })
}

/// Returns the failed jobs in `/once`.
pub(crate) fn find(cluster: &dyn Cluster) -> Vec<FailedJob> {
    scan(cluster, examine)
}

fn examine(tree: &Tree, JobFile { ino, name: job, is_public }: JobFile) -> Option<FailedJob> {
    // A job stays failed while it is being retried.
    let last = latest_runs(tree, ino, 2).into_iter().find(|it| it.state != RunState::Running);
    let run = last.filter(|it| it.state != RunState::Succeeded)?.run;

    let run = FailedRun { job, host: run.host, started: run.started.to_string(), code: run.code };
    Some(FailedJob { run: is_public.then_some(run) })
}

impl FailedJob {
    /// Returns `None` if its file is private.
    pub fn name(&self) -> Option<&str> {
        self.run.as_ref().map(|run| &*run.job)
    }
}

impl fmt::Display for FailedJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(FailedRun { job, host, started, code }) = &self.run else {
            return write!(f, "a job failed whose file in /once is private");
        };

        write!(f, "job {job} failed on {host}: its run of {started} ")?;
        match code {
            Some(code) => write!(f, "ended with exit code {code}"),
            None => write!(f, "was interrupted"),
        }
    }
}
