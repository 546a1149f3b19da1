//! Ends the grace period of one node at an operator's request: `keepfs backup free`.
//!
//! Only the waiting is cut short. The replica that was asked removes the manifests that the
//! operator has confirmed, and each replica then runs its sweeper, with all its other safeguards.
//!
//! The grace period also protects work in progress, so nothing is freed while any replica reads or
//! writes the node. That is asked again once the manifests are gone, when no new reader can begin.

mod protocol;
mod steps;

pub(super) use protocol::register_service;

use super::Backup;
use super::file_id::FileId;
use super::model::manifest::Manifest;
use super::run::status::files::Node;
use super::run::status::matrix::CopyReports;
use super::run::status::pause;
use super::transfer::peers::Peer;
use crate::error::Error;
use crate::peers::rpc::bulk::Bulk;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use steps::{Request, Step};

/// What the operator is asked to confirm.
#[derive(Serialize, Deserialize)]
pub(crate) struct FreePlan {
    /// The snapshots that can no longer be recovered afterward.
    pub snapshots: BTreeSet<String>,
    /// Whether the node is deleted, and goes with all its data.
    pub is_deleted: bool,
    /// The most bytes that wait on one replica.
    pub waiting_bytes: u64,
}

/// The result on one replica.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Freed {
    pub freed_bytes: u64,
    /// Why some data still waits there.
    pub problem: Option<String>,
}

/// One request to free a node.
pub(crate) struct Freeing<'a> {
    backup: &'a Backup,
    bulk: &'a Bulk,
    node: Node,
    repository: FileId,
    is_deleted: bool,
    /// The replicas whose backup service runs.
    active: Vec<Peer>,
}

impl<'a> Freeing<'a> {
    pub fn new(backup: &'a Backup, bulk: &'a Bulk, name: &str) -> Result<Freeing<'a>, Error> {
        backup.catalog.now()?;
        let backup_dir = &backup.deleter()?.backup_dir;
        let unknown = || Error::Backup(format!("there is no {name} in /backup/node"));
        let node = backup_dir.node(name).ok_or_else(unknown)?;
        let active = backup.peers.places().into_iter().filter(|place| place.is_here);

        Ok(Freeing {
            repository: backup.repositories.existing(name, &*backup.catalog)?.id(),
            is_deleted: pause::is_deleted(backup_dir, &node),
            active: active.map(|place| place.peer).collect(),
            backup,
            bulk,
            node,
        })
    }

    /// Returns what would be deleted. Fails while the node is in use.
    pub fn plan(&self) -> Result<FreePlan, Error> {
        let waiting_bytes = self.check_idle()?;
        let catalog = &*self.backup.catalog;
        let name = &self.node.name;
        if self.is_deleted {
            self.check_all_present()?;
            let snapshots = catalog.snapshots(name)?.into_iter().collect();
            return Ok(FreePlan { snapshots, is_deleted: true, waiting_bytes });
        }

        // A mark can be older than the `keep` rule that now saves its snapshot.
        let rules = self.backup.retention_plan(&self.node)?;
        let unwanted = BTreeSet::from_iter(rules.decisions().filter(|it| it.1).map(|it| it.0));
        let goes = |it: &Manifest| it.is_forgotten() || unwanted.contains(&*it.name());
        let snapshots = self.backup.pruner.removable(name, &goes)?.into_keys().collect();
        Ok(FreePlan { snapshots, is_deleted: false, waiting_bytes })
    }

    /// Deletes what is both in `confirmed` and in the current plan. Returns the result by replica.
    pub fn run(&self, confirmed: &FreePlan) -> Result<BTreeMap<String, Freed>, Error> {
        let Backup { catalog, pruner, .. } = self.backup;
        let name = &self.node.name;
        let current = self.plan()?;
        let is_private = self.backup.is_private(name);

        if !current.is_deleted {
            let agreed = &current.snapshots & &confirmed.snapshots;
            pruner.forget_marked(name, &|it| agreed.contains(&it.name()))?;
            self.check_idle()?;
        } else if confirmed.is_deleted && current.snapshots.is_subset(&confirmed.snapshots) {
            self.backup.deleter()?.unregister_now(&self.node)?;
            self.check_idle()?;
        } else {
            return Err(Error::Backup(format!("{name} has changed: run the command again")));
        }

        // Replicas without the key follow what one with the key has deleted in the first round.
        let mut results = BTreeMap::new();
        for _ in 0..=u8::from(is_private) {
            self.sweep(&mut results);
        }
        self.add_absent_holders(&mut results)?;

        catalog.now()?;
        Ok(results)
    }

    /// Fails unless each active replica says that the node is idle. Returns the most bytes that
    /// wait on one.
    fn check_idle(&self) -> Result<u64, Error> {
        self.active.iter().try_fold(0, |most, peer| match self.ask(peer, Step::Check) {
            Ok(progress) => Ok(progress.waiting_bytes.max(most)),
            Err(why) => {
                Err(Error::Backup(format!("cannot free {}: {}: {why}", self.node.name, peer.name)))
            }
        })
    }

    /// A deleted node loses its name when it is freed, so that cannot be repeated for a replica.
    fn check_all_present(&self) -> Result<(), Error> {
        let places = self.backup.peers.places();
        let Some(absent) = places.iter().find(|place| !place.is_here) else { return Ok(()) };

        let name = &self.node.name;
        let replica = &absent.peer.name;
        Err(Error::Backup(format!("cannot free the deleted node {name} while {replica} is down")))
    }

    fn sweep(&self, results: &mut BTreeMap<String, Freed>) {
        for peer in &self.active {
            let result = results.entry(peer.name.clone()).or_default();
            result.problem = match self.ask(peer, Step::Sweep) {
                Ok(progress) => {
                    result.freed_bytes += progress.freed_bytes;
                    let why = "a snapshot or a running backup still needs pruned data";
                    (progress.waiting_bytes > 0).then(|| why.to_owned())
                }
                Err(why) => Some(why),
            };
        }
    }

    fn add_absent_holders(&self, results: &mut BTreeMap<String, Freed>) -> Result<(), Error> {
        let backup_dir = &self.backup.deleter()?.backup_dir;
        let reports = CopyReports::read(backup_dir);

        // Both are sorted by replica.
        for (replica, copy) in backup_dir.replicas().into_iter().zip(reports.of(&self.node.name)) {
            if copy.is_some_and(|it| !it.elsewhere) {
                let problem = Some("the replica is down".to_owned());
                results.entry(replica).or_insert(Freed { freed_bytes: 0, problem });
            }
        }
        Ok(())
    }

    fn ask(&self, peer: &Peer, step: Step) -> steps::Outcome {
        let node = self.node.name.clone();
        let request =
            Request { node, repository: self.repository, is_deleted: self.is_deleted, step };

        match peer.id == self.backup.peers.me().id {
            true => steps::take(self.backup, &request),
            false => protocol::call(self.bulk, peer, request),
        }
    }
}
