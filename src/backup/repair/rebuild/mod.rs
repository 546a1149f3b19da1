//! Rebuilds the catalog from the sidecars on this replica and all peers, after a cluster has lost
//! its log or the part of it that records the backups.
//!
//! A rebuild only adds: snapshots already in the tree are unchanged. Manifests that this cluster
//! did not sign are skipped and reported. A snapshot with data that no replica has is `bad` until
//! the data returns.

pub(crate) mod succession;

use super::lost_tree::{self, TreeRepository};
use crate::backup::Backup;
use crate::backup::catalog::sidecar::{self, Sidecar};
use crate::backup::catalog::{
    Catalog, NewSnapshot, RecordError, RecoveredCatalog, TreeCatalog, newest_first,
};
use crate::backup::engine::Engine;
use crate::backup::error::error_text;
use crate::backup::file_id::{FileId, RepositoryFile};
use crate::backup::gc::mark_bad::record_loss;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::transfer::peers::{Peer, PeerRequest, Peers};
use crate::backup_api::snapshots::time_of;
use crate::error::Error;
use crate::tree::TREE_NODE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;

/// The planned or completed action for one manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The node's name, or the repository id if the node is unknown.
    pub node: String,
    /// The snapshot's name under `snapshots/`.
    pub snapshot: String,
    pub fate: Action,
    /// The reason for a refusal, or the reason why the snapshot is not complete.
    pub why: Option<String>,
}

/// The action of a rebuild on one manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The manifest is added to the tree.
    Added,
    /// The tree already has the manifest.
    Known,
    /// The manifest is not authentic or cannot be imported.
    Refused,
}

/// A repository found in the sidecars.
pub struct FoundRepository {
    /// The name of its node, which is yet to be registered if `is_new`.
    pub(crate) node: String,
    pub(crate) is_new: bool,
    pub(crate) imported: RecoveredCatalog,
    /// The log entry that last changed each manifest, in the cluster that wrote the sidecars.
    pub(crate) versions: BTreeMap<String, u64>,
    /// Whether it may hold the tree of a lost cluster.
    is_lost_tree: bool,
    /// The number of blobs that no reachable replica has, for each affected snapshot.
    pub(crate) lost: BTreeMap<FileId, u64>,
}

/// The result of searching all replicas for sidecars.
#[derive(Default)]
pub struct Plan {
    pub repositories: Vec<FoundRepository>,
    /// The manifests and repositories that cannot be imported.
    pub refused: Vec<Step>,
    /// One error message for each unreachable replica.
    pub silent: Vec<String>,
}

impl Plan {
    /// Returns the number of steps in the plan.
    pub fn count(&self) -> usize {
        let manifests = |found: &FoundRepository| found.imported.manifests.len();
        self.refused.len() + self.repositories.iter().map(manifests).sum::<usize>()
    }

    /// Returns the selectors of the snapshots that may be the lost tree.
    pub(crate) fn lost_trees(&self) -> Vec<String> {
        let select = |found: &FoundRepository| {
            let manifests = found.imported.manifests.values();
            let newest = manifests.max_by_key(|it| (it.is_whole(), it.finished_at()))?;
            Some(format!("{}@{}", found.node, newest.name()))
        };
        self.repositories.iter().filter(|found| found.is_lost_tree).filter_map(select).collect()
    }
}

impl Backup {
    /// Collects the manifests from this replica and all peers. Does not change the tree.
    pub fn find_manifests(&self, catalog: &TreeCatalog) -> Result<Plan, Error> {
        let mut plan = self.rebuilder.plan(catalog)?;
        self.rebuilder.find_lost_tree(catalog, &mut plan)?;
        Ok(plan)
    }

    /// Passes each step of `plan` to `report`, and executes it first if `apply` is set. Stops when
    /// `report` fails.
    pub fn rebuild(
        &self,
        catalog: &TreeCatalog,
        plan: &Plan,
        apply: bool,
        report: &mut dyn FnMut(&Step) -> io::Result<()>,
    ) -> io::Result<()> {
        if apply {
            succession::prepare(catalog, plan).map_err(io::Error::other)?;
        }
        let executed = self.rebuilder.execute(catalog, plan, apply, report);

        let recovered =
            plan.repositories.iter().filter(|it| apply && it.is_new && !it.is_lost_tree);
        for found in recovered {
            self.hold_writers(catalog, &found.node).map_err(io::Error::other)?;
        }
        executed
    }
}

fn step(found: &FoundRepository, name: &str, action: Action, why: Option<String>) -> Step {
    Step { node: found.node.clone(), snapshot: name.to_owned(), fate: action, why }
}

/// Finds the sidecars of all replicas and imports their manifests.
pub(crate) struct Rebuilder {
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
}

