//! How the streams of a node stand, for its `status`: nobody here runs them, so their manifests say
//! it.

use super::board::{Board, Node};
use super::history::{Good, Past};
use super::recording::sentence;
use crate::backup::catalogue::{Catalogue, SNAPSHOTS};
use crate::backup::manifest::Manifest;
use crate::backup::strategy::Task;
use crate::cluster::snapshots::in_order;
use crate::error::Error;
use crate::tree::Ino;

/// Of the newest snapshots, so many are looked at: of streams that are not good there are few.
const NEWEST: usize = 16;

/// The last good stream, and why a later one is none. `None`: there was never any, or they are what
/// a command prints, and its task tells of them.
pub fn past(catalogue: &dyn Catalogue, node: &str, tasks: &[Task]) -> Option<Past> {
    if tasks.iter().any(|task| task.strategy.command.is_some()) {
        return None;
    }
    let unread = |error| Some(Past { failed: Some(sentence(&error)), ..Past::default() });
    read(catalogue, node).unwrap_or_else(unread)
}

fn read(catalogue: &dyn Catalogue, node: &str) -> Result<Option<Past>, Error> {
    let Some(shown) = catalogue.latest(node)? else { return Ok(None) };
    let read = |name: &str| Manifest::from_json(&catalogue.manifest(node, name)?);
    let manifest = read(&shown)?;
    let names = catalogue.snapshots(node)?;
    let newer = names.iter().rev().take(NEWEST).take_while(|name| **name != shown);
    let mut newer = newer.filter_map(|name| Some((name.as_str(), read(name).ok()?)));
    let worse = newer.find(|(_, newer)| newer.is_stream() && !newer.is_complete());
    let worse = worse.or_else(|| (!manifest.is_complete()).then(|| (&*shown, manifest.clone())));
    let good = manifest.is_complete().then(|| Good {
        at: manifest.finished.clone(),
        snapshot: shown.clone(),
        kind: manifest.kind,
        copies: manifest.holders.iter().map(|holder| holder.replica.clone()).collect(),
    });
    let failed =
        worse.as_ref().and_then(|(name, it)| Some(format!("{name} is {}", it.complaint()?)));
    let ended = worse.map(|(_, manifest)| manifest.finished);
    Ok(Some(Past { ended, failed, good, warning: manifest.warning, ..Past::default() }))
}

/// What tells by its changes that [`past`] says something else.
pub fn seen(board: &Board, node: &Node) -> Vec<Ino> {
    let Ok(snapshots) = board.0.tree().lookup(node.directory, SNAPSHOTS.as_bytes()) else {
        return Vec::new();
    };
    let manifests = in_order(&board.0.tree(), snapshots);
    let newest = manifests.into_iter().rev().take(NEWEST).map(|(ino, _)| ino);
    newest.chain([snapshots]).collect()
}
