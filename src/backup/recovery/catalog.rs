//! Brings the catalog in a saved tree up to date with the repositories.
//!
//! The tree is saved at most once per period, and not for changes of the catalog. Snapshots, holds,
//! passwords and prunes since then are known only from the sidecars.

use super::download::Inventory;
use super::offline::NAME;
use super::report::{NodeReport, Report};
use crate::backup::catalog::{Access, Catalog, TreeCatalog, newest_first, text_files};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::gc::mark_bad::record_loss;
use crate::backup::model::manifest::Manifest;
use crate::backup::repair::rebuild::{Action, FoundRepository, Rebuilder, Step};
use crate::backup::repository::Repository;
use crate::backup::run::status::history::{HISTORY, History};
use crate::backup::run::status::pause;
use crate::edits::graft::explain;
use crate::edits::tree_recovery::put_file;
use crate::error::Error;
use crate::tree::{Ino, LOST_HISTORY};
use crate::util::escape;
use jiff::Timestamp;
use std::collections::BTreeSet;

pub(super) struct CatalogUpdate<'a> {
    pub catalog: &'a TreeCatalog,
    pub rebuilder: &'a Rebuilder,
    pub inventory: &'a Inventory<'a>,
    /// When the tree was saved.
    pub saved: Timestamp,
    pub report: &'a mut Report,
}

