//! Pauses a node: nothing of it starts on schedule while its directory has the file `paused`.
//! In a rehearsal, every node is paused.
//!
//! keepfs itself pauses a node whose host may have lost its files. Such a node is *held*: it also
//! refuses requested runs and prunes, and is a failure, until its paths are restored.

use super::files::{BackupDir, Node};
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::model::manifest::timestamp;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::tree::{Command, Ino};
use crate::util::escape;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

pub const PAUSED: &str = "paused";
/// The first line of a held node's `paused`. Each further line is a path that has been restored.
const HELD: &str = "held: its host is new, and may lack its files";
/// The start of the file in `/backup` that marks a node as deleted.
pub(crate) const TOMBSTONE_PREFIX: &str = ".deleted.";
pub(crate) const DELETED: &str = "the node is deleted: `keepfs backup delete --undo` keeps it";

/// The state of a node after a restore on its host.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AfterRestore {
    NotHeld,
    StillHeld,
    Resumed,
}

/// Returns the message for a node whose [`note`] says that it is held.
pub(crate) fn hold_message(node: &str, note: Option<&str>) -> Option<String> {
    let node = shell_words::quote(node);
    (note == Some(HELD))
        .then(|| format!("{HELD}: restore them, or run `keepfs backup resume {node}`"))
}

pub(crate) fn tombstone_name(directory: Ino) -> String {
    format!("{TOMBSTONE_PREFIX}{}", directory.0)
}

/// Returns whether the node is in the grace period of its deletion.
pub(crate) fn is_deleted(backup_dir: &BackupDir, node: &Node) -> bool {
    backup_dir.read(Ino::BACKUP, &tombstone_name(node.directory)).is_some()
}

/// Returns whether a run could displace one of the node's snapshots.
pub(crate) fn has_runs(catalog: &dyn Catalog, node: &str) -> Result<bool, Error> {
    Ok(newest_first(catalog, node)?.any(|(_, it)| it.run.is_some() || it.strategy.is_some()))
}

/// Holds a node, unless it is paused.
pub(crate) fn hold(backup_dir: &BackupDir, node: &Node) -> Result<(), Error> {
    if note(backup_dir, node).is_some() {
        return Ok(());
    }

    log::warn!("backup of {}: {HELD}", escape::line(&node.name));
    backup_dir.put(node.directory, PAUSED, format!("{HELD}\n").as_bytes())
}

/// Notes that `paths`, one per line, are back on `host`. Resumes a held node once all are.
pub(crate) fn note_restore(
    cluster: Arc<dyn Cluster>,
    name: &str,
    host: &str,
    paths: &str,
) -> Result<AfterRestore, Error> {
    let backup_dir = BackupDir::new(Arc::clone(&cluster));
    let is_held = |node: &Node| note(&backup_dir, node).as_deref() == Some(HELD);
    let Some(node) = backup_dir.node(name).filter(is_held) else {
        return Ok(AfterRestore::NotHeld);
    };
    if backup_dir.host(&node).as_deref() != Some(host) || paths.is_empty() {
        return Ok(AfterRestore::StillHeld);
    }

    let text = format!("{}{paths}\n", backup_dir.read_text(&node, PAUSED));
    let is_back =
        |path: &Path| text.lines().any(|top| top.starts_with('/') && path.starts_with(top));
    let (tasks, faults) = backup_dir.tasks(&node);
    let mut sources = tasks.iter().map(|task| &task.strategy);

    // Nothing shows whether a dump has been loaded.
    if faults.is_empty()
        && sources.all(|it| it.command.is_none() && it.paths.iter().all(|path| is_back(path)))
    {
        return set_paused(cluster, name, false).map(|_| AfterRestore::Resumed);
    }
    backup_dir.put(node.directory, PAUSED, text.as_bytes()).map(|()| AfterRestore::StillHeld)
}

/// Returns the text of the node's `paused` for `status`, or `None` if the node is not paused.
pub fn note(backup_dir: &BackupDir, node: &Node) -> Option<String> {
    if backup_dir.0.tree().is_rehearsal() {
        return Some("this cluster is a rehearsal".to_owned());
    }

    let text = backup_dir.read(node.directory, PAUSED)?;
    Some(match String::from_utf8_lossy(&text).trim() {
        "" => "yes".to_owned(),
        text if text.starts_with(HELD) => HELD.to_owned(),
        text => escape::message(text),
    })
}

/// Pauses or resumes a node. Returns `false` if it was in that state already.
pub fn set_paused(cluster: Arc<dyn Cluster>, node: &str, is_paused: bool) -> Result<bool, Error> {
    let backup_dir = BackupDir::new(cluster);
    backup_dir.catch_up()?;
    let unknown = || Error::Backup(format!("there is no {node} in /backup/node"));
    let node = backup_dir.node(node).ok_or_else(unknown)?;
    if !is_paused && backup_dir.0.tree().is_rehearsal() {
        return Err(Error::Backup(
            "this cluster is a rehearsal: nothing starts on schedule".into(),
        ));
    }

    if !is_paused && is_deleted(&backup_dir, &node) {
        return Err(Error::Backup(DELETED.into()));
    }

    // A pause replaces a hold, and so ends its alarm.
    let is_held = note(&backup_dir, &node).as_deref() == Some(HELD);
    if backup_dir.read(node.directory, PAUSED).is_some() == is_paused && !is_held {
        return Ok(false);
    }
    if is_paused {
        let text = format!("since {}\n", timestamp(Timestamp::now()));
        backup_dir.put(node.directory, PAUSED, text.as_bytes())?;
    } else {
        let name = PAUSED.as_bytes().into();
        backup_dir.submit(Command::Unlink { parent: node.directory, name })?;
    }
    Ok(true)
}
