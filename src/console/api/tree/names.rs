//! Creates, renames and removes a file. None of them replaces or removes a second one.

use super::content::RevisionTag;
use super::edit::{check_size, is_current, read_only};
use super::view::{TreePath, committed_tree, unavailable};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError};
use crate::limits::NAME_BYTES_MAX;
use crate::tree::graft::{Caller, Edit, EditBatch, Guard, RefusedEdit};
use crate::tree::{Attributes, Refusal, Role, Tree};
use serde::Deserialize;
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    path: TreePath,
    text: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rename {
    path: TreePath,
    to: TreePath,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Remove {
    path: TreePath,
    revision: Option<RevisionTag>,
}

/// Takes `{"path", "text"}`, creates that file, and returns its `path`. The text has at most 1 MiB
/// and `max_file_size` (413). The status is 400 if the path exists or its name has over 255 bytes,
/// and 404 if its directory does not exist. It is 403 in `/backup`, and in a directory with a role
/// or a fence.
pub(super) fn create(call: &Call) -> Reply {
    let Create { path, text } = call.body()?;

    call.logged(format_args!("create {path}"), || {
        let tree = committed_tree(call)?;
        check_size(&tree, &text)?;
        check_new(&tree, &path)?;
        call.change_files(|files| files.put(plain(&path), text.as_bytes(), true))
    })?;
    reply::json(&json!({"path": path.to_name()}))
}

/// Takes `{"path", "to"}`, moves a file, and returns its new `path`. The file must be one that
/// `tree/remove` accepts, and `to` a path that `tree/create` accepts, so nothing is replaced.
pub(super) fn rename(call: &Call) -> Reply {
    let Rename { path, to } = call.body()?;

    call.logged(format_args!("rename {path} to {to}"), || {
        let tree = committed_tree(call)?;
        check_old(&tree, &path)?;
        check_new(&tree, &to)?;
        call.change_files(|files| files.rename(plain(&path), plain(&to), false))
    })?;
    reply::json(&json!({"path": to.to_name()}))
}

/// Takes `{"path", "revision"}`, removes that file, and returns its `path`. The status is 403 for a
/// directory, a file in `/backup`, and one that is locked, ephemeral, fenced or maintained by
/// keepfs. It is 409 if the file was written, replaced, moved or removed since the optional
/// `revision` of `tree/stat`. That comparison and the removal are one log entry.
pub(super) fn remove(call: &Call) -> Reply {
    let Remove { path, revision } = call.body()?;

    call.logged(format_args!("remove {path}"), || {
        let tree = committed_tree(call)?;
        if revision.is_some_and(|seen| !is_current(&tree, &path, seen)) {
            return Err(conflict(&path));
        }
        check_old(&tree, &path)?;

        match revision {
            Some(_) => remove_unchanged(call, &tree, &path),
            None => call.change_files(|files| files.remove(plain(&path), false, &|| ())),
        }
    })?;
    reply::json(&json!({"path": path.to_name()}))
}

/// Removes a file if it is still as `tree` has it.
fn remove_unchanged(call: &Call, tree: &Tree, path: &TreePath) -> Result<(), ApiError> {
    let edits = vec![Edit::expect(&path.0, Guard::of(tree, &path.0)), Edit::remove(&path.0)];
    let batch = EditBatch { caller: Caller::ROOT, source: tree.zxid(), edits };
    let command = tree.with_origin(batch.to_command(), call.origin());

    let session = call.cluster().wait_for_session().map_err(unavailable)?;
    let reply = call.cluster().submit_and_wait(session, command)?;
    match RefusedEdit::from_reply(&reply).map(|refused| refused.refusal) {
        None => Ok(()),
        Some(Refusal::Stale | Refusal::Busy) => Err(conflict(path)),
        Some(refusal) => Err(refusal.into()),
    }
}

fn plain(path: &TreePath) -> &Path {
    Path::new(OsStr::from_bytes(&path.0))
}

fn check_old(tree: &Tree, path: &TreePath) -> Result<(), ApiError> {
    let file = tree.at_path(&path.0).and_then(|ino| tree.attributes(ino));
    let file = file.ok_or_else(|| ApiError::NotFound(format!("{path} does not exist")))?;

    if file.is_directory() {
        return Err(refusal(path, "it is a directory"));
    }
    if tree.lock_holder(file.ino).is_some() {
        return Err(refusal(path, "it is locked"));
    }
    check_writable(tree, path, &file)
}

fn check_new(tree: &Tree, path: &TreePath) -> Result<(), ApiError> {
    if tree.at_path(&path.0).is_some() {
        return Err(ApiError::Invalid(format!("{path} already exists")));
    }
    if path.names().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(ApiError::Invalid(format!("a name has at most {NAME_BYTES_MAX} bytes")));
    }

    let parent = &path.0[..path.0.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
    let parent = tree.at_path(parent).and_then(|ino| tree.attributes(ino));
    let missing = || ApiError::NotFound(format!("the directory of {path} does not exist"));
    let parent = parent.filter(Attributes::is_directory).ok_or_else(missing)?;

    if parent.role != Role::Plain {
        return Err(refusal(path, format!("its directory has the role {}", parent.role.name())));
    }
    check_writable(tree, path, &parent)
}

fn check_writable(tree: &Tree, path: &TreePath, inode: &Attributes) -> Result<(), ApiError> {
    // A name there can be a strategy or a request, which only a mount checks.
    if path.names().next() == Some(b"backup") {
        return Err(refusal(path, "it belongs to the backups"));
    }
    read_only(tree, inode.ino).map_or(Ok(()), |reason| Err(refusal(path, reason)))
}

fn conflict(path: &TreePath) -> ApiError {
    ApiError::Conflict(format!("{path} has changed since you read it, and was left alone"))
}

fn refusal(path: &TreePath, reason: impl std::fmt::Display) -> ApiError {
    ApiError::Forbidden(format!("cannot change {path}: {reason}"))
}
