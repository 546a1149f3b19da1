//! The backup catalog: the part of the backup state that is replicated in the tree.
//!
//! It consists of the registered nodes (the directories in `/backup/node`) and, for each, the
//! repository's credentials, the snapshots' manifests and the prune records.

mod access;
mod copy_policy;
pub(crate) mod deliveries;
pub(crate) mod directories;
mod errors;
mod import;
mod latest_stream;
mod ordered_names;
mod prune_records;
pub mod sidecar;
pub(crate) mod text_files;
pub(crate) mod vault;

pub use access::Access;
pub use copy_policy::CopyPolicy;
pub use import::RecoveredCatalog;

use super::model::credentials::Credentials;
use super::model::manifest::{Manifest, PruneRecord};
use super::model::writer::shown_stream;
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::peers::identity::Keyring;
use crate::peers::rpc::bulk::Bulk;
use crate::tree::{Command, Ino, PAUSED, Refusal, Time, Tree, Zxid};
use errors::{failed, failed_at, refused};
use jiff::Timestamp;
use ordered_names::OrderedNames;
use sidecar::CatalogRecords;
use std::sync::Arc;
use vault::Vault;
use xxhash_rust::xxh3::xxh3_64;

/// The subdirectory of a node's directory that contains the manifests.
pub const SNAPSHOTS: &str = "snapshots";
/// The entry of a node's directory to which streams are written and from which the latest is read.
const STREAM: &str = "backup";

/// Access to the replicated backup records.
///
/// A `host` parameter is the name of a node. Calls fail with `ENOENT` if that node is not
/// registered.
pub trait Catalog: Access + Send + Sync {
    /// Returns the names of the registered nodes, skipping those that are not UTF-8.
    fn hosts(&self) -> Result<Vec<String>, Error>;
    /// Returns whether the node is registered.
    fn is_registered(&self, host: &str) -> bool;
    /// Returns the repository's credentials as JSON, or `None` if the node has no repository yet.
    fn credentials(&self, host: &str) -> Result<Option<Vec<u8>>, Error>;
    /// Stores `credentials` unless the node already has some. Returns the credentials in effect.
    fn found(&self, host: &str, credentials: &[u8]) -> Result<Vec<u8>, Error>;
    /// Returns the names of the recorded snapshots, oldest first; see
    /// [`crate::backup_api::snapshots::in_order`].
    fn snapshots(&self, host: &str) -> Result<Vec<String>, Error>;
    /// Returns the snapshot that the `backup` file reads as: the newest complete stream, or an
    /// incomplete one if there is no other. Returns `None` if the node has no stream.
    fn latest(&self, host: &str) -> Result<Option<String>, Error>;
    /// Returns a snapshot's manifest as JSON. Fails if it is not authentic.
    fn manifest(&self, host: &str, snapshot: &str) -> Result<Vec<u8>, Error>;
    /// Commits a snapshot's manifest. If `snapshot.size` is set, the `backup` file then reads as
    /// it.
    fn record(&self, host: &str, snapshot: NewSnapshot) -> Result<(), RecordError>;
    /// Applies `change` to a recorded manifest and returns the result.
    ///
    /// After a concurrent update, `change` is called again on the new version. If the change makes
    /// another stream the newest whole one, the `backup` file switches to it.
    fn amend(
        &self,
        host: &str,
        snapshot: &str,
        change: &dyn Fn(&mut Manifest),
    ) -> Result<Manifest, Error>;
    /// Points the `backup` file at the newest whole stream. This repairs the effect of concurrent
    /// or interrupted calls of [`Catalog::amend`].
    fn show_newest(&self, _host: &str) -> Result<(), Error> {
        Ok(())
    }
    /// Waits until everything committed so far is applied locally, and returns the cluster's time.
    fn now(&self) -> Result<Timestamp, Error>;
    /// Returns the cluster time at which a snapshot's manifest was committed.
    fn recorded(&self, host: &str, snapshot: &str) -> Result<Timestamp, Error>;
    /// Removes a snapshot's manifest permanently if `may_remove` accepts its current version.
    /// Returns whether it was removed.
    fn forget(
        &self,
        host: &str,
        snapshot: &str,
        may_remove: &dyn Fn(&Manifest) -> bool,
    ) -> Result<bool, Error>;
    /// Returns the copy policy that operators have configured for the node.
    fn terms(&self, host: &str) -> Result<CopyPolicy, Error>;
    /// Returns the records for the node's sidecar, omitting the manifests for whose name and
    /// version `is_known` returns `true`.
    fn originals(
        &self,
        host: &str,
        is_known: &dyn Fn(&str, u64) -> bool,
    ) -> Result<CatalogRecords, Error>;
    /// Like [`Catalog::originals`], with only the manifests of those `snapshots` that are recorded.
    fn originals_of(&self, host: &str, snapshots: &[String]) -> Result<CatalogRecords, Error>;
    /// Returns the prune records of the node's repository, in no particular order.
    fn pruned(&self, host: &str) -> Result<Vec<PruneRecord>, Error>;
    /// Commits a prune record.
    fn record_pruned(&self, host: &str, pruned: &PruneRecord) -> Result<(), Error>;
    /// Removes the prune records older than `before`, which all replicas should have applied by
    /// now.
    fn forget_pruned(&self, host: &str, before: Timestamp) -> Result<(), Error>;

