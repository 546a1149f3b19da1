//! What the tree knows of backups: registered hosts (the directories of `/backup/node`), their
//! repositories' credentials, their snapshots' manifests.

mod access;
mod anew;
mod errors;
mod prunes;
mod shown;
mod terms;

pub use access::Access;
pub use anew::Recognised;
pub use terms::Terms;

use super::beside::Originals;
use super::credentials::Credentials;
use super::manifest::{Manifest, Pruned};
use super::texts;
use super::vault::Vault;
use crate::cluster::snapshots::in_order;
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::peers::bulk::Bulk;
use crate::tree::{Command, Ino, Refusal, Time, Tree, Zxid};
use errors::{at, failed, refused};
use jiff::Timestamp;
use std::sync::Arc;

/// Below a host's directory, that of the manifests.
pub const SNAPSHOTS: &str = "snapshots";
const STREAM: &str = "backup";

/// The replicated part of backup. Every call is about one host's directory: `ENOENT` if it is not
/// there.
pub trait Catalogue: Access + Send + Sync {
    /// The registered hosts whose names are text.
    fn hosts(&self) -> Result<Vec<String>, Error>;
    /// Whether this host is registered.
    fn is_registered(&self, host: &str) -> bool;
    /// The credentials, once there are any.
    fn credentials(&self, host: &str) -> Result<Option<Vec<u8>>, Error>;
    /// Stores credentials unless there are some; those that count from now on.
    fn found(&self, host: &str, credentials: &[u8]) -> Result<Vec<u8>, Error>;
    /// The names of the recorded snapshots, the oldest first: see [`in_order`].
    fn snapshots(&self, host: &str) -> Result<Vec<String>, Error>;
    /// What `backup` reads as now: the newest complete stream, or one that is not if there is none.
    fn latest(&self, host: &str) -> Result<Option<String>, Error>;
    fn manifest(&self, host: &str, snapshot: &str) -> Result<Vec<u8>, Error>;
    /// Records a snapshot: from then on `backup` reads as it.
    fn record(&self, host: &str, snapshot: Recorded) -> Result<(), NotRecorded>;
    /// Changes the manifest of a recorded snapshot, and `backup` if another stream is the newest
    /// whole one then. Calls `change` again when somebody else was faster. The manifest as it is
    /// from then on.
    fn amend(
        &self,
        host: &str,
        snapshot: &str,
        change: &dyn Fn(&mut Manifest),
    ) -> Result<Manifest, Error>;
    /// Lets `backup` read as the newest whole stream, where amends have met, or one broke off.
    fn show_newest(&self, _host: &str) -> Result<(), Error> {
        Ok(())
    }
    /// The cluster's time, once all is here that was committed anywhere by now.
    fn now(&self) -> Result<Timestamp, Error>;
    /// When the log took a snapshot, by the cluster's time.
    fn recorded(&self, host: &str, snapshot: &str) -> Result<Timestamp, Error>;
    /// Takes a snapshot's manifest away, for good, if it `may` go as it is then. Whether it went.
    fn forget(
        &self,
        host: &str,
        snapshot: &str,
        may: &dyn Fn(&Manifest) -> bool,
    ) -> Result<bool, Error>;
    /// What operators want of the host's copies.
    fn terms(&self, host: &str) -> Result<Terms, Error>;
    /// What is to lie beside the host's files, but for manifests of which this version `is_known`.
    fn originals(
        &self,
        host: &str,
        is_known: &dyn Fn(&str, u64) -> bool,
    ) -> Result<Originals, Error>;
    /// What was pruned of the host's repository.
    fn pruned(&self, host: &str) -> Result<Vec<Pruned>, Error>;
    /// From now on everyone knows that this was pruned.
    fn record_pruned(&self, host: &str, pruned: &Pruned) -> Result<(), Error>;
    /// Forgets what was pruned so long ago that it is gone everywhere.
    fn forget_pruned(&self, host: &str, before: Timestamp) -> Result<(), Error>;
}

