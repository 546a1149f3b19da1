//! Recovers a cluster of which only the key and the repositories are left, without a daemon.
//!
//! 1. It lists the sources, and checks that the key opens them. Nothing is written before that.
//! 2. It copies the sidecars and the repositories of the tree, and reads the lost tree. An unclear
//!    choice thus shows before the long part.
//! 3. It copies the other repositories.
//! 4. It updates the catalog in that tree, with the code of `rebuild-catalog`.
//!
//! The result is the tree from which the new cluster starts. That cluster never has a tree of its
//! own, and has the limits, root squashing, pauses and records of the lost one from its first
//! entry.

mod catalog;
mod download;
pub(super) mod offline;
mod report;
mod source;

pub(crate) use report::{NodeReport, Report};
pub(crate) use source::Source;

use super::RusticEngine;
use super::catalog::{TreeCatalog, sidecar, text_files};
use super::engine::catch_panics::CatchPanics;
use super::io::atomic_write::AtomicWriter;
use super::model::manifest::Manifest;
use super::repair::lost_tree::{self, TreeRepository};
use super::repair::rebuild::Rebuilder;
use super::repository::Repositories;
use crate::cluster::Cluster;
use crate::edits::graft::explain;
use crate::edits::tree_recovery::submit;
use crate::error::Error;
use crate::peers::identity::Keyring;
use crate::tree::{BackupOrigin, Binding, Command, Ino, NameKey, TREE_NODE, Tree};
use crate::util::clock::wall_clock;
use crate::util::random;
use crate::util::test_points::Point;
use catalog::CatalogUpdate;
use download::{Inventory, Unreadable};
use jiff::Timestamp;
use offline::{NoPeers, OfflineCluster};
use report::TreeReport;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

/// How often a rehearsal follows the deletions in its sources.
const RELISTINGS_MAX: usize = 20;

/// Follows a recovery. Several threads call it.
pub(crate) trait Progress: Sync {
    fn begin(&self, step: &str);
    /// Counts the bytes of a file that is copied, or was there already.
    fn copied(&self, bytes: u64);
}

/// The saved tree from which the new cluster starts.
#[derive(Clone)]
pub(crate) enum TreeChoice {
    Newest,
    /// A snapshot's name or id, which may follow its node and `@`.
    Snapshot(String),
    /// An empty tree with the catalog.
    None,
}

/// A recovery whose sources are listed, and opened by the key.
pub(crate) struct Recovery<'a> {
    sources: &'a [Source],
    keyring: &'a Keyring,
    inventory: Inventory<'a>,
    report: Report,
}

/// The snapshot of the tree that a recovery has read.
struct LostTree {
    manifest: Manifest,
    tree: Tree,
}

impl<'a> Recovery<'a> {
    /// Lists the sources. Writes nothing.
    pub fn open(sources: &'a [Source], keyring: &'a Keyring) -> Result<Recovery<'a>, Error> {
        let mut inventory = Inventory::of(sources)?;
        let foreign = inventory.remove_foreign(keyring)?;
        if inventory.repositories().is_empty() {
            return Err(Error::Backup(
                "this key opens none of the backups: give the key file that the lost cluster had \
                 last, and a source that has the directories `manifests`"
                    .into(),
            ));
        }

