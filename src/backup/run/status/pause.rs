//! Pauses a node: nothing of it starts on schedule while its directory has the file `paused`.
//! In a rehearsal, every node is paused.
//!
//! keepfs itself pauses a node whose host may have lost its files. Such a node is *held*: it also
//! refuses requested runs and prunes, and is a failure, until its paths are restored. What writers
//! store meanwhile is suspect.

use super::files::{BackupDir, Node};
use crate::backup::catalog::{Catalog, TreeCatalog, newest_first};
use crate::backup::model::manifest::timestamp;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::tree::{self, Command, HELD, Ino};
use crate::util::escape;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

pub const PAUSED: &str = tree::PAUSED;
/// The start of the file in `/backup` that marks a node as deleted.
pub(crate) const TOMBSTONE_PREFIX: &str = ".deleted.";
pub(super) const DELETED: &str = "the node is deleted: `keepfs backup delete --undo` keeps it";

/// The state of a node after a restore on its host.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AfterRestore {
    NotHeld,
    StillHeld,
    Resumed,
}

/// The content of `paused`.
#[derive(Default)]
struct PauseFile {
    /// Why an operator has paused the node.
    pause: Option<String>,
    /// The paths that are back since the node was held, one per line.
    hold: Option<String>,
}

impl PauseFile {
    fn read(backup_dir: &BackupDir, node: &Node) -> PauseFile {
        let Some(text) = backup_dir.read(node.directory, PAUSED) else {
            return PauseFile::default();
        };
        let text = String::from_utf8_lossy(&text);

        match text.split_once(HELD) {
            Some((pause, hold)) => PauseFile {
                pause: (!pause.is_empty()).then(|| pause.trim().to_owned()),
                hold: Some(hold.trim_start().to_owned()),
            },
            None => PauseFile { pause: Some(text.trim().to_owned()), hold: None },
        }
    }

    fn write(self, backup_dir: &BackupDir, node: &Node) -> Result<(), Error> {
        let pause = self.pause.map(|why| format!("{why}\n"));
        let hold = self.hold.map(|paths| format!("{HELD}\n{paths}"));
        let text = String::from_iter(pause.into_iter().chain(hold));

        if text.is_empty() {
            let name = PAUSED.as_bytes().into();
            return backup_dir.submit(Command::Unlink { parent: node.directory, name }).map(drop);
        }
        backup_dir.put(node.directory, PAUSED, text.as_bytes())
    }
}

/// Returns why a node refuses requested runs and prunes.
pub(crate) fn refusal(backup_dir: &BackupDir, node: &Node) -> Option<String> {
    if is_deleted(backup_dir, node) {
        return Some(DELETED.to_owned());
    }

    let hold =
        PauseFile::read(backup_dir, node).hold.filter(|_| !backup_dir.0.tree().is_rehearsal());
    hold_message(&node.name, hold.and(Some(HELD)))
}

/// Pauses a node, or changes the reason. A hold stays.
pub(crate) fn pause(backup_dir: &BackupDir, node: &Node, why: String) -> Result<(), Error> {
    PauseFile { pause: Some(why), ..PauseFile::read(backup_dir, node) }.write(backup_dir, node)
}

/// Returns the message for a node whose [`note`] says that it is held, and not paused as well.
pub(crate) fn hold_message(node: &str, note: Option<&str>) -> Option<String> {
    let node = escape::argument(node);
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

/// Holds a node, with none of its paths restored.
pub(crate) fn hold(backup_dir: &BackupDir, node: &Node) -> Result<(), Error> {
    log::warn!("backup of {}: {HELD}", escape::line(&node.name));
    PauseFile { hold: Some(String::new()), ..PauseFile::read(backup_dir, node) }
        .write(backup_dir, node)
}

/// Holds a recovered node if writers bring its snapshots. They do not wait for a scheduler.
pub(crate) fn hold_writers(catalog: &TreeCatalog, name: &str) -> Result<(), Error> {
    let backup_dir = BackupDir::new(catalog.shared_cluster());
    let node = backup_dir.node(name).filter(|_| !tree::is_tree_node_name(name.as_bytes()));

    match node {
        Some(node) if newest_first(catalog, name)?.any(|(_, it)| it.is_written()) => {
            hold(&backup_dir, &node)
        }
        _ => Ok(()),
    }
}

/// Notes that `paths`, one per line, are back on `host`. Resumes a held node once all are.
pub(crate) fn note_restore(
    cluster: Arc<dyn Cluster>,
    name: &str,
    host: &str,
    paths: &str,
) -> Result<AfterRestore, Error> {
    let backup_dir = BackupDir::new(cluster);
    let Some(node) = backup_dir.node(name).filter(|_| !backup_dir.0.tree().is_rehearsal()) else {
        return Ok(AfterRestore::NotHeld);
    };
    let PauseFile { pause, hold: Some(earlier) } = PauseFile::read(&backup_dir, &node) else {
        return Ok(AfterRestore::NotHeld);
    };
    if backup_dir.host(&node).as_deref() != Some(host) || paths.is_empty() {
        return Ok(AfterRestore::StillHeld);
    }

    let text = format!("{earlier}{paths}\n");
    let is_back =
        |path: &Path| text.lines().any(|top| top.starts_with('/') && path.starts_with(top));
    let (tasks, faults) = backup_dir.tasks(&node);
    let mut sources = tasks.iter().map(|task| &task.strategy);

    // Nothing shows whether a dump has been loaded.
    let stream = backup_dir.0.tree().lookup(node.directory, b"backup");
    if faults.is_empty()
        && !stream.is_ok_and(|file| backup_dir.0.tree().stream_latest(file).is_some())
        && sources.all(|it| it.command.is_none() && it.paths.iter().all(|path| is_back(path)))
    {
        let state = if pause.is_some() { AfterRestore::NotHeld } else { AfterRestore::Resumed };
        return PauseFile { pause, hold: None }.write(&backup_dir, &node).map(|()| state);
    }
    PauseFile { pause, hold: Some(text) }
        .write(&backup_dir, &node)
        .map(|()| AfterRestore::StillHeld)
}

/// Returns the text of the node's `paused` for `status`, or `None` if the node is not paused.
pub fn note(backup_dir: &BackupDir, node: &Node) -> Option<String> {
    if backup_dir.0.tree().is_rehearsal() {
        return Some("this cluster is a rehearsal".to_owned());
    }

    let PauseFile { pause, hold } = PauseFile::read(backup_dir, node);
    let pause =
        pause.map(|why| if why.is_empty() { "yes".to_owned() } else { escape::message(&why) });
    pause
        .into_iter()
        .chain(hold.map(|_| HELD.to_owned()))
        .reduce(|why, held| format!("{why}; {held}"))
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

    let file = PauseFile::read(&backup_dir, &node);
    match (is_paused, file.pause, file.hold) {
        (true, Some(_), _) | (false, None, None) => return Ok(false),
        (true, None, _) => {
            pause(&backup_dir, &node, format!("since {}", timestamp(Timestamp::now())))?
        }
        (false, ..) => PauseFile::default().write(&backup_dir, &node)?,
    }
    Ok(true)
}