/// A host's snapshots whose manifests can be read, each read when it is asked for.
pub fn newest_first<'a>(
    catalogue: &'a dyn Catalogue,
    host: &'a str,
) -> Result<impl Iterator<Item = (String, Manifest)> + 'a, Error> {
    Ok(catalogue.snapshots(host)?.into_iter().rev().filter_map(move |name| {
        let manifest = Manifest::from_json(&catalogue.manifest(host, &name).ok()?).ok()?;
        Some((name, manifest))
    }))
}

/// A snapshot for the log.
pub struct Recorded {
    pub name: String,
    /// Bytes of the stream that `backup` reads as from then on; `None`: it is none.
    pub size: Option<u64>,
    pub manifest: Vec<u8>,
}

/// Why a snapshot is not in the log.
#[derive(Debug)]
pub enum NotRecorded {
    /// It is not and will not be.
    Never(Error),
    /// No answer came: it may be there, or come.
    Unknown(Error),
}

/// The catalogue in the replicated tree: credentials are sealed there, manifests signed.
pub struct InTree {
    cluster: Arc<dyn Cluster>,
    vault: Vault,
}

impl InTree {
    /// `bulk`: of the same replica.
    pub fn new(cluster: Arc<dyn Cluster>, bulk: Bulk) -> InTree {
        InTree { vault: Vault::new(cluster.clone(), bulk), cluster }
    }

    /// The host's directory, if the manifest's repository is still its own: another host may have
    /// been given its name while the stream was written.
    fn home_of(&self, host: &str, manifest: &[u8]) -> Result<Ino, Error> {
        let tree = self.cluster.tree();
        let ino = directory(&tree, host)?;
        let sealed = tree.sealed(ino).map(<[u8]>::to_vec);
        drop(tree);
        let credentials = self.vault.open_credentials(&sealed.unwrap_or_default())?;
        let own = Credentials::from_json(&credentials)?.repository;
        match Manifest::from_json(manifest)?.repository == own {
            true => Ok(ino),
            false => Err(Error::Backup(format!("{host} is another host now"))),
        }
    }

    /// The manifest, if it is ours and this snapshot's.
    fn check(&self, snapshot: &str, manifest: &[u8]) -> Result<Manifest, Error> {
        self.vault.check_manifest(manifest)?;
        let manifest = Manifest::from_json(manifest)?;
        match manifest.name() {
            name if name == snapshot => Ok(manifest),
            name => Err(Error::Backup(format!("{snapshot} is forged: it is the manifest {name}"))),
        }
    }
}

impl Catalogue for InTree {
    fn hosts(&self) -> Result<Vec<String>, Error> {
        names(&self.cluster.tree(), Ino::BACKUP_NODE)
    }

    fn is_registered(&self, host: &str) -> bool {
        directory(&self.cluster.tree(), host).is_ok()
    }

    fn credentials(&self, host: &str) -> Result<Option<Vec<u8>>, Error> {
        let tree = self.cluster.tree();
        let sealed = tree.sealed(directory(&tree, host)?).map(<[u8]>::to_vec);
        drop(tree);
        let opened = sealed.map(|sealed| self.vault.open_credentials(&sealed)).transpose()?;
        Ok(opened.map(|opened| opened.to_vec()))
    }

    /// The log decides which of two first writers made them.
    fn found(&self, host: &str, credentials: &[u8]) -> Result<Vec<u8>, Error> {
        let what = "keep credentials with";
        let ino = directory(&self.cluster.tree(), host)?;
        let new = self.vault.seal_credentials(credentials)?.into();
        let session = self.cluster.wait_for_session().map_err(|f| failed(what, f))?;
        let keep = Command::KeepSealed { ino, old: None, new };
        match self.cluster.submit_and_wait(session, keep) {
            Ok(_) => Ok(credentials.to_vec()),
            Err(Failure::Refused(Refusal::AlreadyExists)) => self
                .credentials(host)?
                .ok_or_else(|| Error::Backup("credentials came and went again".into())),
            Err(failure) => Err(failed(what, failure)),
        }
    }