    /// Like `snapshots`, for a catalog that caches the list. One backup asks for it many times.
    fn shared_snapshots(&self, host: &str) -> Result<Arc<[String]>, Error> {
        self.snapshots(host).map(Arc::from)
    }

    /// Returns whether the node's sources may be blank after a recovery. New snapshots are then
    /// suspect.
    fn is_held(&self, _host: &str) -> bool {
        false
    }

    /// Returns whether the node's `backup` is a directory.
    fn has_directory(&self, _host: &str) -> bool {
        false
    }

    /// Returns a number that changes with a node's settings, credentials and list of snapshots.
    /// With `None`, each round of repairs visits the node.
    fn node_version(&self, _host: &str) -> Option<u64> {
        None
    }
}

/// Iterates over a node's snapshot names and manifests, newest first. Reads lazily and skips
/// unreadable manifests.
pub fn newest_first<'a>(
    catalog: &'a dyn Catalog,
    host: &'a str,
) -> Result<impl Iterator<Item = (String, Manifest)> + 'a, Error> {
    let names = catalog.shared_snapshots(host)?;
    Ok((0..names.len()).rev().filter_map(move |position| {
        let name = names[position].clone();
        let manifest = read_manifest(catalog, host, &name)?;
        Some((name, manifest))
    }))
}

/// Returns a snapshot's manifest, or `None` if it is absent or unreadable.
pub(crate) fn read_manifest(catalog: &dyn Catalog, host: &str, name: &str) -> Option<Manifest> {
    Manifest::from_json(&catalog.manifest(host, name).ok()?).ok()
}

/// A snapshot to be recorded in the catalog.
pub struct NewSnapshot {
    pub name: String,
    /// The stream's size in bytes if the `backup` file is to read as this snapshot, otherwise
    /// `None`.
    pub size: Option<u64>,
    /// The unsigned manifest, as JSON.
    pub manifest: Vec<u8>,
}

/// A failure to record a snapshot.
#[derive(Debug)]
pub enum RecordError {
    /// The manifest was not committed and never will be.
    Never(Error),
    /// The outcome is unknown: the manifest may have been committed, or may be later.
    Unknown(Error),
}

/// The [`Catalog`] in the replicated tree. It encrypts credentials and signs manifests.
pub struct TreeCatalog {
    cluster: Arc<dyn Cluster>,
    vault: Vault,
    names: OrderedNames,
}

impl TreeCatalog {
    /// Creates the catalog. `cluster` and `bulk` must belong to the same replica.
    pub fn new(cluster: Arc<dyn Cluster>, bulk: Bulk) -> TreeCatalog {
        TreeCatalog {
            vault: Vault::new(cluster.clone(), move || bulk.keyring()),
            cluster,
            names: OrderedNames::default(),
        }
    }

    /// Creates the catalog of a tree that no replica runs.
    pub(crate) fn with_keyring(cluster: Arc<dyn Cluster>, keyring: Keyring) -> TreeCatalog {
        TreeCatalog {
            vault: Vault::new(cluster.clone(), move || keyring.clone()),
            cluster,
            names: OrderedNames::default(),
        }
    }

    pub(crate) fn shared_cluster(&self) -> Arc<dyn Cluster> {
        Arc::clone(&self.cluster)
    }

    pub(crate) fn cluster(&self) -> &dyn Cluster {
        &*self.cluster
    }

