//! Replaces the text of a file by compare-and-set.
//!
//! The checks here explain a refusal. The comparison that counts is the tree's, when it applies the
//! [`Replace`].

use super::content::{RevisionTag, TEXT_BYTES_MAX};
use super::view::{TreePath, committed_tree, unavailable};
use crate::backup_api::backup_files::BackupFileKind;
use crate::cluster::Failure;
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError};
use crate::edits::graft::explain;
use crate::edits::history::{file_text, unified_diff};
use crate::tree::{Ino, Refusal, Replace, Tree};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    path: TreePath,
    revision: RevisionTag,
    text: String,
}

#[derive(Serialize)]
struct Preview {
    diff: String,
}

#[derive(Serialize)]
struct Saved {
    size: usize,
}

/// The reason why the console does not edit a file.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadOnly {
    #[error("keepfs maintains it")]
    Generated,
    #[error("it belongs to another program's session")]
    Ephemeral,
    #[error("a fence reserves it for the holder of a lock")]
    Fenced,
    #[error("it is a copy of a ZooKeeper ensemble's znode until the cut-over")]
    Followed,
    #[error("it is not a text file of at most {TEXT_BYTES_MAX} bytes")]
    NotText,
}

/// Returns why a file cannot be edited, whatever it contains.
pub(super) fn read_only(tree: &Tree, ino: Ino) -> Option<ReadOnly> {
    if std::iter::once(ino).chain(tree.above(ino)).any(|ino| tree.is_generated(ino)) {
        Some(ReadOnly::Generated)
    } else if tree.is_followed_znode(ino) {
        Some(ReadOnly::Followed)
    } else if tree.ends_with_session(ino) {
        Some(ReadOnly::Ephemeral)
    } else {
        tree.is_fenced(ino).then_some(ReadOnly::Fenced)
    }
}

pub(super) fn is_current(tree: &Tree, path: &TreePath, RevisionTag(seen): RevisionTag) -> bool {
    tree.at_path(&path.0).and_then(|ino| tree.revision(ino)) == Some(seen)
}

/// Refuses a text before the tree does, whose refusal would become a problem of the cluster.
pub(super) fn check_size(tree: &Tree, text: &str) -> Result<(), ApiError> {
    let limit = TEXT_BYTES_MAX.min(tree.usage().limits.file_bytes as usize);
    if text.len() > limit {
        return Err(ApiError::TooLarge(format!("the text exceeds the limit of {limit} bytes")));
    }
    Ok(())
}

/// Makes the checks of an edit and returns its `diff`. It changes nothing.
pub(super) fn preview(call: &Call) -> Reply {
    let edit: Edit = call.body()?;
    let old = edit.check(call, &committed_tree(call)?)?;
    reply::json(&Preview { diff: unified_diff(&old, &edit.text) })
}

/// Takes `{"path", "revision", "text"}`, replaces the file's content, and returns its `size`. The
/// comparison and the write are one log entry. The file keeps its inode, owner and mode. Like any
/// write, an edit ignores advisory locks.
///
/// Errors:
///
/// - 409: The file was written, replaced, moved or removed since `revision`.
/// - 400: The file is a backup strategy, and the text is invalid. The message names the line.
/// - 403: The file is ephemeral, a ticket, fenced, maintained by keepfs, binary or over 1 MiB; or
///   the tree refuses the write.
/// - 413: The text exceeds 1 MiB or `max_file_size`.
pub(super) fn edit(call: &Call) -> Reply {
    let edit: Edit = call.body()?;
    call.logged(format_args!("edit {}", edit.path), || edit.commit(call))?;
    reply::json(&Saved { size: edit.text.len() })
}

impl Edit {
    /// Returns the file's text in `tree`, if the edit may replace it.
    fn check(&self, call: &Call, tree: &Tree) -> Result<String, ApiError> {
        let Edit { path, revision: RevisionTag(seen), text } = self;
        if !is_current(tree, path, self.revision) {
            return Err(self.conflict());
        }
        let old = match read_only(tree, seen.ino) {
            Some(reason) => Err(reason),
            None => file_text(tree, seen.ino).ok_or(ReadOnly::NotText),
        };
        let old = old.map_err(|why| ApiError::Forbidden(format!("cannot edit {path}: {why}")))?;
        check_size(tree, text)?;
        for strategy in self.strategy_paths(tree) {
            if let Some(fault) =
                call.host().streams.strategy_fault(tree, &strategy, text.as_bytes())
            {
                return Err(ApiError::Invalid(format!("invalid backup strategy, {fault}")));
            }
        }
        Ok(old)
    }

    fn commit(&self, call: &Call) -> Result<(), ApiError> {
        let (cluster, text) = (&**call.cluster(), self.text.as_bytes());
        let tree = committed_tree(call)?;
        self.check(call, &tree)?;
        let replace =
            Replace { path: self.path.0.clone(), seen: self.revision.0, data: text.into() };
        let session = cluster.wait_for_session().map_err(unavailable)?;
        let command = tree.with_origin(replace.to_command(), call.origin());
        match cluster.submit_and_wait(session, command) {
            Err(Failure::Refused(Refusal::Stale)) => return Err(self.conflict()),
            Err(refused @ Failure::Refused(_)) => {
                let message = format!("cannot edit {}: {}", self.path, explain(refused));
                return Err(ApiError::Forbidden(message));
            }
            answer => answer?,
        };
        // As on a mount, a valid save clears the record of an earlier, rejected one.
        for path in self.strategy_paths(&tree) {
            call.host().streams.check(&path, text, Box::new(drop));
        }
        Ok(())
    }

    /// Returns the names under which the file is a backup strategy.
    fn strategy_paths(&self, tree: &Tree) -> impl Iterator<Item = String> {
        tree.places(self.revision.0.ino).filter_map(|(directory, name)| {
            match BackupFileKind::at(tree, directory, name)? {
                BackupFileKind::Strategy { path } => Some(path),
                BackupFileKind::Control { .. } => None,
            }
        })
    }

    fn conflict(&self) -> ApiError {
        ApiError::Conflict(format!(
            "{} has changed since you read it; nothing was saved",
            self.path
        ))
    }
}
