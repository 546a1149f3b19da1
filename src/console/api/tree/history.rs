//! Lists the changes of a path, which need not exist any more.

use super::view::{TreePath, View, row_limit};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, name::Name};
use crate::edits::history::{LoggedChange, Scope};
use crate::tree::Zxid;
use crate::tree::history::Operation;
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    path: TreePath,
    #[serde(default)]
    recursive: bool,
    since: Option<Zxid>,
    until: Option<Zxid>,
    limit: Option<usize>,
}

#[derive(Serialize)]
struct History {
    changes: Vec<Row>,
    zxid: String,
    last_erasure: String,
    next: Option<String>,
    oldest: Option<String>,
}

#[derive(Serialize)]
struct Row {
    zxid: String,
    time: String,
    host: Option<Name>,
    uid: Option<u32>,
    login: Option<Name>,
    command: Option<Name>,
    command_id: Option<String>,
    operation: Operation,
    path: Name,
    from: Option<Name>,
    transient: bool,
    diff: Option<String>,
}

/// Lists the changes of a path, newest first. The path need not exist. An observer reads the
/// history from a replica, so it must be able to reach one.
///
/// A page ends at `limit` changes, 1 MiB of diffs or 3 seconds of searching, but never within a log
/// entry. It can therefore be longer than `limit`, or be empty and still have a `next`.
///
/// | Parameter | Meaning |
/// |---|---|
/// | `recursive` | `true` includes everything below the path, and omits the diffs. |
/// | `since`, `until` | Only changes after the first zxid, and up to the second |
///
/// Fields:
///
/// - `changes[].zxid`, `.time`, `.operation`, `.path`, `.from`: As in `keepfs history`
/// - `changes[].host`, `.uid`, `.login`: The author. `login` is that of a ZooKeeper client or of
///   the console's user.
/// - `changes[].command`, `.command_id`: The command's name, and an id that its changes share; or
///   null
/// - `changes[].transient`: Whether undo ignores the file
/// - `changes[].diff`: A unified diff, for text files of up to 1 MiB
/// - `next`: The `until` of the next page, or null
/// - `oldest`: The time at which the history starts, if older changes are no longer kept
/// - `zxid`: The `since` with which to ask for newer changes
/// - `last_erasure`: When this changes, discard the pages that you have kept.
pub(super) fn history(call: &Call) -> Reply {
    let Query { path, recursive, since, until, limit } = call.query()?;
    let (view, limit) = (View::of(call), row_limit(limit)?);
    if view.lookup(&path)?.is_some_and(|found| !view.may_read(found.ino)) {
        return Err(path.forbidden());
    }
    let zxids = since.unwrap_or(0).saturating_add(1)..=until.unwrap_or(Zxid::MAX);
    let (now, depth) = (&**view.tree, if recursive { usize::MAX } else { 0 });
    let page = view.as_history_viewer(|viewer| {
        let scope = Scope { viewer, now, path: &path.0, depth, wants_diff: !recursive };
        scope.page(&**call.cluster(), zxids, limit)
    })?;
    reply::json(&History {
        changes: page.changes.into_iter().map(row).collect(),
        zxid: now.zxid().to_string(),
        last_erasure: now.last_erasure().to_string(),
        next: page.next.map(|zxid| zxid.to_string()),
        oldest: page.oldest.and_then(|reach| reach.time),
    })
}

fn row(LoggedChange { zxid, stamp, actor, change }: LoggedChange) -> Row {
    let from = change.moved_from().map(Name::from);
    Row {
        zxid: zxid.to_string(),
        time: reply::time(stamp),
        host: (!actor.host.is_empty()).then(|| Name::from(&*actor.host)),
        uid: actor.uid(),
        login: actor.login().map(|login| Name(login.into())),
        command: actor.program().map(|program| Name(program.into())),
        command_id: actor.command_label(),
        operation: change.operation,
        path: TreePath(change.path).to_name(),
        from,
        transient: change.is_transient,
        diff: change.diff,
    }
}