    fn snapshots(&self, host: &str) -> Result<Vec<String>, Error> {
        let tree = self.cluster.tree();
        match tree.lookup(directory(&tree, host)?, SNAPSHOTS.as_bytes()) {
            Ok(found) => Ok(in_order(&tree, found).into_iter().map(|(_, name)| name).collect()),
            Err(Refusal::NotFound) => Ok(Vec::new()),
            Err(refusal) => Err(refused("list snapshots in", refusal)),
        }
    }

    fn latest(&self, host: &str) -> Result<Option<String>, Error> {
        let tree = self.cluster.tree();
        let stream = match tree.lookup(directory(&tree, host)?, STREAM.as_bytes()) {
            Ok(stream) => stream,
            Err(Refusal::NotFound) => return Ok(None),
            Err(refusal) => return Err(refused("find `backup` in", refusal)),
        };
        if tree.attributes(stream).is_some_and(|found| found.is_directory()) {
            drop(tree);
            let whole = self.streams(host)?.find(Manifest::is_whole);
            return Ok(whole.or(self.streams(host)?.next()).map(|it| it.name()));
        }
        Ok(tree.stream_latest(stream).and_then(|name| String::from_utf8(name.to_vec()).ok()))
    }

    fn manifest(&self, host: &str, snapshot: &str) -> Result<Vec<u8>, Error> {
        let tree = self.cluster.tree();
        let (_, manifest) = find(&tree, host, snapshot)?;
        drop(tree);
        self.check(snapshot, &manifest)?;
        Ok(manifest)
    }

    fn record(&self, host: &str, snapshot: Recorded) -> Result<(), NotRecorded> {
        let host = self.home_of(host, &snapshot.manifest).map_err(NotRecorded::Never)?;
        let manifest = self.vault.sign(&snapshot.manifest).map_err(NotRecorded::Never)?;
        let command = Command::RecordSnapshot {
            host,
            name: snapshot.name.into_bytes().into(),
            size: snapshot.size,
            manifest: manifest.into(),
        };
        let failed = |failure| failed("record a snapshot in", failure);
        let session =
            self.cluster.wait_for_session().map_err(failed).map_err(NotRecorded::Never)?;
        match self.cluster.submit_and_wait(session, command) {
            Ok(_) => Ok(()),
            Err(failure @ Failure::Refused(_)) => Err(NotRecorded::Never(failed(failure))),
            Err(failure) => Err(NotRecorded::Unknown(failed(failure))),
        }
    }