impl Rebuilder {
    fn plan(&self, catalog: &TreeCatalog) -> Result<Plan, Error> {
        // Catch up with the log, so that the membership and the catalog are current.
        catalog.now()?;
        let me = self.peers.me().name;
        if self.peers.places().iter().all(|place| place.peer.name != me) {
            return Err(Error::Backup(
                "the cluster is still bootstrapping: try again in a moment".into(),
            ));
        }
        let mut plan = Plan::default();
        let mut sidecars = BTreeMap::<FileId, Vec<Sidecar>>::new();
        for (repository, found) in self.all_sidecars(&mut plan.silent)? {
            sidecars.entry(repository).or_default().push(found);
        }
        let mut taken = BTreeSet::new();
        for (repository, copies) in sidecars {
            match self.plan_repository(catalog, repository, &copies, &mut taken) {
                Ok(found) => {
                    let forged = |name: &String| Step {
                        node: found.node.clone(),
                        snapshot: name.clone(),
                        fate: Action::Refused,
                        why: Some("no replica of this cluster has signed it".into()),
                    };
                    plan.refused.extend(found.imported.forged.iter().map(forged));
                    plan.repositories.push(found);
                }
                Err(error) => plan.refused.push(Step {
                    node: repository.to_string(),
                    snapshot: "-".into(),
                    fate: Action::Refused,
                    why: Some(error_text(&error)),
                }),
            }
        }
        Ok(plan)
    }

    /// Like [`Rebuilder::plan`], for the catalog in a tree that was read from the repository
    /// `tree`.
    pub fn plan_offline(&self, catalog: &TreeCatalog, tree: Option<FileId>) -> Result<Plan, Error> {
        let mut plan = self.plan(catalog)?;
        // The first snapshot of a tree predates its repository.
        let mut new = plan.repositories.iter_mut().filter(|found| found.is_new);
        if let Some(found) = new.find(|it| Some(it.imported.credentials.repository) == tree)
            && !catalog.is_taken(TREE_NODE)
        {
            found.node = TREE_NODE.to_owned();
        }
        Ok(plan)
    }

    /// Marks the new repositories that may hold the tree of this cluster's predecessor. If there is
    /// only one, it gets the name of the tree's node.
    fn find_lost_tree(&self, catalog: &TreeCatalog, plan: &mut Plan) -> Result<(), Error> {
        // The tree's node keeps its repository if that is the older one, and its tree was ever
        // used.
        let is_used = catalog.cluster().frozen().has_user_entries();
        let own_first = newest_first(catalog, TREE_NODE).ok().and_then(Iterator::last);
        let own_first = own_first.map(|(_, manifest)| manifest).filter(|it| is_used || it.rebuilt);
        let own_start = own_first.and_then(|manifest| manifest.finished_at());

        let mut trees = Vec::new();
        for found in plan.repositories.iter().filter(|found| found.is_new) {
            let RecoveredCatalog { credentials, manifests, .. } = &found.imported;
            let repository = self.repositories.with(&found.node, credentials.clone())?;
            trees.extend(TreeRepository::of(repository, manifests));
        }
        trees.retain(|tree| own_start.is_none() || tree.manifests[0].finished_at() < own_start);

        let candidates = lost_tree::candidates(&*self.engine, trees);
        for found in &mut plan.repositories {
            let id = found.imported.credentials.repository;
            found.is_lost_tree = candidates.iter().any(|tree| tree.repository.id() == id);
            if found.is_lost_tree && candidates.len() == 1 {
                found.node = TREE_NODE.to_owned();
            }
        }

        // This cluster's own tree gives up the name, with the manifests that the catalog has.
        if candidates.len() == 1 {
            plan.repositories.retain(|found| found.is_new || found.node != TREE_NODE);
        }
        Ok(())
    }

    pub fn execute(
        &self,
        catalog: &TreeCatalog,
        plan: &Plan,
        apply: bool,
        report: &mut dyn FnMut(&Step) -> io::Result<()>,
    ) -> io::Result<()> {
        plan.refused.iter().try_for_each(&mut *report)?;
        for found in &plan.repositories {
            let registered = match found.is_new && apply {
                true => catalog.register(&found.node, &found.imported.credentials),
                false => Ok(()),
            };
            let problem = registered.err().map(|error| error_text(&error));
            let mut oldest_first: Vec<_> = found.imported.manifests.iter().collect();
            oldest_first.sort_by_key(|(_, record)| (&record.finished, record.finished_nanos));
            for (name, manifest) in oldest_first {
                let step = match &problem {
                    Some(why) => step(found, name, Action::Refused, Some(why.clone())),
                    None => self.import_manifest(catalog, found, name, manifest, apply),
                };
                report(&step)?;
            }
        }
        Ok(())
    }

    /// Returns the sidecars of this replica and its peers. Adds peers' errors to `unreachable`.
    fn all_sidecars(&self, unreachable: &mut Vec<String>) -> Result<Vec<(FileId, Sidecar)>, Error> {
        let mut all = Vec::new();
        for (repository, store) in self.repositories.stores.all_with_ids()? {
            all.extend(sidecar::read(&store, repository)?.map(|kept| (repository, kept)));
        }
        for peer in self.peers.others() {
            match self.fetch_sidecars(&peer) {
                Ok(kept) => all.extend(kept.into_iter().map(|kept| (kept.repository, kept))),
                Err(error) => unreachable.push(error.to_string()),
            }
        }
        Ok(all)
    }

