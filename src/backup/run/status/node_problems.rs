//! Gives each node a copy of its own problems, for the hosts that may read only that node.

use super::files::{BackupDir, Node};
use crate::backup::catalog::SNAPSHOTS;
use crate::cluster::{BackupAdvice, NodeProblems};
use crate::error::Error;
use crate::tree::Command;

/// Writes a node's file as the coordinator `me`, or removes it if there is no problem. Fails only
/// if the cluster does not answer: one node's quota must not hold up the others.
pub(super) fn write(
    backup_dir: &BackupDir,
    me: &str,
    node: &Node,
    problems: Vec<BackupAdvice>,
) -> Result<(), Error> {
    // `rmdir` removes a node without snapshots only if it lacks this file.
    let written = match problems.is_empty() || !has_snapshots(backup_dir, node) {
        true => remove(backup_dir, node),
        false => replace(backup_dir, me, node, problems),
    };

    match written {
        Err(error) if is_refusal(&error) => {
            log::debug!("backup of {}: {error}", node.name);
            Ok(())
        }
        other => other,
    }
}

fn is_refusal(error: &Error) -> bool {
    !matches!(error.errno(), libc::EROFS | libc::ETIMEDOUT | libc::EIO)
}

fn has_snapshots(backup_dir: &BackupDir, node: &Node) -> bool {
    let tree = backup_dir.0.tree();
    let directory = tree.lookup(node.directory, SNAPSHOTS.as_bytes());

    directory.is_ok_and(|ino| tree.names(ino).next().is_some())
}

fn replace(
    backup_dir: &BackupDir,
    me: &str,
    node: &Node,
    problems: Vec<BackupAdvice>,
) -> Result<(), Error> {
    let file = NodeProblems::file(&backup_dir.0.tree(), node.directory);
    if file.is_none() {
        remove(backup_dir, node)?;
    }

    let records = NodeProblems::new(&backup_dir.0.tree(), node.directory, me, problems);
    let put = |text: String| backup_dir.put(node.directory, NodeProblems::FILE, text.as_bytes());
    let json = |records: &NodeProblems| format!("{}\n", serde_json::json!(records));

    // If the node's quota refuses the text, the old one must not stay in force.
    let mut written = put(json(&records));
    if written.as_ref().is_err_and(is_refusal) {
        written = put(json(&records.shortened(&node.name)));
    }
    if written.as_ref().is_err_and(is_refusal) {
        written = put(String::new());
    }
    written
}

fn remove(backup_dir: &BackupDir, node: &Node) -> Result<(), Error> {
    let name = NodeProblems::FILE.as_bytes();
    if backup_dir.0.tree().lookup(node.directory, name).is_err() {
        return Ok(());
    }

    backup_dir.submit(Command::Unlink { parent: node.directory, name: name.into() }).map(drop)
}