    /// Returns the node's directory, after checking that the manifest's repository still belongs to
    /// it. The name may have been given to another node during the backup.
    fn directory_for_manifest(&self, host: &str, manifest: &[u8]) -> Result<Ino, Error> {
        let tree = self.cluster.tree();
        let ino = node_directory(&tree, host)?;
        let sealed = tree.sealed(ino).map(<[u8]>::to_vec);
        drop(tree);
        let credentials = self.vault.open_credentials(&sealed.unwrap_or_default())?;
        let current = Credentials::from_json(&credentials)?.repository;
        match Manifest::from_json(manifest)?.repository == current {
            true => Ok(ino),
            false => Err(Error::Backup(format!(
                "node {host} was replaced during the backup and now has another repository"
            ))),
        }
    }

    /// Parses a manifest after checking its signature and that it belongs to `snapshot`.
    fn verify_manifest(&self, snapshot: &str, manifest: &[u8]) -> Result<Manifest, Error> {
        self.vault.check_manifest(manifest)?;
        let manifest = Manifest::from_json(manifest)?;
        match manifest.name() {
            name if name == snapshot => Ok(manifest),
            name => Err(Error::Backup(format!(
                "manifest {snapshot} is forged: it is a copy of manifest {name}"
            ))),
        }
    }
}

impl Catalog for TreeCatalog {
    fn hosts(&self) -> Result<Vec<String>, Error> {
        let tree = self.cluster.tree();
        let is_remnant = |ino| text_files::is_remnant(&tree, ino);

        let mut all = names(&tree, Ino::BACKUP_NODE)?;
        all.retain(|name| !tree.lookup(Ino::BACKUP_NODE, name.as_bytes()).is_ok_and(is_remnant));
        Ok(all)
    }

    fn is_registered(&self, host: &str) -> bool {
        node_directory(&self.cluster.tree(), host).is_ok()
    }

    fn credentials(&self, host: &str) -> Result<Option<Vec<u8>>, Error> {
        let tree = self.cluster.tree();
        let sealed = tree.sealed(node_directory(&tree, host)?).map(<[u8]>::to_vec);
        drop(tree);
        let opened = sealed.map(|sealed| self.vault.open_credentials(&sealed)).transpose()?;
        Ok(opened.map(|opened| opened.to_vec()))
    }

    /// If two replicas create the repository concurrently, the log order decides.
    fn found(&self, host: &str, credentials: &[u8]) -> Result<Vec<u8>, Error> {
        let attempt = "store credentials in";
        let ino = node_directory(&self.cluster.tree(), host)?;
        let new = self.vault.seal_credentials(credentials)?.into();
        let session = self.cluster.wait_for_session().map_err(|f| failed(attempt, f))?;
        let command = Command::KeepSealed { ino, old: None, new };
        match self.cluster.submit_and_wait(session, command) {
            Ok(_) => Ok(credentials.to_vec()),
            Err(Failure::Refused(Refusal::AlreadyExists)) => {
                self.credentials(host)?.ok_or_else(|| {
                    Error::Backup(
                        "the repository's credentials were removed while it was being created"
                            .into(),
                    )
                })
            }
            Err(failure) => Err(failed(attempt, failure)),
        }
    }

    fn snapshots(&self, host: &str) -> Result<Vec<String>, Error> {
        Ok(self.shared_snapshots(host)?.to_vec())
    }

    fn shared_snapshots(&self, host: &str) -> Result<Arc<[String]>, Error> {
        let tree = self.cluster.tree();
        match tree.lookup(node_directory(&tree, host)?, SNAPSHOTS.as_bytes()) {
            Ok(found) => Ok(self.names.of(&tree, found)),
            Err(Refusal::NotFound) => Ok(Arc::default()),
            Err(refusal) => Err(refused("list snapshots in", refusal)),
        }
    }

    fn latest(&self, host: &str) -> Result<Option<String>, Error> {
        let tree = self.cluster.tree();
        let stream = match tree.lookup(node_directory(&tree, host)?, STREAM.as_bytes()) {
            Ok(stream) => stream,
            Err(Refusal::NotFound) => return Ok(None),
            Err(refusal) => return Err(refused("find `backup` in", refusal)),
        };
        if tree.attributes(stream).is_some_and(|found| found.is_directory()) {
            drop(tree);
            let whole = shown_stream(self.streams(host)?);
            return Ok(whole.or(self.streams(host)?.next()).map(|manifest| manifest.name()));
        }
        Ok(tree.stream_latest(stream).and_then(|name| String::from_utf8(name.to_vec()).ok()))
    }

    fn manifest(&self, host: &str, snapshot: &str) -> Result<Vec<u8>, Error> {
        let tree = self.cluster.tree();
        let (_, manifest) = find_manifest(&tree, host, snapshot)?;
        drop(tree);
        self.verify_manifest(snapshot, &manifest)?;
        Ok(manifest)
    }

