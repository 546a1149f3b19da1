//! Lets an operator accept a snapshot whose source seems to have lost its data.

use super::gate;
use crate::backup::catalog::{Catalog, directories};
use crate::backup::model::manifest::{Manifest, Run, State, timestamp};
use crate::backup::model::stored_text::{ACCEPTED, CLUSTER_KEY, Marker};
use crate::backup::restore::Target;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use std::collections::BTreeSet;

/// Returns whether the snapshot waits for an operator to say that its source is as it should be.
pub fn is_acceptable(manifest: &Manifest) -> bool {
    loss(manifest).is_some()
}

fn loss(manifest: &Manifest) -> Option<&str> {
    let has_its_source = manifest.state == State::Suspect
        && manifest.run.as_ref().is_none_or(|run| run.missing == 0 || run.has_only_gaps());
    let reason = manifest.reason.as_deref().filter(|_| has_its_source);

    reason.and_then(|it| Marker::SOURCE_LOSS.strip(it)).or(manifest.unaccepted_shrinkage())
}

/// Accepts the newest snapshot of each source if it can be accepted. If `target` names snapshots,
/// takes the newest acceptable one of each source among them. Without such a name, it also
/// ends the wait of the node's parts for a review. Returns the accepted names.
pub fn accept(
    catalog: &dyn Catalog,
    peers: &dyn Peers,
    target: &Target,
) -> Result<Vec<String>, Error> {
    let note = format!("{ACCEPTED}{}, {}", peers.me().name, timestamp(catalog.now()?));
    let change = |manifest: &mut Manifest| {
        let Some(loss) = loss(manifest) else { return };
        let mut warning = format!("{note}: {loss}");
        if manifest.has_cluster_key() && !loss.contains(CLUSTER_KEY) {
            warning = format!("{warning}; {CLUSTER_KEY}");
        }

        manifest.warning = Some(warning);
        manifest.going = None;

        if manifest.state == State::Suspect {
            manifest.run.iter_mut().for_each(Run::accept_losses);
            manifest.reason = gate::reason(manifest.run.as_ref(), None, None);
            manifest.state = manifest.reason.as_ref().map_or(State::Complete, |_| State::Suspect);
        }
    };

    let mut sources = BTreeSet::new();
    let mut selected = target.selected(catalog);
    selected.retain(|(_, it)| target.is_latest() || is_acceptable(it));
    selected.retain(|(_, it)| sources.insert(it.source_key()));

    let mut accepted = Vec::new();
    for (name, _) in selected.into_iter().filter(|(_, it)| is_acceptable(it)) {
        let amended = catalog.amend(&target.node, &name, &change)?;
        accepted.extend((!is_acceptable(&amended) && amended.is_usable()).then_some(name));
    }

    if target.is_latest() {
        let parts = Vec::from_iter(directories::unreviewed_parts(catalog, &target.node)?);
        for part in &parts {
            catalog.amend(&target.node, &part.name(), &|manifest| manifest.reviewed = true)?;
        }
        accepted.extend(parts.last().map(Manifest::name).filter(|it| !accepted.contains(it)));
    }
    Ok(accepted)
}

/// Explains why `target` has nothing to accept.
pub fn refusal(catalog: &dyn Catalog, target: &Target) -> Error {
    let Some((name, manifest)) = target.selected(catalog).into_iter().next() else {
        // This names the cause: an unknown node, a malformed selector, or no match.
        let cause = target.choose(catalog).err();
        return cause.unwrap_or(Error::Backup(format!("{} has no such snapshot", target.node)));
    };

    Error::Backup(match manifest.complaint() {
        None => format!("there is nothing to accept: {name} is complete"),
        Some(why) => format!(
            "only a source that has shrunk, is empty or is no longer saved can be accepted; \
             {name} is {why}"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an acceptable manifest that a daemon of feature level 3 has written.
    fn old_manifest() -> Manifest {
        let json = include_bytes!("../../../tests/releases/backup-state/manifest.json");
        Manifest::from_json(json).unwrap()
    }

    #[test]
    fn a_loss_is_marked_as_in_an_old_manifest() {
        let old = old_manifest();
        let loss = "the source has shrunk from 100 KiB to 2 bytes since \
                    2026-12-28T23-05-12Z-5ce2cfcb";
        assert!(is_acceptable(&old));
        assert_eq!(gate::reason(None, None, Some(loss.into())), old.reason);
    }

    #[test]
    fn a_flaw_that_quotes_the_marker_cannot_be_accepted() {
        let old = old_manifest();
        let flaw = old.reason.clone().unwrap();

        let reason = gate::reason(None, Some(flaw.clone()), Some("it has shrunk".into()));
        assert!(!is_acceptable(&Manifest { reason, ..old.clone() }));

        let mut degraded = Manifest { state: State::Complete, ..old };
        degraded.degrade(State::Suspect, &flaw);
        assert!(!is_acceptable(&degraded));
    }
}
