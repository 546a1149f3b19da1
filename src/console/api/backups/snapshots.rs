//! Lists a node's snapshots with their retention.

use super::params;
use super::viewer::{PublicNode, redact_snapshot};
use crate::backup_api::backups::{Report, Retention, SnapshotList, SnapshotReport};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError, name::Name};
use serde::{Deserialize, Serialize};

const PAGE_SNAPSHOTS: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    node: Name,
    from: Option<Name>,
}

#[derive(Serialize)]
struct Page {
    snapshots: Vec<SnapshotReport>,
    next: Option<String>,
    total: usize,
    /// The number of old snapshots that are on no page.
    omitted: usize,
    to_remove: usize,
    streams_readable: bool,
}

/// Returns up to 100 `snapshots` of `node`, newest first, starting with the optional snapshot
/// `from`.
///
/// Fields:
///
/// - `next`: The `from` of the next page, or `null`
/// - `total`, `omitted`: The number of snapshots, and of those beyond the newest 10,000, which are
///   on no page
/// - `to_remove`: The number of snapshots on all pages that no rule keeps
/// - `streams_readable`: Whether this role may download the node's streams
///
/// Fields of a snapshot:
///
/// - `name`, `source`, `incremental`, `started`, `finished`: The run that made it
/// - `restic_host`: The host name that a restic client has stated
/// - `unaccepted`: Whether it is a stream that has shrunk, and waits for `keepfs backup accept`
///   although it is not `suspect`
/// - `state`, `problem`: `complete`, `pending`, `suspect` or `bad`, with the reason or a warning
/// - `bytes`, `added_bytes`: Its size, and what it added to the repository
/// - `has_files`, `has_stream`: An expanded archive has both.
/// - `verified`: When it was last read back, if nothing was lost
/// - `previous`: The preceding snapshot of the same task
/// - `retention`: The `decision` of a prune now: `keep` with `reasons`, or `remove`. Once the
///   snapshot is marked, `after` is the end of its grace period.
pub fn list(call: &Call) -> Reply {
    let query: Query = call.query()?;
    let node = params::name("node", &query.node)?;
    let from = query.from.as_ref().map(|from| params::name("from", from)).transpose()?;
    let private = || ApiError::NotFound(format!("viewers can see no node {}", query.node));
    let streams_readable = call.is_admin()
        || PublicNode::find(&call.tree(), node).ok_or_else(private)?.has_public_streams();
    let Report { as_of, stale, state } = call.host().backups.snapshots(node)?;
    let SnapshotList { snapshots: all, total } = state;
    let first = from.map_or(Ok(0), |from| {
        let missing =
            format!("node {} has no snapshot {}", query.node, Name::from(from.as_bytes()));
        all.iter().position(|it| it.name == from).ok_or(ApiError::NotFound(missing))
    })?;
    let is_removed = |it: &&SnapshotReport| matches!(it.retention, Some(Retention::Remove { .. }));
    let mut page = Page {
        next: all.get(first + PAGE_SNAPSHOTS).map(|next| next.name.clone()),
        total,
        omitted: total - all.len(),
        to_remove: all.iter().filter(is_removed).count(),
        streams_readable,
        snapshots: all.into_iter().skip(first).take(PAGE_SNAPSHOTS).collect(),
    };
    if !call.is_admin() {
        page.snapshots.iter_mut().for_each(redact_snapshot);
    }
    reply::json(&Report { as_of, stale, state: page })
}
