//! Browses, compares and downloads snapshots.
//!
//! As on a mount, only root may see the files in a snapshot, whatever their modes: a directory
//! outside the snapshot may have protected them.

use super::params;
use super::viewer::PublicNode;
use crate::cluster::backups::{Change, ChangeKind, CompareQuery, Content, Download, FileInfo};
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
