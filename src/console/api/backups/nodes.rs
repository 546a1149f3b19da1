//! Lists the nodes, and starts a node's backup.

use super::params;
use super::viewer::{PublicNode, are_shared_strategies_public};
use crate::backup_api::backups::{Health, NodeList, NodeReport};
use crate::console::call::Call;
use crate::console::error::ApiError;
use crate::console::name::Name;
use crate::console::reply::{self, Reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const SOURCE_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    node: Option<Name>,
}

#[derive(Serialize)]
struct ListReply<T> {
    #[serde(flatten)]
    report: T,
    lacking_copy: usize,
}

/// Returns up to 2,000 `nodes`, the least healthy first. `omitted` counts the others, including
/// those hidden from a viewer. The optional parameter `node` filters the list by name.
/// `lacking_copy` counts the listed nodes that have a good copy, and no other problem than a
/// missing one.
///
/// Fields of a node:
///
/// - `name`, `host`, `paused`, `host_key`: `host_key` is true with `key = host`.
/// - `health`, `problems`: See below. A problem has a `kind` and a `detail`. An alarm is `repeated`
///   if an earlier problem says the same.
/// - `running`: `null`, or `activity` (updated every 5 s), `started` (`null` for a prune) and
///   `previous_seconds`, the duration of the last good run
/// - `tasks`: Each has `source` (`strategy`, `paths`, `command`), `runnable`, `last_good`,
///   `failed`, `period`, `keep` and up to three `next_runs`.
/// - `runs`: Newest first. Each has `strategy`, `started`, `finished`, `snapshot`, `bytes` and
///   `outcome`: the snapshot's state, or `failed`. `unaccepted` and `restic_host` are the
///   snapshot's.
/// - `runs_truncated`: Whether older snapshots exist. The nodes share 2,000 runs, with 5 to 200
///   each.
/// - `snapshots`: The number of snapshots
/// - `space`: `null`, or the `stored_bytes` on one replica, and the `waiting_bytes` among them,
///   which go after the grace period
/// - `newest`: The run of the newest complete or pending snapshot
/// - `copies`, `wanted_copies`: That snapshot's row in `keepfs backup matrix`. A copy has `holder`,
///   `bucket`, `state` and the day `scrubbed`. The states are those of that command. A copy
///   of a node without such a snapshot is `empty`.
///
/// `health` is the node's verdict, or `unknown` in place of `ok` if the report is stale. The worst
/// problem comes first.
///
/// | Problem's `kind` | Effect |
/// |---|---|
/// | `host`, `strategy`, `run`, `drill`, `damaged`, `status` | `failed` |
/// | `copies` | `failed` if nothing can be copied to a bucket, otherwise `warning` |
/// | `alarm`, `prune`, `recovery_key`, `unreviewed`, `snapshot` | `warning` |
///
/// `damaged` means that every available copy has damaged files, which may belong to any snapshot. A
/// snapshot stays `complete` until keepfs or `keepfs backup verify NODE@SNAPSHOT` finds a loss, so
/// the page shows it as uncertain.
///
/// `runs` comes from the snapshots that still exist. A run that left no snapshot is listed only
/// until its task's next run ends. Afterwards, the history of the node's `run` file has it.
///
/// For another host's node, `next_runs` and retention use that host's UTC offset at its last run.
/// Before its first run, they use the replica's time zone.
pub fn list(call: &Call) -> Reply {
    let ListQuery { node: only } = call.query()?;
    let only = only.as_ref().map(|node| params::name("node", node)).transpose()?;
    let mut report = call.host().backups.nodes()?;
    let NodeList { nodes, omitted } = &mut report.state;
    let lacking = nodes.iter().filter(|node| report.stale.is_none() && node.lacks_only_copies());
    let lacking = BTreeSet::from_iter(lacking.map(|node| node.name.clone()));

    if !call.is_admin() {
        let (tree, all) = (call.tree(), nodes.len());
        let are_shared_public = are_shared_strategies_public(&tree);
        nodes.retain_mut(|node| {
            let public = PublicNode::find(&tree, &node.name);
            public.inspect(|public| public.redact(node, are_shared_public)).is_some()
        });
        *omitted += all - nodes.len();
    }
    nodes.retain(|node| only.is_none_or(|name| node.name == name));
    let lacking_copy = nodes.iter().filter(|node| lacking.contains(&node.name)).count();

    for node in nodes {
        node.name = Name::from(node.name.as_bytes()).to_string();
        if report.stale.is_some() {
            withdraw_ok(node);
        }
    }
    reply::json(&ListReply { report, lacking_copy })
}

/// Removes the claims that hold only while a report is current.
fn withdraw_ok(node: &mut NodeReport) {
    if node.health == Health::Ok {
        node.health = Health::Unknown;
    }
    for copy in node.copies.iter_mut().filter(|copy| copy.state == "ok") {
        copy.state = "unknown".into();
    }
    node.running = None;
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct RunRequest {
    node: Name,
    strategy: Name,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
}

#[derive(Serialize)]
struct RunReply {
    requested: RunRequest,
}

/// Requests a run, with a body such as `{"node": "web1", "strategy": "auto"}`. `strategy` is the
/// name of one of the node's strategies, or else `full`, `increment` or `auto` for all of its
/// tasks. `all tasks` runs them all, whatever their names. The optional `source` selects one task
/// of that name, by its `command` or by its `paths` joined with spaces. It has at most 64 KiB.
///
/// The reply repeats the body as `requested` once the request is committed. It does not mean that
/// the backup succeeded: `GET /api/v1/backups` has the result.
///
/// | Status | Cause |
/// |---|---|
/// | 400, 404 | There is no such task, or no such node. |
/// | 409 | A run of the node is in progress or requested. |
/// | 503 | The node's host is unavailable, or there is no quorum. |
pub fn run(call: &Call) -> Reply {
    let request: RunRequest = call.body()?;
    let node = params::name("node", &request.node)?;
    let strategy = params::name("strategy", &request.strategy)?;
    let tasks = match &request.source {
        None => strategy.to_owned(),
        Some(source) if source.trim().is_empty() || source.len() > SOURCE_BYTES_MAX => {
            return Err(ApiError::Invalid(format!(
                "source must have 1 to {SOURCE_BYTES_MAX} bytes"
            )));
        }
        Some(source) => format!("{strategy} {source}"),
    };

    call.logged(format_args!("start backup {} of {}", request.strategy, request.node), || {
        Ok(call.host().backups.start(node, &tasks)?)
    })?;
    reply::json(&RunReply { requested: request })
}
