//! The elections of `keepfs elect` and the runs of `keepfs once`, from `/elect` and `/once`.

use super::filter::{Filter, Listing};
use super::queue::{LISTED_REQUESTS_MAX, LockReader, Queue};
use crate::cluster::job_runs::{Records, Run};
use crate::console::call::Call;
use crate::console::name::Name;
use crate::console::reply::{self, Reply};
use crate::tree::{Ino, Kind, Tree};
use serde::Serialize;
use std::time::Duration;

const JOBS_MAX: usize = 200;
const RUNS_MAX: usize = 20;
/// Only this much of the end of a job's file is read. It has room for [`RUNS_MAX`] lines.
const TAIL_BYTES: usize = 4096;

#[derive(Serialize)]
struct Election {
    name: Name,
    /// Its holder is the leader, and its waiters stand by.
    lock: Queue,
}

#[derive(Serialize)]
struct OnceJob {
    name: Name,
    lock: Queue,
    runs: Vec<RunRow>,
}

#[derive(Serialize)]
struct RunRow {
    state: RunState,
    host: Name,
    started: String,
    ended: Option<String>,
    code: Option<u8>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum RunState {
    Running,
    Succeeded,
    Failed,
    /// The run never ended: its host died or lost the lock.
    Interrupted,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobFile {
    name: Vec<u8>,
    ino: Ino,
}

pub(super) fn elections(call: &Call) -> Reply {
    list(call, b"/elect", |reader, JobFile { name, ino }| Election {
        name: Name(name),
        lock: reader.queue(ino, LISTED_REQUESTS_MAX),
    })
}

pub(super) fn once_jobs(call: &Call) -> Reply {
    list(call, b"/once", |reader, JobFile { name, ino }| OnceJob {
        name: Name(name),
        lock: reader.queue(ino, LISTED_REQUESTS_MAX),
        runs: latest_runs(&reader.tree, ino),
    })
}

fn list<T: Serialize>(call: &Call, path: &[u8], describe: fn(&LockReader, JobFile) -> T) -> Reply {
    let (filter, reader) = (Filter::of(call)?, LockReader::of(call));
    let (mut files, mut hidden) = (Vec::new(), 0);
    let found = reader.tree.at_path(path).and_then(|ino| reader.tree.attributes(ino));
    if let Some(directory) = found.filter(|inode| inode.is_directory()) {
        // With hard links, a file's own rights can come from a name in another directory.
        let may_list = reader.may_read(directory.ino);
        reader.tree.list(directory.ino, 0, &mut |entry| {
            if entry.kind != Kind::File {
                return true;
            }
            if !(may_list && reader.may_see(entry.ino) && reader.may_read(entry.ino)) {
                hidden += 1;
            } else if reader.matches(entry.ino, &filter) {
                files.push(JobFile { name: entry.name.to_vec(), ino: entry.ino });
            }
            true
        })?;
    }
    files.sort_unstable();
    let jobs = files.into_iter().map(|file| describe(&reader, file));
    reply::json(&Listing::new(jobs, JOBS_MAX, hidden))
}

fn latest_runs(tree: &Tree, ino: Ino) -> Vec<RunRow> {
    let offset = tree.attributes(ino).map_or(0, |file| file.size.saturating_sub(TAIL_BYTES as u64));
    // A line that is cut off has lost its first field, without which it does not count as a run.
    let tail = tree.read(ino, offset, TAIL_BYTES).unwrap_or_default();
    let records = Records::parse(&String::from_utf8_lossy(&tail));
    let rows = records.newest_first().take(RUNS_MAX).enumerate().map(|(index, run)| RunRow {
        state: match run.code {
            Some(0) => RunState::Succeeded,
            Some(_) => RunState::Failed,
            None if index == 0 && holds_lock(tree, ino, run) => RunState::Running,
            None => RunState::Interrupted,
        },
        host: run.host.as_bytes().into(),
        started: run.started.to_string(),
        ended: run.ended.map(|time| time.to_string()),
        code: run.code,
    });
    rows.collect()
}

/// Returns whether the job's lock is held by the run's host, which requested it before the run.
fn holds_lock(tree: &Tree, ino: Ino, run: &Run) -> bool {
    tree.lock_holder(ino).is_some_and(|holder| {
        tree.host_or_address(holder.session) == Some(run.host.as_bytes())
            && Duration::from_nanos(holder.since).as_secs() as i64 <= run.started.as_second()
    })
}