    fn amend(
        &self,
        host: &str,
        snapshot: &str,
        change: &dyn Fn(&mut Manifest),
    ) -> Result<Manifest, Error> {
        let what = "change a manifest in";
        loop {
            let tree = self.cluster.tree();
            let (seen, old) = find(&tree, host, snapshot)?;
            let directory = directory(&tree, host)?;
            drop(tree);
            let old = self.check(snapshot, &old)?;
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
                    true => self.newest_whole(host, snapshot)?,
                    false => None,
                },
            };
            let session = self.cluster.wait_for_session().map_err(|f| failed(what, f))?;
            match self.cluster.submit_and_wait(session, command) {
                Ok(_) if new.is_whole() == old.is_whole() => return Ok(new),
                Ok(_) => return self.move_shown(host).map(|()| new),
                Err(Failure::Refused(Refusal::AlreadyExists)) => {}
                Err(failure) => return Err(failed(what, failure)),
            }
        }
    }

    fn show_newest(&self, host: &str) -> Result<(), Error> {
        self.move_shown(host)
    }

    fn now(&self) -> Result<Timestamp, Error> {
        let (tell, told) = crossbeam_channel::bounded(1);
        self.cluster.barrier(Box::new(move |answer| drop(tell.send(answer))));
        let caught_up = told.recv().unwrap_or(Err(Failure::Stopping));
        caught_up.map_err(|failure| failed("catch up with", failure))?;
        Ok(time(Time::of(self.cluster.tree().stamp())))
    }

    fn recorded(&self, host: &str, snapshot: &str) -> Result<Timestamp, Error> {
        let tree = self.cluster.tree();
        let found = tree
            .lookup(directory(&tree, host)?, SNAPSHOTS.as_bytes())
            .and_then(|snapshots| tree.lookup(snapshots, snapshot.as_bytes()))
            .and_then(|ino| tree.attributes(ino).ok_or(Refusal::Stale));
        // Of a manifest nobody sets the times, and nothing that is read changes them.
        found.map(|found| time(found.atime)).map_err(|refusal| refused("look into", refusal))
    }

    fn forget(
        &self,
        host: &str,
        snapshot: &str,
        may: &dyn Fn(&Manifest) -> bool,
    ) -> Result<bool, Error> {
        let what = "take a manifest away from";
        let tree = self.cluster.tree();
        let (seen, manifest) = find(&tree, host, snapshot)?;
        let directory = directory(&tree, host)?;
        drop(tree);
        if !may(&self.check(snapshot, &manifest)?) {
            return Ok(false);
        }
        let name = snapshot.as_bytes().into();
        let forget = Command::ForgetSnapshot { host: directory, name, seen };
        let session = self.cluster.wait_for_session().map_err(|f| failed(what, f))?;
        match self.cluster.submit_and_wait(session, forget) {
            Ok(_) => Ok(true),
            // Somebody has said something of it meanwhile, or was faster.
            Err(Failure::Refused(Refusal::AlreadyExists | Refusal::NotFound)) => Ok(false),
            Err(failure) => Err(failed(what, failure)),
        }
    }

    fn terms(&self, host: &str) -> Result<Terms, Error> {
        self.read_terms(host)
    }

    fn originals(
        &self,
        host: &str,
        is_known: &dyn Fn(&str, u64) -> bool,
    ) -> Result<Originals, Error> {
        self.read_originals(host, is_known)
    }

    fn pruned(&self, host: &str) -> Result<Vec<Pruned>, Error> {
        Ok(self.prunes(host)?.into_iter().map(|prune| prune.record).collect())
    }

    fn record_pruned(&self, host: &str, pruned: &Pruned) -> Result<(), Error> {
        self.record_prune(host, pruned)
    }

    fn forget_pruned(&self, host: &str, before: Timestamp) -> Result<(), Error> {
        self.forget_prunes(host, before)
    }
}

fn time(at: Time) -> Timestamp {
    Timestamp::new(at.seconds(), at.nanoseconds() as i32).unwrap_or_default()
}

/// The registered host's directory.
fn directory(tree: &Tree, host: &str) -> Result<Ino, Error> {
    let found = tree.lookup(Ino::BACKUP_NODE, host.as_bytes()).and_then(|ino| {
        match tree.attributes(ino).map(|attributes| attributes.kind) {
            Some(crate::tree::Kind::Directory) => Ok(ino),
            _ => Err(Refusal::NotADirectory),
        }
    });
    found.map_err(|refusal| at(host, "find", Failure::Refused(refusal)))
}

/// When a manifest was last changed, and its bytes.
fn find(tree: &Tree, host: &str, snapshot: &str) -> Result<(Zxid, Vec<u8>), Error> {
    let found = tree
        .lookup(directory(tree, host)?, SNAPSHOTS.as_bytes())
        .and_then(|snapshots| tree.lookup(snapshots, snapshot.as_bytes()))
        .and_then(|ino| {
            let changed = tree.attributes(ino).ok_or(Refusal::Stale)?.mzxid;
            Ok((changed, texts::content(tree, ino)?))
        });
    let path = format!("{host}/{SNAPSHOTS}/{snapshot}");
    found.map_err(|refusal| at(&path, "read", Failure::Refused(refusal)))
}

/// The names in a directory that are text.
fn names(tree: &Tree, directory: Ino) -> Result<Vec<String>, Error> {
    let entries = texts::entries(tree, directory);
    let entries = entries.map_err(|refusal| refused("list what is in", refusal))?;
    Ok(entries.into_iter().map(|(_, name)| name).collect())
}