        let describe = |id| format!("repository {id}: it has no manifests that this key opens");
        let missing = foreign.into_iter().map(describe).collect();
        Ok(Recovery {
            sources,
            keyring,
            inventory,
            report: Report { missing, ..Report::default() },
        })
    }

    /// Returns the size of all files to copy.
    pub fn bytes(&self) -> u64 {
        self.inventory.bytes()
    }

    /// Copies the repositories to `root`, which is `DATA/backup`. Returns the new cluster's tree.
    pub fn run(
        mut self,
        root: &Path,
        choice: &TreeChoice,
        is_rehearsal: bool,
        progress: &dyn Progress,
    ) -> Result<(Tree, Report), Error> {
        let trust = super::BackupConfig::default().scrub;
        let repositories = Repositories::open(root, trust, Arc::new(NoPeers), Arc::default())?;
        let rebuilder = Rebuilder {
            engine: Arc::new(CatchPanics(Arc::new(RusticEngine))),
            peers: Arc::new(NoPeers),
            repositories: Arc::new(repositories),
        };

        Point::SourcesListed.reach();

        // The cluster of a rehearsal is running, and may prune what was listed.
        let mut rounds_left = if is_rehearsal { RELISTINGS_MAX } else { 0 };
        let missing = self.report.missing.len();
        let lost = loop {
            let copied = self.copy(&rebuilder, root, choice, progress);
            let is_whole = copied.is_ok() && self.report.missing.len() == missing;
            if is_whole || rounds_left == 0 || !self.list_again(&rebuilder)? {
                break copied?;
            }

            rounds_left -= 1;
            self.report.missing.truncate(missing);
            self.report.notes.clear();
        };

        progress.begin("checking the snapshots");
        let mut tree = self.build_tree(&rebuilder, lost)?;
        tree.set_backup_origin(match is_rehearsal {
            true => BackupOrigin::Rehearsal,
            false => BackupOrigin::TakenOver(wall_clock()),
        });
        self.report.rehearsal = is_rehearsal;
        self.report.zxid = tree.zxid();
        Ok((tree, self.report))
    }

    /// Copies what the inventory lists and `root` lacks, and reads the tree.
    fn copy(
        &mut self,
        rebuilder: &Rebuilder,
        root: &Path,
        choice: &TreeChoice,
        progress: &dyn Progress,
    ) -> Result<Option<LostTree>, Error> {
        let stores = &*rebuilder.repositories.stores;

        progress.begin("copying the manifests");
        let mut unreadable = self.inventory.copy_records(stores, progress)?;
        self.copy_host_keys(root)?;

        progress.begin("reading the tree");
        let trees = self.find_trees(rebuilder)?;
        let tree_ids = BTreeSet::from_iter(trees.iter().map(|it| it.repository.id()));
        unreadable.extend(self.inventory.copy_data(&tree_ids, stores, progress)?);
        let lost = self.read_tree(rebuilder, trees, choice)?;

        progress.begin("copying the backups");
        let others = &BTreeSet::from_iter(self.inventory.repositories()) - &tree_ids;
        unreadable.extend(self.inventory.copy_data(&others, stores, progress)?);
        self.report_unreadable(&unreadable);
        Ok(lost)
    }

    /// Renews the inventory, and returns whether the sources have deleted files since.
    fn list_again(&mut self, rebuilder: &Rebuilder) -> Result<bool, Error> {
        let Recovery { inventory, .. } = Recovery::open(self.sources, self.keyring)?;
        let has_shrunk =
            self.inventory.delete_all_but(&inventory, &rebuilder.repositories.stores)?;

        if has_shrunk {
            self.inventory = inventory;
        }
        Ok(has_shrunk)
    }

    fn catalog(&self, tree: Tree) -> TreeCatalog {
        let cluster = Arc::new(OfflineCluster::new(tree, wall_clock()));
        TreeCatalog::with_keyring(cluster, self.keyring.clone())
    }

    /// Copies the keys that the replica of a source disk had for nodes with `key = host`.
    fn copy_host_keys(&self, root: &Path) -> Result<(), Error> {
        let directory = root.join("keys");
        for id in self.inventory.repositories() {
            if let Some(key) = self.sources.iter().find_map(|source| source.host_key(id)) {
                let writer = AtomicWriter::open(directory.join("aside"))?;
                writer.put(&directory.join(id.to_string()), None, &mut |to| to.write_all(&key))?;
            }
        }
        Ok(())
    }

    fn find_trees(&mut self, rebuilder: &Rebuilder) -> Result<Vec<TreeRepository>, Error> {
        let catalog = self.catalog(Tree::new());
        let mut trees = Vec::new();
        for id in self.inventory.repositories() {
            let store = rebuilder.repositories.stores.get(id)?;
            let Some(sidecar) = sidecar::read(&store, id)? else {
                let problem = format!("repository {id} has no manifests; only restic reads it");
                self.report.missing.extend(self.inventory.snapshots(id).next().map(|_| problem));
                continue;
            };

            // The rebuild reports a sidecar that cannot be read.
            let Ok(imported) = catalog.recognise(&[sidecar]) else { continue };
            let repository = rebuilder.repositories.with(TREE_NODE, imported.credentials)?;
            trees.extend(TreeRepository::of(repository, &imported.manifests));
        }
        Ok(trees)
    }

    fn read_tree(
        &mut self,
        rebuilder: &Rebuilder,
        trees: Vec<TreeRepository>,
        choice: &TreeChoice,
    ) -> Result<Option<LostTree>, Error> {
        let engine = &*rebuilder.engine;
        let (trees, manifest) = match choice {
            TreeChoice::None => return Ok(None),
            TreeChoice::Snapshot(name) => {
                let manifest = find_snapshot(&trees, name)?;
                (trees, manifest)
            }
            TreeChoice::Newest => {
                let trees = lost_tree::candidates(engine, trees);
                let manifest = only_newest(&trees)?;
                (trees, manifest)
            }
        };

        let repository = trees.iter().find(|it| it.repository.id() == manifest.repository);
        let repository = repository.expect("the manifest is of one of them");
        let name = manifest.name();
        let tree = repository.read(engine, &manifest).map(|saved| saved.tree).map_err(|error| {
            let others = list_snapshots(&trees);
            Error::Backup(format!(
                "cannot read the tree {name}: {error}; --tree selects of {others}"
            ))
        })?;

        if let TreeChoice::Newest = choice {
            if tree.is_unused() {
                return Err(Error::Backup(format!(
                    "the only backup of the tree is empty, like a new cluster's: look for the lost \
                     cluster's in another source, or accept this one with --tree {name}"
                )));
            }
            let last = repository.manifests.last().filter(|it| **it != manifest);
            if let Some(why) = last.and_then(Manifest::complaint) {
                self.report.missing.push(format!("the newest backup of the tree is {why}"));
            }
        }
        if let Some(earlier) = tree.lost_tree() {
            let problem = "an earlier recovery has restored only part of the tree; all of it is in";
            self.report.notes.push(format!("{problem} {earlier}"));
        }
        Ok(Some(LostTree { manifest, tree }))
    }

    fn report_unreadable(&mut self, unreadable: &[Unreadable]) {
        for id in self.inventory.repositories() {
            let files = Vec::from_iter(unreadable.iter().filter(|it| it.repository == id));
            if let Some(Unreadable { error, .. }) = files.first() {
                let count = files.len();
                let problem = format!("repository {id}: {count} files were not copied: {error}");
                self.report.missing.push(problem);
            }
        }
    }

    /// Returns the lost tree with new zxids, an up-to-date catalog and no valid token.
    fn build_tree(&mut self, rebuilder: &Rebuilder, lost: Option<LostTree>) -> Result<Tree, Error> {
        let repository = lost.as_ref().map(|lost| lost.manifest.repository);
        let saved = lost.as_ref().and_then(|lost| lost.manifest.finished_at());
        self.report.tree = lost.as_ref().map(|LostTree { manifest, tree }| TreeReport {
            snapshot: manifest.name(),
            saved: manifest.finished.clone(),
            inodes: tree.usage().inodes,
            root_squash: tree.squashes_root(),
        });
        let tree = match lost {
            Some(lost) => lost.tree,
            None => {
                let mut tree = Tree::new();
                tree.rekey(NameKey::new(random::bytes()?));
                tree
            }
        };

        let mut seed = tree.to_seed(wall_clock());
        seed.set_vacancies(&tree.vacancies_of_successor());

        let catalog = self.catalog(seed);
        revoke_tokens(catalog.cluster())?;
        let update = CatalogUpdate {
            catalog: &catalog,
            rebuilder,
            inventory: &self.inventory,
            saved: saved.unwrap_or(Timestamp::MAX),
            report: &mut self.report,
        };
        update.run(repository)?;
        Ok(catalog.cluster().frozen().without_sessions())
    }
}

