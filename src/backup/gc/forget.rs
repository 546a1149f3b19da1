//! Marks a snapshot for deletion at an operator's request, whatever the `keep` rules say.
//!
//! The mark is the one that a prune sets, so the same grace period and checks apply.

use crate::backup::Backup;
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::model::manifest::{Manifest, Note, timestamp};
use crate::backup::restore::Target;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The effect of `keepfs backup forget` on a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ForgetMode {
    Mark,
    DryRun,
    Undo,
}

/// The result for one snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct Forgotten {
    pub node: String,
    pub snapshot: String,
    /// The end of the grace period, in RFC 3339. `None` after an undo.
    pub recoverable_until: Option<String>,
}

impl Backup {
    /// Sets or removes the mark of the one snapshot that `target` selects.
    pub(crate) fn forget(&self, target: &Target, mode: ForgetMode) -> Result<Forgotten, Error> {
        let (catalog, node) = (&*self.catalog, target.node.clone());
        let now = catalog.now()?;
        let (snapshot, mut manifest) = only_snapshot(catalog, target)?;
        if mode == ForgetMode::Undo {
            if !manifest.is_forgotten() {
                let why = "was not forgotten; to save it from a prune, use `keepfs backup hold`";
                return Err(Error::Backup(format!("{snapshot} {why}")));
            }
            catalog.amend(&node, &snapshot, &|manifest| manifest.going = None)?;
            return Ok(Forgotten { node, snapshot, recoverable_until: None });
        }
        let refuse = |why| Error::Backup(format!("cannot forget {snapshot}: {why}"));
        let tasks = self.runs.as_ref().map(|runs| runs.tasks_of(&node)).unwrap_or_default();
        if let Some(why) = reason_to_stay(catalog, &node, &manifest, &tasks)? {
            return Err(refuse(why));
        }
        let note = Note { at: timestamp(now), by: self.peers.me().name };
        match mode {
            ForgetMode::DryRun => manifest.mark_forgotten(&note),
            _ => manifest = catalog.amend(&node, &snapshot, &|it| it.mark_forgotten(&note))?,
        }
        let held = || refuse("it is held; release it with `keepfs backup hold --release`");
        let since = manifest.going.ok_or_else(held)?.at.parse().unwrap_or(now);
        let until = since.saturating_add(self.pruner.grace).unwrap_or(Timestamp::MAX);
        Ok(Forgotten { node, snapshot, recoverable_until: Some(timestamp(until)) })
    }
}

fn only_snapshot(catalog: &dyn Catalog, target: &Target) -> Result<(String, Manifest), Error> {
    if target.snapshot.is_none() || target.path.is_some() {
        return Err(Error::Backup("name one whole snapshot: NODE@SNAPSHOT".into()));
    }
    match target.selected(catalog).len() {
        count @ 2.. if !target.is_latest() => Err(Error::Backup(format!(
            "this selects {count} snapshots: give a name or id from `keepfs backup list`"
        ))),
        0 => Err(target.no_exact_match(catalog)),
        _ => target.choose(catalog),
    }
}

/// Returns why restores or later runs depend on this snapshot, if they do.
fn reason_to_stay(
    catalog: &dyn Catalog,
    node: &str,
    manifest: &Manifest,
    tasks: &[Task],
) -> Result<Option<&'static str>, Error> {
    let all: Vec<_> = newest_first(catalog, node)?.map(|(_, manifest)| manifest).collect();
    let is_other = |other: &&Manifest| other.snapshot != manifest.snapshot;
    let stays = |other: &Manifest| other.is_complete() && other.going.is_none();
    let mut newer = all.iter().take_while(is_other);
    let is_superseded = newer.any(|other| stays(other) && other.series() == manifest.series());
    let has_task = tasks.iter().any(|task| !task.is_of_streams() && manifest.is_made_by(task));
    let is_latest = catalog.latest(node)? == Some(manifest.name());
    Ok(if !all.iter().filter(is_other).any(stays) {
        Some(
            "the node has no other complete snapshot; make another backup first, or use \
             `keepfs backup delete`",
        )
    } else if is_latest && manifest.directory {
        Some("the files of the node's `backup` are read from it; make another snapshot first")
    } else if is_latest {
        Some("the node's `backup` file reads as it; store another stream first")
    } else if has_task && manifest.is_whole() && !is_superseded {
        Some("it is the last good backup of its task; run the task again, or remove it, first")
    } else {
        None
    })
}
