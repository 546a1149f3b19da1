//! The API of the Backups page.
//!
//! `cluster::backups` supplies the data with root's rights. The handlers parse the parameters,
//! apply a viewer's restrictions and encode names.
//!
//! A snapshot is named in full, as `backups/snapshots` lists it. A name has at most 255 bytes. A
//! path starts with `/` and has at most 4,096 bytes; symbolic links in it are not followed.
//!
//! # Access
//!
//! An administrator sees everything. A viewer sees:
//!
//! - a node and its list of snapshots, if every user may read its directory, and `host`, `status`,
//!   `.history`, `snapshots`, `prune` and `paused` in it;
//! - `period`, `keep`, and next runs after the first, if every user may also read its `strategy`
//!   and all shared strategies;
//! - a stream, if every user may read the node's `backup` file.
//!
//! For a viewer, commands and the messages that may quote one are `null`. Files, comparisons and
//! archives are refused, whatever the files' modes.
//!
//! With `key = host`, only the console of the node's host reads contents. Others answer 403.
//!
//! An observer asks a replica, which must also be of a release with the console. With
//! `root_squash`, every login on an observer is a viewer.
//!
//! # Freshness
//!
//! `backups` and `backups/snapshots` read no repository, and a replica asks no peer for them. Each
//! daemon shares a report among its clients for one second, or up to five if it was slow to make. A
//! request waits at most two seconds for a new report. It then gets the last one, or 503 if there
//! is none.
//!
//! Fields:
//!
//! - `as_of`: When the report was made
//! - `stale`: Why it may be out of date, such as no quorum or no reachable replica; otherwise
//!   `null`
//!
//! A stale report has `unknown` in place of every `ok`, and no `running`. A dead host counts as
//! active until its session expires, after `session_timeout`.
//!
//! # `GET /api/v1/backups`
//!
//! Returns up to 2,000 `nodes`, the least healthy first. `omitted` counts the others, including
//! those hidden from a viewer. The optional parameter `node` filters the list by name.
//!
//! Fields of a node:
//!
//! - `name`, `host`, `paused`, `host_key`: `host_key` is true with `key = host`.
//! - `health`, `problems`: See below. A problem has a `kind` and a `detail`.
//! - `running`: `null`, or `activity` (updated every 5 s), `started` (`null` for a prune) and
//!   `previous_seconds`, the duration of the last good run
//! - `tasks`: Each has `source` (`strategy`, `paths`, `command`), `runnable`, `last_good`,
//!   `failed`, `period`, `keep` and up to three `next_runs`.
//! - `runs`: Newest first. Each has `strategy`, `started`, `finished`, `snapshot`, `bytes` and
//!   `outcome`: the snapshot's state, or `failed`.
//! - `runs_truncated`: Whether older snapshots exist. The nodes share 2,000 runs, with 5 to 200
//!   each.
//! - `snapshots`: The number of snapshots
//! - `newest`: The run of the newest complete or pending snapshot
//! - `copies`, `wanted_copies`: That snapshot's row in `keepfs backup matrix`. A copy has `holder`,
//!   `bucket`, `state` and the day `scrubbed`. Without such a snapshot, `empty` replaces `behind`.
//!
//! `health` is the node's verdict, or `unknown` in place of `ok` if the report is stale. The worst
//! problem comes first.
//!
//! | Problem's `kind` | Effect |
//! |---|---|
//! | `host`, `strategy`, `run`, `drill`, `damaged`, `status` | `failed` |
//! | `copies` | `failed` if nothing can be copied to a bucket, otherwise `warning` |
//! | `alarm`, `prune`, `recovery_key`, `unreviewed`, `snapshot` | `warning` |
//!
//! `damaged` means that every available copy has damaged files, which may belong to any snapshot. A
//! snapshot stays `complete` until keepfs or `keepfs backup verify NODE@SNAPSHOT` finds a loss, so
//! the page shows it as uncertain.
//!
//! `runs` comes from the snapshots that still exist. A run that left no snapshot is listed only
//! until its task's next run ends. During that run it has that run's start time, and its cause is
//! only in the history of the node's `run` file. For a minute after a backup, a replica's receipt
//! counts as its copy.
//!
//! For another host's node, `next_runs` and retention use that host's UTC offset at its last run.
//! Before its first run, they use the replica's time zone.
//!
//! # `GET /api/v1/backups/snapshots`
//!
//! Returns up to 100 `snapshots` of `node`, newest first, starting with the optional snapshot
//! `from`.
//!
//! Fields:
//!
//! - `next`: The `from` of the next page, or `null`
//! - `total`, `omitted`: The number of snapshots, and of those beyond the newest 10,000, which are
//!   on no page
//! - `to_remove`: The number of snapshots on all pages that no rule keeps
//! - `streams_readable`: Whether this role may download the node's streams
//!
//! Fields of a snapshot:
//!
//! - `name`, `source`, `incremental`, `started`, `finished`: The run that made it
//! - `state`, `problem`: `complete`, `pending`, `suspect` or `bad`, with the reason or a warning
//! - `bytes`, `added_bytes`: Its size, and what it added to the repository
//! - `has_files`, `has_stream`: An expanded archive has both.
//! - `verified`: When it was last read back, if nothing was lost
//! - `previous`: The preceding snapshot of the same task
//! - `retention`: The `decision` of a prune now: `keep` with `reasons`, or `remove`. Once the
//!   snapshot is marked, `after` is the end of its grace period.
//!
//! # `GET /api/v1/backups/files`
//!
//! Lists the directory `path` (default `/`) in `snapshot` of `node`. Returns `total`, up to 500
//! `entries` sorted by name, and `next`, which is the parameter `from` of the next page. An entry
//! has `name`, `kind`, `mode`, `uid`, `gid`, `bytes`, `modified` and a link's `target`.
//!
//! Data that this replica lacks is fetched from another, so a peer that hangs can delay this route
//! and the next two. If no reachable replica has the data, the status is 503.
//!
//! # `GET /api/v1/backups/compare`
//!
//! Compares `path` (default `/`) in the snapshots `old` and `new` of `node`. Both must have files.
//!
//! Fields:
//!
//! - `changes`: Each has `path`, `kind`, `bytes` and `change`: `added`, `removed`, `modified`,
//!   `type`, or with the parameter `metadata=true` also `metadata`.
//! - `unreadable`: The directories that could not be compared
//! - `truncated`: Whether the comparison stopped after 1,000 results or 20 seconds
//!
//! # `GET /api/v1/backups/download`
//!
//! Downloads from `snapshot` of `node`. With `check=true`, it only reads the first bytes, and
//! returns `file_name` and `bytes` as JSON.
//!
//! - Absent: The stream
//! - A regular file: Its content
//! - A directory: A tar archive with modes, numeric owners, times, links and extended attributes.
//!   It has no sockets, and holes become zeros.
//!
//! Every download has an exact `Content-Length`. If a read fails, the daemon logs the cause and
//! closes the connection early, so the client reports a failure. The file name starts with
//! `suspect-` or `bad-` if the snapshot has that state.
//!
//! An archive has at most 1,000,000 entries and paths of 4,096 bytes (413). After 2 MiB of paths of
//! hard-linked files, links to further files become copies. A replica serves eight downloads at
//! once, including those of observers (503). A download cannot be resumed. `keepfs backup restore`
//! has no limit on entries, and continues past lost data.
//!
//! # `POST /api/v1/backups/run`
//!
//! Requests a run, with a body such as `{"node": "web1", "strategy": "auto"}`. `strategy` is the
//! name of one of the node's strategies, or else `full`, `increment` or `auto` for all of its
//! tasks.
//!
//! The reply repeats the body as `requested` once the request is committed. It does not mean that
//! the backup succeeded: `GET /api/v1/backups` has the result.
//!
//! | Status | Cause |
//! |---|---|
//! | 400, 404 | There is no such strategy, or no such node. |
//! | 409 | A run of the node is in progress or requested. |
//! | 503 | The node's host is unavailable, or there is no quorum. |

mod contents;
mod host_files;
mod nodes;
mod params;
mod snapshots;
mod viewer;

use crate::cluster::backups::BackupError;
use crate::console::{error::ApiError, route::Route};

pub(super) const ROUTES: &[Route] = &[
    Route::slow("backups", nodes::list),
    Route::slow("backups/snapshots", snapshots::list),
    Route::slow("backups/files", contents::files),
    Route::slow("backups/compare", contents::compare),
    Route::download("backups/download", contents::download),
    Route::change("backups/run", nodes::run),
    Route::change("backups/schedule", host_files::schedule),
    Route::change("backups/restore", host_files::restore),
];

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> ApiError {
        match error {
            BackupError::Invalid(text) => ApiError::Invalid(text),
            BackupError::Forbidden(text) => ApiError::Forbidden(text),
            BackupError::NotFound(text) => ApiError::NotFound(text),
            BackupError::Busy(text) => ApiError::Conflict(text),
            BackupError::TooLarge(text) => ApiError::TooLarge(text),
            BackupError::Unavailable(text) => ApiError::Unavailable(text),
        }
    }
}