/// Revokes all tokens: any of them may have been revoked, or used up, after the tree was saved.
/// The names of observers become free for their next certificates.
fn revoke_tokens(cluster: &dyn Cluster) -> Result<(), Error> {
    let tree = cluster.frozen();
    let revocations = tree.tokens().map(|token| Command::RevokeToken { token: token.id });

    let parent = Ino::BACKUP_STRATEGY;
    let names = text_files::entries(&tree, parent).unwrap_or_default().into_iter();
    let bindings = names.filter(|(_, name)| name.starts_with(&Binding::file_name("")));
    let removals =
        bindings.map(|(_, name)| Command::Unlink { parent, name: name.as_bytes().into() });

    let failed = |failure| Error::Other(format!("cannot revoke a token: {}", explain(failure)));
    revocations.chain(removals).try_for_each(|it| submit(cluster, it).map(drop).map_err(failed))
}

fn only_newest(trees: &[TreeRepository]) -> Result<Manifest, Error> {
    match trees {
        [only] => Ok(only.newest().clone()),
        [] => Err(Error::Backup(format!(
            "the source has no backup of the tree ({TREE_NODE}): add another replica's disk with \
             --from, or recover only the backups with --tree none"
        ))),
        several => Err(Error::Backup(format!(
            "the source has the trees of several clusters: select one with --tree, of {}",
            Vec::from_iter(several.iter().map(TreeRepository::describe)).join(", ")
        ))),
    }
}

fn find_snapshot(trees: &[TreeRepository], given: &str) -> Result<Manifest, Error> {
    let name = given.rsplit('@').next().unwrap_or(given);
    let is_named = |manifest: &&Manifest| {
        let id = manifest.snapshot;
        [manifest.name(), manifest.directory_name(), id.short(), id.to_string()]
            .iter()
            .any(|known| known == name)
    };
    trees.iter().flat_map(|it| &it.manifests).find(is_named).cloned().ok_or_else(|| {
        Error::Backup(format!("the tree has no snapshot {given}, but {}", list_snapshots(trees)))
    })
}

/// Returns the names of the newest snapshots, for a message.
fn list_snapshots(trees: &[TreeRepository]) -> String {
    const SHOWN: usize = 50;
    let manifests = trees.iter().flat_map(|it| it.manifests.iter().rev().take(SHOWN));
    let names = manifests.map(Manifest::name).chain(["none".to_owned()]);
    Vec::from_iter(names).join(", ")
}