impl CatalogUpdate<'_> {
    /// Updates the catalog, and reports each node. `tree` is the repository of the saved tree.
    pub fn run(mut self, tree: Option<FileId>) -> Result<(), Error> {
        let plan = self.rebuilder.plan_offline(self.catalog, tree)?;
        for found in plan.repositories.iter().filter(|found| !found.is_new) {
            self.update_known(found)?;
        }

        let missing = &mut self.report.missing;
        let mut note_refusal = |step: &Step| {
            if let (Action::Refused, Some(why)) = (step.fate, &step.why) {
                missing.push(format!("{}: snapshot {}: {why}", step.node, step.snapshot));
            }
            Ok(())
        };
        let executed = self.rebuilder.execute(self.catalog, &plan, true, &mut note_refusal);
        executed.map_err(Error::file("rebuild", "the catalog"))?;

        for found in plan.repositories.iter().filter(|found| found.is_new) {
            self.restore_host(&found.node)?;
        }

        let mut nodes = self.catalog.hosts()?;
        nodes.retain(|node| self.catalog.is_registered(node));
        nodes.sort();
        for node in nodes {
            let found = plan.repositories.iter().find(|found| found.node == node);
            if let Some(repository) = self.rebuilder.repositories.of_host(&node, self.catalog)? {
                self.check_node(&node, &repository, found)?;
            }
            self.mark_history_lost(&node)?;
            pause::hold_writers(self.catalog, &node)?;
            self.list_node(node)?;
        }
        Ok(())
    }

    /// Takes over the later credentials and manifests of a node that the saved tree has.
    fn update_known(&self, found: &FoundRepository) -> Result<(), Error> {
        let FoundRepository { node, imported, .. } = found;
        self.catalog.change_credentials(node, &|saved| {
            if imported.credentials.supersedes(saved) {
                *saved = imported.credentials.clone();
            }
            Ok(())
        })?;

        // Later prunes may have deleted the indexes that these records name.
        self.catalog.forget_pruned(node, Timestamp::MAX)?;

        for (name, version) in self.catalog.originals(node, &|_, _| true)?.versions {
            let is_changed = found.versions.get(&name).is_some_and(|stored| *stored > version);
            if let Some(later) = imported.manifests.get(&name).filter(|_| is_changed) {
                self.catalog.amend(node, &name, &|manifest| manifest.clone_from(later))?;
            }
        }
        Ok(())
    }

    /// Gives a node that is newer than the saved tree the host that wrote its backups. The tree has
    /// made this recovery its host, as it does for any creator of a node.
    fn restore_host(&self, node: &str) -> Result<(), Error> {
        let cluster = self.catalog.cluster();
        let Ok(directory) = cluster.tree().lookup(Ino::BACKUP_NODE, node.as_bytes()) else {
            return Ok(());
        };
        if text_files::host(&cluster.tree(), directory).as_deref() != Some(NAME) {
            return Ok(());
        }

        let manifests = Vec::from_iter(newest_first(self.catalog, node)?.map(|(_, it)| it));
        let own = manifests.iter().find(|manifest| !manifest.is_outsider());
        let host = match (own, manifests.first()) {
            (Some(own), _) => format!("{}\n", own.writer),
            (None, Some(newest)) => format!("{}\n", newest.receiver()),
            (None, None) => return Ok(()),
        };
        put_file(cluster, directory, b"host", host.as_bytes())
            .map_err(|failure| Error::Backup(format!("{node}: {}", explain(failure))))
    }

    /// Makes the node's next owner hold its tasks, as after the manual steps.
    fn mark_history_lost(&self, node: &str) -> Result<(), Error> {
        let cluster = self.catalog.cluster();
        let tree = cluster.frozen();
        let Ok(directory) = tree.lookup(Ino::BACKUP_NODE, node.as_bytes()) else { return Ok(()) };
        if !pause::has_runs(self.catalog, node)? {
            return Ok(());
        }

        let file = tree.lookup(directory, HISTORY.as_bytes());
        let history = file.and_then(|file| text_files::content(&tree, file));
        let history = history.unwrap_or_else(|_| History::default().to_json());
        put_file(cluster, directory, LOST_HISTORY.as_bytes(), &history)
            .map_err(|failure| Error::Backup(format!("{node}: {}", explain(failure))))
    }

    /// Marks and reports the snapshots of a node that have not come back whole.
    fn check_node(
        &mut self,
        node: &str,
        repository: &Repository,
        found: Option<&FoundRepository>,
    ) -> Result<(), Error> {
        self.rebuilder.repositories.lay_out(node, repository)?;
        let manifests = Vec::from_iter(newest_first(self.catalog, node)?);
        let stored = found.iter().flat_map(|found| found.imported.manifests.values());
        let has_run_since = stored.filter_map(Manifest::finished_at).any(|at| at > self.saved);

        let mut absent = Vec::new();
        let mut pruned = 0;
        for (name, manifest) in &manifests {
            let is_there = repository.store.has(FileKind::Snapshot, manifest.snapshot);
            let is_listed = found.is_some_and(|it| it.imported.manifests.contains_key(name));
            let may_be_pruned =
                manifest.going.is_some() || has_run_since && manifest.held.is_none() && !is_listed;
            if !is_there && may_be_pruned && self.forget(node, name) {
                pruned += 1;
                continue;
            }

            let lost = found.and_then(|found| found.lost.get(&manifest.snapshot)).copied();
            if let Some(lost) = lost.or((!is_there).then_some(1)) {
                self.catalog.amend(node, name, &|it| record_loss(it, NAME.into(), lost))?;
                absent.extend(manifest.going.is_none().then_some(name));
            }
            if is_there {
                repository.store.promote(manifest.snapshot)?;
            }
        }

        let Report { missing, notes, .. } = &mut *self.report;
        if let Some(newest) = absent.first() {
            let what = if found.is_some() { "lack data" } else { "are in no source" };
            let count = format!("{} of {} snapshots", absent.len(), manifests.len() - pruned);
            missing.push(format!("{node}: {count} {what}; the newest of them is {newest}"));
        }
        if pruned > 0 {
            notes.push(format!("{node}: {pruned} snapshots were pruned after the tree was saved"));
        }
        if repository.key().is_err() {
            notes.push(format!(
                "{node}: its data cannot be checked without its key (key = host): run `keepfs \
                 backup key unlock {0}`, and then `keepfs backup verify {0}`",
                escape::argument(node)
            ));
        }
        self.check_unrecorded(node, repository, &manifests)
    }

    /// Returns whether the manifest is removed. That of the newest stream cannot be.
    fn forget(&self, node: &str, snapshot: &str) -> bool {
        self.catalog.forget(node, snapshot, &|_| true).is_ok_and(|is_removed| is_removed)
    }

    /// Reports the snapshots whose manifests had not reached the source. They follow by seconds.
    fn check_unrecorded(
        &mut self,
        node: &str,
        repository: &Repository,
        manifests: &[(String, Manifest)],
    ) -> Result<(), Error> {
        let recorded = BTreeSet::from_iter(manifests.iter().map(|(_, it)| it.snapshot));
        for id in self.inventory.snapshots(repository.id()).filter(|id| !recorded.contains(id)) {
            if repository.store.has(FileKind::Snapshot, id) {
                repository.store.promote(id)?;
            }
            let short = id.short();
            let problem = format!("{node}: snapshot {short} has no manifest; only restic reads it");
            self.report.missing.push(problem);
        }
        Ok(())
    }

    fn list_node(&mut self, node: String) -> Result<(), Error> {
        let manifests = newest_first(self.catalog, &node)?;
        let whole = Vec::from_iter(manifests.filter(|(_, it)| it.is_whole() && it.going.is_none()));
        let tree = self.catalog.cluster().tree();
        let directory = tree.lookup(Ino::BACKUP_NODE, node.as_bytes()).ok();

        self.report.nodes.push(NodeReport {
            host: directory.and_then(|directory| text_files::host(&tree, directory)),
            snapshots: whole.len(),
            held: whole.iter().filter(|(_, manifest)| manifest.held.is_some()).count(),
            newest: whole.first().map(|(name, _)| name.clone()),
            node,
        });
        Ok(())
    }
}
