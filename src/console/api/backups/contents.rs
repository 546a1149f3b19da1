//! Browses, compares and downloads snapshots.
//!
//! As on a mount, only root may see the files in a snapshot, whatever their modes: a directory
//! outside the snapshot may have protected them.

use super::params;
use super::viewer::PublicNode;
use crate::backup_api::backups::{Change, ChangeKind, CompareQuery, Content, Download, FileInfo};
use crate::console::reply::{self, Reply, kind_name};
use crate::console::{call::Call, name::Name};
use crate::http::blocking;
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FilesQuery {
    node: Name,
    snapshot: Name,
    path: Option<Name>,
    from: Option<Name>,
}

#[derive(Serialize)]
struct Files {
    entries: Vec<FileRow>,
    total: usize,
    next: Option<Name>,
}

#[derive(Serialize)]
struct FileRow {
    name: Name,
    kind: &'static str,
    mode: String,
    uid: u32,
    gid: u32,
    bytes: u64,
    modified: Option<String>,
    target: Option<Name>,
}

/// Lists the directory `path` (default `/`) in `snapshot` of `node`. Returns `total`, up to 500
/// `entries` sorted by name, and `next`, which is the parameter `from` of the next page. An entry
/// has `name`, `kind`, `mode`, `uid`, `gid`, `bytes`, `modified` and a link's `target`.
///
/// Data that this replica lacks is fetched from another, so a peer that hangs can delay this route
/// and the next two. If no reachable replica has the data, the status is 503.
pub fn files(call: &Call) -> Reply {
    call.require_admin()?;
    let FilesQuery { node, snapshot, path, from } = call.query()?;
    let (of, path) = (params::snapshot(&node, &snapshot)?, params::path(path)?);
    let page = call.host().backups.files(&of, &path, &from.map(|it| it.0).unwrap_or_default())?;
    let row = |file: FileInfo| FileRow {
        name: Name(file.name),
        kind: kind_name(file.kind),
        mode: format!("{:04o}", file.mode),
        uid: file.uid,
        gid: file.gid,
        bytes: file.bytes,
        modified: file.modified,
        target: file.target.map(Name),
    };
    let entries = page.entries.into_iter().map(row).collect();
    reply::json(&Files { entries, total: page.total, next: page.next.map(Name) })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangesQuery {
    node: Name,
    old: Name,
    new: Name,
    path: Option<Name>,
    #[serde(default)]
    metadata: bool,
}

#[derive(Serialize)]
struct Changes {
    changes: Vec<ChangeRow>,
    unreadable: Vec<String>,
    truncated: bool,
}

#[derive(Serialize)]
struct ChangeRow {
    change: ChangeKind,
    path: Name,
    kind: &'static str,
    bytes: u64,
}

/// Compares `path` (default `/`) in the snapshots `old` and `new` of `node`. Both must have files.
///
/// Fields:
///
/// - `changes`: Each has `path`, `kind`, `bytes` and `change`: `added`, `removed`, `modified`,
///   `type`, or with the parameter `metadata=true` also `metadata`.
/// - `unreadable`: The directories that could not be compared
/// - `truncated`: Whether the comparison stopped after 1,000 results or 20 seconds
pub fn compare(call: &Call) -> Reply {
    call.require_admin()?;
    let ChangesQuery { node, old, new, path, metadata } = call.query()?;
    let found = call.host().backups.compare(&CompareQuery {
        old: params::snapshot(&node, &old)?,
        new: params::name("new", &new)?.into(),
        path: params::path(path)?,
        metadata,
    })?;
    let row = |change: Change| ChangeRow {
        change: change.kind,
        path: Name(change.path),
        kind: kind_name(change.entry_kind),
        bytes: change.bytes,
    };
    let changes = found.changes.into_iter().map(row).collect();
    reply::json(&Changes { changes, unreadable: found.unreadable, truncated: found.truncated })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DownloadQuery {
    node: Name,
    snapshot: Name,
    path: Option<Name>,
    #[serde(default)]
    check: bool,
}

#[derive(Serialize)]
struct Checked {
    file_name: Name,
    bytes: u64,
}

/// Downloads from `snapshot` of `node`. With `check=true`, it only reads the first bytes, and
/// returns `file_name` and `bytes` as JSON.
///
/// Without `path`, the reply is the snapshot's stream. If `path` is a regular file, it is that
/// file's content. A directory comes as a tar archive with modes, numeric owners, times, links and
/// extended attributes. That has no sockets, and holes become zeros.
///
/// Every download has an exact `Content-Length`. If a read fails, the daemon logs the cause and
/// closes the connection early, so the client reports a failure. The file name starts with
/// `suspect-` or `bad-` if the snapshot has that state.
///
/// An archive has at most 1,000,000 entries and paths of 4,096 bytes (413). After 2 MiB of paths of
/// hard-linked files, links to further files become copies. A replica serves eight downloads at
/// once, including those of observers (503). A download cannot be resumed. `keepfs backup restore`
/// has no limit on entries, and continues past lost data.
pub fn download(call: &Call) -> Reply {
    let DownloadQuery { node, snapshot, path, check } = call.query()?;
    let of = params::snapshot(&node, &snapshot)?;
    let is_public = path.is_none()
        && PublicNode::find(&call.tree(), &of.node).is_some_and(|it| it.has_public_streams());
    if !is_public {
        call.require_admin()?;
    }
    let content = if path.is_some() { Content::Path(params::path(path)?) } else { Content::Stream };
    let Download { info, reader } = call.host().backups.download(&of, &content)?;
    if check {
        return reply::json(&Checked { file_name: Name(info.file_name), bytes: info.bytes });
    }
    reply::download(&info.file_name, blocking::stream(reader, info.bytes))
}