    fn record(&self, host: &str, snapshot: NewSnapshot) -> Result<(), RecordError> {
        let host =
            self.directory_for_manifest(host, &snapshot.manifest).map_err(RecordError::Never)?;
        let manifest = self.vault.sign(&snapshot.manifest).map_err(RecordError::Never)?;
        let command = Command::RecordSnapshot {
            host,
            name: snapshot.name.into_bytes().into(),
            size: snapshot.size,
            manifest: manifest.into(),
        };
        let failed = |failure| failed("record a snapshot in", failure);
        let session =
            self.cluster.wait_for_session().map_err(failed).map_err(RecordError::Never)?;
        match self.cluster.submit_and_wait(session, command) {
            Ok(_) => Ok(()),
            Err(failure @ Failure::Refused(_)) => Err(RecordError::Never(failed(failure))),
            Err(failure) => Err(RecordError::Unknown(failed(failure))),
        }
    }

    fn amend(
        &self,
        host: &str,
        snapshot: &str,
        change: &dyn Fn(&mut Manifest),
    ) -> Result<Manifest, Error> {
        let attempt = "change a manifest in";
        loop {
            let tree = self.cluster.tree();
            let (seen, json) = find_manifest(&tree, host, snapshot)?;
            let directory = node_directory(&tree, host)?;
            drop(tree);

            let old = self.verify_manifest(snapshot, &json)?;
            let mut new = old.clone();
            change(&mut new);
            if new == old {
                return Ok(new);
            }

            let command = Command::AmendSnapshot {
                host: directory,
                name: snapshot.as_bytes().into(),
                seen,
                manifest: self.vault.sign(&new.to_json())?.into(),
                shows: match new.is_stream() && !new.is_whole() {
                    true => self.latest_complete_stream(host, snapshot)?,
                    false => None,
                },
            };
            let session = self.cluster.wait_for_session().map_err(|f| failed(attempt, f))?;
            match self.cluster.submit_and_wait(session, command) {
                Ok(_) if new.is_whole() == old.is_whole() => return Ok(new),
                Ok(_) => return self.update_latest_stream(host).map(|()| new),
                Err(Failure::Refused(Refusal::AlreadyExists)) => {}
                Err(failure) => return Err(failed(attempt, failure)),
            }
        }
    }

    fn show_newest(&self, host: &str) -> Result<(), Error> {
        self.update_latest_stream(host)
    }

    fn now(&self) -> Result<Timestamp, Error> {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.cluster.barrier(Box::new(move |answer| drop(sender.send(answer))));
        let caught_up = receiver.recv().unwrap_or(Err(Failure::Stopping));
        caught_up.map_err(|failure| failed("catch up with", failure))?;
        Ok(to_timestamp(Time::of(self.cluster.tree().stamp())))
    }

    fn recorded(&self, host: &str, snapshot: &str) -> Result<Timestamp, Error> {
        let tree = self.cluster.tree();
        let found = tree
            .lookup(node_directory(&tree, host)?, SNAPSHOTS.as_bytes())
            .and_then(|snapshots| tree.lookup(snapshots, snapshot.as_bytes()))
            .and_then(|ino| tree.attributes(ino).ok_or(Refusal::Stale));
        // The atime is the commit time: users cannot set a manifest's times, and reads do not
        // change them.
        found
            .map(|found| to_timestamp(found.atime))
            .map_err(|refusal| refused("look up a snapshot in", refusal))
    }

    fn forget(
        &self,
        host: &str,
        snapshot: &str,
        may_remove: &dyn Fn(&Manifest) -> bool,
    ) -> Result<bool, Error> {
        let attempt = "remove a manifest from";
        let tree = self.cluster.tree();
        let (seen, manifest) = find_manifest(&tree, host, snapshot)?;
        let directory = node_directory(&tree, host)?;
        drop(tree);
        if !may_remove(&self.verify_manifest(snapshot, &manifest)?) {
            return Ok(false);
        }
        let name = snapshot.as_bytes().into();
        let forget = Command::ForgetSnapshot { host: directory, name, seen };
        let session = self.cluster.wait_for_session().map_err(|f| failed(attempt, f))?;
        match self.cluster.submit_and_wait(session, forget) {
            Ok(_) => Ok(true),
            // The manifest was amended or removed concurrently.
            Err(Failure::Refused(Refusal::AlreadyExists | Refusal::NotFound)) => Ok(false),
            Err(failure) => Err(failed(attempt, failure)),
        }
    }