    fn fetch_sidecars(&self, peer: &Peer) -> Result<Vec<Sidecar>, Error> {
        let fetch = |name: &PeerRequest| {
            let (length, data) = self.peers.fetch(peer.id, name)?;
            io::read_to_string(data.take(length))
        };
        let attempt = || Error::network("fetch manifests from", &peer.name);
        let ids = fetch(&PeerRequest::Repositories).map_err(attempt())?;
        let mut all = Vec::new();
        for repository in ids.lines().filter_map(|line| line.parse().ok()) {
            let text = fetch(&PeerRequest::Beside { repository }).map_err(attempt())?;
            let sidecar: Option<Sidecar> = serde_json::from_str(&text).map_err(|error| {
                Error::Backup(format!("{}: invalid manifests: {error}", peer.name))
            })?;
            // Ignore a sidecar that claims to belong to another repository.
            all.extend(sidecar.filter(|kept| kept.repository == repository));
        }
        Ok(all)
    }

    /// Authenticates a repository's sidecars and chooses its node name. `taken` has the names that
    /// the plan has already assigned.
    fn plan_repository(
        &self,
        catalog: &TreeCatalog,
        repository: FileId,
        sidecars: &[Sidecar],
        taken: &mut BTreeSet<String>,
    ) -> Result<FoundRepository, Error> {
        let imported = catalog.recognise(sidecars)?;
        let known = catalog.host_of(repository)?;
        let is_new = known.is_none();
        let node = match (known, imported.manifests.last_key_value()) {
            (Some(node), _) => node,
            (None, None) => {
                return Err(Error::Backup(
                    "none of the repository's manifests was signed by this cluster".into(),
                ));
            }
            // The newest manifest has the node's most recent name.
            (None, Some((_, manifest))) => {
                let name = manifest.host.clone();
                match name == TREE_NODE || catalog.is_taken(&name) || taken.contains(&name) {
                    true => format!("{name}-{}", repository.short()),
                    false => name,
                }
            }
        };
        taken.insert(node.clone());
        let repository = self.repositories.with(&node, imported.credentials.clone())?;
        let lost = self.count_lost(&repository, &imported)?;

        let mut versions = BTreeMap::new();
        let files = sidecars.iter().flat_map(|sidecar| sidecar.manifests.keys());
        for (name, changed) in files.filter_map(|file| sidecar::parse(file)) {
            let newest = versions.entry(name.to_owned()).or_insert(changed);
            *newest = changed.max(*newest);
        }
        Ok(FoundRepository { node, is_new, imported, versions, is_lost_tree: false, lost })
    }

    /// Computes [`FoundRepository::lost`]. Without the key, it counts only the files that the
    /// manifests list.
    fn count_lost(
        &self,
        repository: &Arc<Repository>,
        imported: &RecoveredCatalog,
    ) -> Result<BTreeMap<FileId, u64>, Error> {
        let mut files = repository.store.files()?;
        repository
            .inventories()
            .into_iter()
            .flatten()
            .for_each(|inventory| files.extend(inventory.files()));
        let manifests = imported.manifests.values();
        let snapshots: Vec<_> = manifests.clone().map(|manifest| manifest.snapshot).collect();
        let lost = self.engine.lacks(repository, &snapshots, &files).unwrap_or_else(|error| {
            log::warn!("backup: checking only the files that the manifests list: {error}");
            let is_lost = |file: &&RepositoryFile| !files.contains(&(file.kind, file.id));
            manifests.map(|manifest| manifest.files.iter().filter(is_lost).count() as u64).collect()
        });
        Ok(snapshots.into_iter().zip(lost).filter(|(_, lost)| *lost > 0).collect())
    }

    fn import_manifest(
        &self,
        catalog: &TreeCatalog,
        found: &FoundRepository,
        name: &str,
        manifest: &Manifest,
        apply: bool,
    ) -> Step {
        let node = &found.node;
        let exists = !found.is_new
            && catalog.snapshots(node).is_ok_and(|all| all.contains(&name.to_owned()));
        if exists {
            return step(found, name, Action::Known, None);
        }
        let mut manifest = Manifest { rebuilt: true, ..manifest.clone() };
        if let Some(lost) = found.lost.get(&manifest.snapshot) {
            record_loss(&mut manifest, self.peers.me().name, *lost);
        }
        let why = manifest.complaint();
        if !apply {
            return step(found, name, Action::Added, why);
        }
        let latest = catalog.latest(node).ok().flatten();
        let is_latest = manifest.has_stream()
            && !manifest.is_outsider()
            && latest
                .is_none_or(|current| manifest.is_whole() && time_of(&current) <= time_of(name));
        let recorded = NewSnapshot {
            name: name.to_owned(),
            size: is_latest.then_some(manifest.bytes),
            manifest: manifest.to_json(),
        };
        match catalog.record(node, recorded) {
            Ok(()) => step(found, name, Action::Added, why),
            Err(RecordError::Never(error) | RecordError::Unknown(error)) => {
                step(found, name, Action::Refused, Some(error_text(&error)))
            }
        }
    }
}
