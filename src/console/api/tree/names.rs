//! Creates, renames and removes a file. None of them replaces or removes a second one.

use super::content::TEXT_BYTES_MAX;
use super::edit::read_only;
use super::view::{PathQuery, TreePath, committed_tree};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError};
use crate::tree::{Attributes, Role, Tree};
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

/// Takes `{"path", "text"}`, creates that file, and returns its `path`. The text has at most 1 MiB
/// (413). The status is 400 if the path exists, and 404 if its directory does not. It is 403 in
/// `/backup`, and in a directory with a role or a fence.
pub(super) fn create(call: &Call) -> Reply {
    let Create { path, text } = call.body()?;
    if text.len() > TEXT_BYTES_MAX {
        let message = format!("the text exceeds the limit of {TEXT_BYTES_MAX} bytes");
        return Err(ApiError::TooLarge(message));
    }

    call.logged(format_args!("create {path}"), || {
        check_new(&committed_tree(call)?, &path)?;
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

/// Takes `{"path"}`, removes that file, and returns its `path`. The status is 403 for a directory,
/// a file in `/backup`, and one that is locked, ephemeral, fenced or maintained by keepfs.
pub(super) fn remove(call: &Call) -> Reply {
    let PathQuery { path } = call.body()?;

    call.logged(format_args!("remove {path}"), || {
        check_old(&committed_tree(call)?, &path)?;
        call.change_files(|files| files.remove(plain(&path), false, &|| ()))
    })?;
    reply::json(&json!({"path": path.to_name()}))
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

fn refusal(path: &TreePath, reason: impl std::fmt::Display) -> ApiError {
    ApiError::Forbidden(format!("cannot change {path}: {reason}"))
}
