//! The elections of `keepfs elect` and the runs of `keepfs once`, from `/elect` and `/once`.

use super::filter::{Filter, Listing};
use super::queue::{LISTED_REQUESTS_MAX, LockReader, Queue};
use crate::cluster::job_runs::{self, RecentRun, RunState};
use crate::console::call::Call;
use crate::console::name::Name;
use crate::console::reply::{self, Reply};
use crate::tree::{Ino, Kind, Tree};
use serde::Serialize;

const JOBS_MAX: usize = 200;
const RUNS_MAX: usize = 20;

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
    overdue: bool,
}

#[derive(Serialize)]
struct RunRow {
    state: RunState,
    host: Name,
    started: String,
    ended: Option<String>,
    code: Option<u8>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobFile {
    name: Vec<u8>,
    ino: Ino,
}

/// Lists up to 200 files in `/elect` by name, each with `name` and `lock`. The lock's holder is the
/// leader, and its waiters stand by. `filter` matches as for locks. An election or a job whose file
/// is in another directory appears only among the locks.
pub(super) fn elections(call: &Call) -> Reply {
    list(call, b"/elect", |reader, JobFile { name, ino }| Election {
        name: Name(name),
        lock: reader.queue(ino, LISTED_REQUESTS_MAX),
    })
}

/// Lists up to 200 files in `/once` by name, each with `name`, `lock` and `runs`. `filter` matches
/// as for locks. `runs` has the last 20 runs within the last 4 KiB of the file, newest first.
/// `overdue` is true while the status warns that the job's last start is too long ago.
///
/// Fields of a run:
///
/// - `state`: `running`, `succeeded`, `failed`, or `interrupted` if its host died or lost the lock
/// - `host`, `started`: Where and when it started
/// - `ended`, `code`: Its end and exit code; null unless it succeeded or failed
pub(super) fn once_jobs(call: &Call) -> Reply {
    let overdue = call.cluster().activity().health.overdue_jobs;

    list(call, b"/once", |reader, JobFile { name, ino }| OnceJob {
        name: Name(name),
        lock: reader.queue(ino, LISTED_REQUESTS_MAX),
        runs: latest_runs(&reader.tree, ino),
        overdue: overdue.iter().any(|job| job.file == Some(ino)),
    })
}

fn list<T: Serialize>(
    call: &Call,
    path: &[u8],
    describe: impl Fn(&LockReader, JobFile) -> T,
) -> Reply {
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
    let runs = job_runs::latest_runs(tree, ino, RUNS_MAX);
    let rows = runs.into_iter().map(|RecentRun { run, state }| RunRow {
        state,
        host: run.host.as_bytes().into(),
        started: run.started.to_string(),
        ended: run.ended.map(|time| time.to_string()),
        code: run.code,
    });
    rows.collect()
}