    fn terms(&self, host: &str) -> Result<CopyPolicy, Error> {
        self.read_copy_policy(host)
    }

    fn originals(
        &self,
        host: &str,
        is_known: &dyn Fn(&str, u64) -> bool,
    ) -> Result<CatalogRecords, Error> {
        self.read_originals(host, None, is_known)
    }

    fn originals_of(&self, host: &str, snapshots: &[String]) -> Result<CatalogRecords, Error> {
        self.read_originals(host, Some(snapshots), &|_, _| false)
    }

    fn pruned(&self, host: &str) -> Result<Vec<PruneRecord>, Error> {
        Ok(self.prunes(host)?.into_iter().map(|prune| prune.record).collect())
    }

    fn record_pruned(&self, host: &str, pruned: &PruneRecord) -> Result<(), Error> {
        self.record_prune(host, pruned)
    }

    fn forget_pruned(&self, host: &str, before: Timestamp) -> Result<(), Error> {
        self.forget_prunes(host, before)
    }

    fn has_directory(&self, host: &str) -> bool {
        let tree = self.cluster.tree();
        let backup = |node| tree.attributes(tree.lookup(node, STREAM.as_bytes()).ok()?);
        node_directory(&tree, host).ok().and_then(backup).is_some_and(|it| it.is_directory())
    }

    fn is_held(&self, host: &str) -> bool {
        let tree = self.cluster.tree();
        let pause = |node| tree.lookup(node, PAUSED.as_bytes()).ok();
        let file = node_directory(&tree, host).ok().and_then(pause);
        file.is_some_and(|file| tree.is_hold(file)) && !tree.is_rehearsal()
    }

    fn node_version(&self, host: &str) -> Option<u64> {
        let tree = self.cluster.tree();
        let node = tree.lookup(Ino::BACKUP_NODE, host.as_bytes()).ok()?;
        let changed = |name: &str| {
            let found = tree.attributes(tree.lookup(node, name.as_bytes()).ok()?)?;
            Some(found.mzxid.max(found.pzxid))
        };

        let mut last = [SNAPSHOTS, "host", "strategy"].into_iter().filter_map(changed).max();

        // A hold or a verification changes only a manifest.
        if let Ok(snapshots) = tree.lookup(node, SNAPSHOTS.as_bytes()) {
            let _ = tree.list(snapshots, 0, &mut |manifest| {
                last = last.max(tree.attributes(manifest.ino).map(|it| it.mzxid));
                true
            });
        }
        Some(xxh3_64(tree.sealed(node).unwrap_or_default()) ^ last.unwrap_or_default())
    }
}

fn to_timestamp(at: Time) -> Timestamp {
    Timestamp::new(at.seconds(), at.nanoseconds() as i32).unwrap_or_default()
}

/// Returns the directory of a registered node.
fn node_directory(tree: &Tree, host: &str) -> Result<Ino, Error> {
    let found = tree.lookup(Ino::BACKUP_NODE, host.as_bytes()).and_then(|ino| {
        match tree.attributes(ino).map(|attributes| attributes.kind) {
            Some(crate::tree::Kind::Directory) => Ok(ino),
            _ => Err(Refusal::NotADirectory),
        }
    });
    found.map_err(|refusal| failed_at(host, "find", Failure::Refused(refusal)))
}

/// Returns the log entry that last modified a manifest, and the manifest's bytes.
fn find_manifest(tree: &Tree, host: &str, snapshot: &str) -> Result<(Zxid, Vec<u8>), Error> {
    let found = tree
        .lookup(node_directory(tree, host)?, SNAPSHOTS.as_bytes())
        .and_then(|snapshots| tree.lookup(snapshots, snapshot.as_bytes()))
        .and_then(|ino| {
            let changed = tree.attributes(ino).ok_or(Refusal::Stale)?.mzxid;
            Ok((changed, text_files::content(tree, ino)?))
        });
    let path = format!("{host}/{SNAPSHOTS}/{snapshot}");
    found.map_err(|refusal| failed_at(&path, "read", Failure::Refused(refusal)))
}

/// Returns the UTF-8 names in a directory.
fn names(tree: &Tree, directory: Ino) -> Result<Vec<String>, Error> {
    let entries = text_files::entries(tree, directory);
    let entries = entries.map_err(|refusal| refused("list a directory in", refusal))?;
    Ok(entries.into_iter().map(|(_, name)| name).collect())
}
