//! Holds, which protect snapshots from pruning regardless of the `keep` rules.
//!
//! `echo SNAPSHOT > hold` places a hold and `echo release SNAPSHOT > hold` removes it. Any host can
//! do this, even if the node's own host is down.
//!
//! A hold by a time also keeps the other parts of a [night]. Each
//! part records for which snapshots it is held, and is released with the last of them.

use crate::backup::catalog::{Catalog, TreeCatalog, deliveries, directories, newest_first};
use crate::backup::model::manifest::{Manifest, Note, timestamp};
use crate::backup::model::night;
use crate::backup::restore::Target;
use crate::backup::run::status::files::BackupDir;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::util::moment;

/// The prefix of a request that releases a hold.
pub const RELEASE: &str = "release ";

/// Holds or releases the selected snapshot of each series, and returns the full name of the newest.
/// A snapshot that is pending deletion can still be held, which cancels the deletion.
///
/// # Errors
/// Fails if no snapshot matches or the catalog cannot be updated.
pub fn hold(
    catalog: &TreeCatalog,
    peers: &dyn Peers,
    backup_dir: &BackupDir,
    node: &str,
    request: &str,
) -> Result<String, Error> {
    let (name, is_held) = match request.strip_prefix(RELEASE) {
        Some(name) => (name.trim(), false),
        None => (request, true),
    };

    let by = peers.me().name;
    let note = Note { at: timestamp(catalog.now()?), by };
    let report = |error: &Error| {
        // The write can only return an errno, so put the reason in the file.
        let reason = error.to_string().replace(char::is_control, "?");
        let _ = publish(catalog, backup_dir, node, &format!("refused: {reason}\n"));
    };
    let target = Target::whole(node, name).in_zone(&moment::now(), catalog).inspect_err(report)?;
    let chosen = choose(catalog, &target, is_held).inspect_err(report)?;
    let mut chosen = Vec::from_iter(chosen.into_iter().map(|(name, _)| name));

    if is_held {
        chosen.iter().try_for_each(|snapshot| place(catalog, &target, snapshot, &note))?;
    } else {
        release(catalog, &target, &chosen)?;
    }
    publish(catalog, backup_dir, node, "")?;
    Ok(chosen.swap_remove(0))
}

/// Holds `snapshot`, and those that a restore of `target` needs with it. Listings are not read, so
/// beside a large delivery it can hold one that the restore leaves out.
fn place(catalog: &TreeCatalog, target: &Target, snapshot: &str, note: &Note) -> Result<(), Error> {
    let mut names = vec![snapshot.to_owned()];
    if !target.names_a_snapshot() {
        names.extend(rest_of_night(catalog, &target.node, snapshot)?);
    }

    for name in names {
        catalog.amend(&target.node, &name, &|manifest| {
            let mut held_for = manifest.held_for();
            held_for.insert(snapshot.to_owned());

            manifest.set_held_for(held_for);
            manifest.going = None;
            manifest.held.get_or_insert_with(|| note.clone());
        })?;
    }
    Ok(())
}

/// Returns the parts that belong to the night of `snapshot`.
fn rest_of_night(catalog: &TreeCatalog, node: &str, snapshot: &str) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    if let [newest, earlier @ ..] = &deliveries::up_to(catalog, node, snapshot)?[..] {
        let neighbors = night::select(newest, earlier, &mut |_| None);
        names.extend(night::needed(newest, &neighbors).iter().map(|it| it.manifest.name()));
    }

    let manifest = Manifest::from_json(&catalog.manifest(node, snapshot)?)?;
    let parts = directories::parts_before(catalog, &manifest)?;
    names.extend(parts.iter().map(|it| it.manifest.name()));
    Ok(names)
}

/// Ends the holds of the `chosen` snapshots. One that `target` names is released even if it is a
/// part of another's night.
fn release(catalog: &TreeCatalog, target: &Target, chosen: &[String]) -> Result<(), Error> {
    let held = newest_first(catalog, &target.node)?.filter(|(_, it)| it.held.is_some());

    for (name, _) in held {
        let is_named = target.names_a_snapshot() && chosen.contains(&name);
        catalog.amend(&target.node, &name, &|manifest| {
            let mut held_for = manifest.held_for();
            held_for.retain(|it| !is_named && !chosen.contains(it));

            manifest.held.take_if(|_| held_for.is_empty());
            manifest.set_held_for(held_for);
        })?;
    }
    Ok(())
}

/// Returns the snapshots to hold or to release, the newest first. A release exposes snapshots to
/// deletion, so its time does not fall back to earlier ones.
fn choose(
    catalog: &dyn Catalog,
    target: &Target,
    is_held: bool,
) -> Result<Vec<(String, Manifest)>, Error> {
    let mut chosen = target.choose_each(catalog)?;
    if is_held || target.is_latest() {
        return Ok(chosen);
    }

    let selected = target.selected(catalog);
    chosen.retain(|(name, _)| selected.iter().any(|(other, _)| other == name));
    chosen.extend(selected.into_iter().filter(|(_, manifest)| manifest.held.is_some()));
    if chosen.is_empty() { Err(target.no_exact_match(catalog)) } else { Ok(chosen) }
}

/// Lists the held snapshots in the node's `hold`, followed by `last_line`.
fn publish(
    catalog: &dyn Catalog,
    backup_dir: &BackupDir,
    node: &str,
    last_line: &str,
) -> Result<(), Error> {
    let mut text = last_line.to_owned();
    for (name, manifest) in newest_first(catalog, node)? {
        if let Some(Note { at, by }) = manifest.held {
            text.insert_str(0, &format!("{name} since {at}, by {by}\n"));
        }
    }
    if let Some(node) = backup_dir.node(node) {
        // Use a new inode: the kernel keeps the old one locked until the requesting write returns.
        backup_dir.replace_inode(node.directory, "hold", text.as_bytes())?;
    }
    Ok(())
}
