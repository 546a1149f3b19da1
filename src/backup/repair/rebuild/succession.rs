//! What a rebuild does besides adding manifests, if they are another cluster's.
//!
//! That cluster may be lost, or may still run. This one continues above its zxids, gives its tree
//! the usual name, and stays out of its bucket until an operator says otherwise.

use super::{FoundRepository, Plan};
use crate::backup::Backup;
use crate::backup::catalog::{Catalog, TreeCatalog};
use crate::backup::model::credentials::Credentials;
use crate::backup::model::manifest::{Manifest, State};
use crate::backup::repair::lost_tree::other_name;
use crate::cluster::Failure;
use crate::edits::graft::explain;
use crate::edits::tree_recovery::{put_file, raise_zxids, submit};
use crate::error::Error;
use crate::tree::{BackupOrigin, Command, Ino, LOST_TREE, RenameMode, Stamp, TREE_NODE, zxid_at};
use crate::util::clock::wall_clock;
use serde::{Deserialize, Serialize};

/// What the operator says that this cluster is to the one that made the backups.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Successor,
    Rehearsal,
}

/// The messages of [`Backup::succeed`].
#[derive(Default)]
pub(crate) struct Succession {
    pub problems: Vec<String>,
    pub notes: Vec<String>,
}

impl Backup {
    /// Records the role and raises the zxids if `apply` is set. [`Backup::rebuild`] must follow.
    pub(crate) fn succeed(
        &self,
        catalog: &TreeCatalog,
        plan: &Plan,
        role: Option<Role>,
        apply: bool,
    ) -> Result<Succession, Error> {
        let mut succession = Succession::default();
        if let Some(role) = role.filter(|_| apply) {
            set_role(catalog, role)?;
        }

        let origin = origin_after(catalog, plan);
        if let Some(newest) = newest_time(plan).filter(|_| apply && origin != BackupOrigin::Own)
            && catalog.cluster().tree().zxid() < zxid_at(newest)
        {
            let raised = raise_zxids(catalog.cluster(), zxid_at(newest.max(wall_clock())));
            succession.problems.extend(raised.err().map(|error| error.to_string()));
        }

        if apply {
            succession.problems.extend(plan.repositories.iter().filter_map(|it| loss(catalog, it)));
        }

        match &plan.lost_trees()[..] {
            [] => {}
            [only] => succession.notes.push(format!("the lost tree is {only}")),
            several => succession.problems.push(format!(
                "these are the trees of several clusters: restore one of {} by that name",
                several.join(", ")
            )),
        }
        if origin == BackupOrigin::Copied && self.repositories.has_bucket() {
            succession.notes.push(
                "nothing is uploaded into the other cluster's repositories in the bucket: if it \
                 is lost, run this with --yes --take-over"
                    .into(),
            );
        }
        Ok(succession)
    }
}

/// Does what must precede the registration of the plan's repositories.
pub(super) fn prepare(catalog: &TreeCatalog, plan: &Plan) -> Result<(), Error> {
    let origin = origin_after(catalog, plan);
    if origin != catalog.cluster().tree().backup_origin() {
        put(catalog, BackupOrigin::FILE, &origin.to_text())?;
    }

    let lost_trees = plan.lost_trees();
    if !lost_trees.is_empty() {
        put(catalog, LOST_TREE, &(lost_trees.join(" or ") + "\n"))?;
    }

    let lost = plan.repositories.iter().find(|found| found.is_new && found.node == TREE_NODE);
    lost.map_or(Ok(()), |lost| register_lost_tree(catalog, &lost.imported.credentials))
}

/// Describes the snapshots of a repository that lack data, other than those being deleted and those
/// that the catalog knows to be good.
fn loss(catalog: &TreeCatalog, found: &FoundRepository) -> Option<String> {
    let is_known_good = |name: &str| {
        let known = catalog.manifest(&found.node, name).and_then(|it| Manifest::from_json(&it));
        !found.is_new && known.is_ok_and(|it| it.state != State::Bad)
    };
    let damaged = found.imported.manifests.iter().filter(|(name, manifest)| {
        found.lost.contains_key(&manifest.snapshot)
            && manifest.going.is_none()
            && !is_known_good(name)
    });

    let count = damaged.count();
    (count > 0).then(|| format!("{}: no replica has all the data of {count} snapshots", found.node))
}

fn origin_after(catalog: &TreeCatalog, plan: &Plan) -> BackupOrigin {
    match catalog.cluster().tree().backup_origin() {
        BackupOrigin::Own if plan.repositories.iter().any(|it| it.is_new) => BackupOrigin::Copied,
        origin => origin,
    }
}

fn set_role(catalog: &TreeCatalog, role: Role) -> Result<(), Error> {
    let current = catalog.cluster().tree().backup_origin();
    let has_backups = |node: &String| !node.starts_with(TREE_NODE) && catalog.is_taken(node);

    let origin = match (role, current) {
        (Role::Successor, _) => BackupOrigin::TakenOver(wall_clock()),
        (Role::Rehearsal, BackupOrigin::Own | BackupOrigin::TakenOver(_))
            if catalog.hosts()?.iter().any(has_backups) =>
        {
            return Err(Error::Backup(
                "this cluster has backups of its own, which a rehearsal would stop: rehearse on \
                 a new cluster"
                    .into(),
            ));
        }
        (Role::Rehearsal, _) => BackupOrigin::Rehearsal,
    };
    put(catalog, BackupOrigin::FILE, &origin.to_text())
}

/// Returns when the newest snapshot of another cluster was finished.
fn newest_time(plan: &Plan) -> Option<Stamp> {
    let manifests = plan.repositories.iter().flat_map(|found| {
        let manifests = found.imported.manifests.values();
        manifests
            .filter(|manifest| found.is_new || manifest.rebuilt && manifest.restic_host().is_none())
    });
    manifests.filter_map(|it| Stamp::try_from(it.finished_at()?.as_nanosecond()).ok()).max()
}

/// Gives the lost tree the usual node, and this cluster's own tree another. They swap in one step:
/// a periodic save would start a new repository under a name that is free.
fn register_lost_tree(catalog: &TreeCatalog, lost: &Credentials) -> Result<(), Error> {
    let registered = catalog.register(TREE_NODE, lost);
    if registered.is_ok() || !catalog.is_taken(TREE_NODE) {
        return registered;
    }

    let own = Credentials::from_json(&catalog.credentials(TREE_NODE)?.unwrap_or_default())?;
    let aside = other_name(own.repository);
    catalog.register(&aside, lost)?;

    let swap = Command::Rename {
        from: Ino::BACKUP_NODE,
        name: TREE_NODE.as_bytes().into(),
        to: Ino::BACKUP_NODE,
        new_name: aside.into_bytes().into(),
        how: RenameMode::Exchange,
    };
    submit(catalog.cluster(), swap).map(drop).map_err(failed)
}

fn put(catalog: &TreeCatalog, name: &str, text: &str) -> Result<(), Error> {
    put_file(catalog.cluster(), Ino::BACKUP, name.as_bytes(), text.as_bytes()).map_err(failed)
}

fn failed(failure: Failure) -> Error {
    Error::Backup(format!("cannot rebuild the catalog: {}", explain(failure)))
}
