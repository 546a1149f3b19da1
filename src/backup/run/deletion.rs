//! Deletes a node with all its snapshots.
//!
//! `keepfs backup delete` pauses the node, forgets each snapshot, and writes a [`Tombstone`]. Each
//! replica times the grace period from when it sees that. The coordinator then removes the node
//! from the tree, and every replica deletes the repository that no node has any more.

use super::status::files::{BackupDir, Node};
use super::status::pause::{self, PAUSED, TOMBSTONE_PREFIX, tombstone_name};
use crate::backup::catalog::{Catalog, SNAPSHOTS, newest_first, text_files};
use crate::backup::file_id::FileId;
use crate::backup::gc::forget::ForgetMode;
use crate::backup::gc::prune::RECORD_RETENTION;
use crate::backup::model::manifest::{Note, timestamp};
use crate::backup::repair::mirror;
use crate::backup::repository::Repositories;
use crate::backup::store::grace::GraceTimers;
use crate::backup::transfer::s3::Bucket;
use crate::error::Error;
use crate::tree::{Command, Ino, RenameMode, TREE_NODE};
use crate::util::escape;
use crate::util::threads::Shutdown;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ROUNDS_PER_GRACE: u32 = 500;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A command that has not finished after this long has failed.
const MARKING_MAX: Duration = Duration::from_secs(3600);

/// The JSON in `/backup/.deleted.INODE`. It outlasts its node, for the replicas that are down.
#[derive(Serialize, Deserialize)]
struct Tombstone {
    node: String,
    directory: u64,
    repository: FileId,
    /// The time of the command, and so of its marks, in RFC 3339.
    since: String,
    /// Whether the command has marked all snapshots. Otherwise it is running, or has failed.
    is_marked: bool,
}

/// The result of `keepfs backup delete`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Deleted {
    pub node: String,
    pub snapshots: usize,
    /// The end of the grace period, in RFC 3339. `None` after an undo, and without a repository.
    pub recoverable_until: Option<String>,
}

pub(crate) struct Deleter {
    pub backup_dir: BackupDir,
    pub catalog: Arc<dyn Catalog>,
    pub repositories: Arc<Repositories>,
    pub bucket: Option<Arc<Bucket>>,
    pub timers: GraceTimers,
    pub grace: Duration,
    /// This replica's name.
    pub me: String,
}

impl Deleter {
    /// Starts a node's grace period, or takes that back.
    pub fn request(&self, name: &str, mode: ForgetMode) -> Result<Deleted, Error> {
        let now = self.catalog.now()?;
        let unknown = || Error::Backup(format!("there is no {name} in /backup/node"));
        let node =
            self.backup_dir.nodes().into_iter().find(|it| it.name == name).ok_or_else(unknown)?;
        let snapshots = self.catalog.snapshots(name)?;
        let mut deleted =
            Deleted { node: name.into(), snapshots: snapshots.len(), recoverable_until: None };

        let earlier = self.tombstones().into_iter().find(|it| it.directory == node.directory.0);
        if mode == ForgetMode::Undo {
            let earlier =
                earlier.ok_or_else(|| Error::Backup(format!("{name} was not deleted")))?;
            return self.cancel(&node, &earlier).map(|()| deleted);
        }
        self.check(&node, earlier.as_ref().is_some_and(|it| it.is_marked))?;

        let Some(repository) = self.repositories.of_host(name, &*self.catalog)? else {
            if mode == ForgetMode::Mark {
                self.remove(Ino::BACKUP_NODE, name, node.directory)?;
            }
            return Ok(deleted);
        };

        let since = earlier.and_then(|it| it.since.parse().ok()).unwrap_or(now);
        let until = timestamp(since.saturating_add(self.grace).unwrap_or(Timestamp::MAX));
        if mode == ForgetMode::Mark {
            let tombstone = Tombstone {
                node: name.into(),
                directory: node.directory.0,
                repository: repository.id(),
                since: timestamp(since),
                is_marked: false,
            };
            self.mark(&node, tombstone, &until)?;
        }
        deleted.recoverable_until = Some(until);
        Ok(deleted)
    }

    /// The tombstone comes first, so that every mark can be taken back.
    fn mark(&self, node: &Node, tombstone: Tombstone, until: &str) -> Result<(), Error> {
        let store = |tombstone: &Tombstone| {
            let json = serde_json::to_vec(tombstone).expect("it is plain data");
            self.backup_dir.put(Ino::BACKUP, &tombstone_name(node.directory), &json)
        };
        store(&tombstone)?;
        pause::pause(&self.backup_dir, node, format!("deleted; recoverable until {until}"))?;

        let note = Note { at: tombstone.since.clone(), by: self.me.clone() };
        for snapshot in self.catalog.snapshots(&node.name)? {
            self.catalog.amend(&node.name, &snapshot, &|manifest| {
                if !manifest.is_forgotten() {
                    manifest.going = None;
                    manifest.mark_forgotten(&note);
                }
            })?;
        }
        store(&Tombstone { is_marked: true, ..tombstone })
    }

    fn check(&self, node: &Node, is_marked: bool) -> Result<(), Error> {
        let held = newest_first(&*self.catalog, &node.name)?.find(|(_, it)| it.held.is_some());

        let why = if let Some((snapshot, _)) = held {
            format!("{snapshot} is held; release it with `keepfs backup hold --release`")
        } else if node.name == TREE_NODE {
            "it has the backups of the tree".to_owned()
        } else if is_marked && !self.is_unwanted(node)? {
            // A newer snapshot needs a grace period of its own.
            "it has changed since it was deleted; use --undo first".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Backup(format!("cannot delete {}: {why}", node.name)))
    }

    /// Takes back the marks of a deletion. The node stays paused if it is.
    fn cancel(&self, node: &Node, tombstone: &Tombstone) -> Result<(), Error> {
        for (snapshot, _) in newest_first(&*self.catalog, &node.name)? {
            self.catalog.amend(&node.name, &snapshot, &|manifest| {
                manifest.going.take_if(|note| note.at == tombstone.since);
            })?;
        }

        if self.backup_dir.read(node.directory, PAUSED).is_some() {
            pause::pause(&self.backup_dir, node, "its deletion was canceled".into())?;
        }
        self.unlink(Ino::BACKUP, &tombstone_name(node.directory))
    }

    /// Returns whether the node is still as the command has left it. The marks are signed.
    fn is_unwanted(&self, node: &Node) -> Result<bool, Error> {
        let manifests = newest_first(&*self.catalog, &node.name)?;
        let forgotten =
            BTreeSet::from_iter(manifests.filter(|(_, it)| it.is_forgotten()).map(|it| it.0));

        // The sweeper may remove a forgotten snapshot between the two listings.
        let remaining = self.catalog.snapshots(&node.name)?;
        Ok(remaining.iter().all(|name| forgotten.contains(name))
            && pause::note(&self.backup_dir, node).is_some())
    }

    fn tombstones(&self) -> Vec<Tombstone> {
        let files = self.backup_dir.list(Ino::BACKUP).into_iter();
        let files = files.filter(|(_, name)| name.starts_with(TOMBSTONE_PREFIX));
        files
            .filter_map(|(ino, _)| serde_json::from_slice(&self.backup_dir.content(ino)?).ok())
            .collect()
    }

    /// Ends the grace period of a deleted node, and frees its name.
    pub fn unregister_now(&self, node: &Node) -> Result<(), Error> {
        let is_marked = |it: &Tombstone| it.directory == node.directory.0 && it.is_marked;
        if self.tombstones().iter().any(is_marked) && self.is_unwanted(node)? {
            self.unregister(node)?;
        }

        match self.backup_dir.node(&node.name).as_ref() == Some(node) {
            true => Err(Error::Backup(format!("{} has changed since it was deleted", node.name))),
            false => Ok(()),
        }
    }

    /// Deletes the repository of a deleted node without a grace period, once no node has it.
    pub fn delete_files_now(&self, repository: FileId) -> Result<(), Error> {
        let mut tombstones = self.tombstones().into_iter().filter(|it| it.repository == repository);
        tombstones.try_for_each(|tombstone| self.delete_files(&tombstone))
    }

    /// Carries out the deletions that are due, until the service stops.
    pub fn run(&self, shutdown: &Shutdown) {
        let mut logged = BTreeSet::new();
        while shutdown.sleep((self.grace / ROUNDS_PER_GRACE).clamp(PAUSE_MIN, PAUSE_MAX)) {
            let tombstones = self.tombstones();
            let timer =
                |it: &Tombstone| FileId::of(format!("{} {}", it.repository, it.since).as_bytes());
            let due = self.timers.advance(&tombstones.iter().map(timer).collect(), self.grace);

            for tombstone in &tombstones {
                if let Err(error) = self.advance(tombstone, due.contains(&timer(tombstone)))
                    && logged.insert(timer(tombstone))
                {
                    log::warn!(
                        "cannot delete {}: {error}; will retry",
                        escape::line(&tombstone.node)
                    );
                }
            }
        }
    }

    fn advance(&self, tombstone: &Tombstone, is_due: bool) -> Result<(), Error> {
        let now = self.catalog.now()?;
        let is_coordinator = self.backup_dir.is_coordinator(&self.me);
        let directory = Ino(tombstone.directory);
        let age = now.duration_since(tombstone.since.parse().unwrap_or(now)).unsigned_abs();
        if !tombstone.is_marked && age < MARKING_MAX {
            return Ok(());
        }

        if let Some(node) = self.backup_dir.nodes().into_iter().find(|it| it.directory == directory)
        {
            if is_coordinator && !(tombstone.is_marked && self.is_unwanted(&node)?) {
                log::warn!(
                    "backup of {}: its deletion is canceled: it has changed or is incomplete",
                    escape::line(&node.name)
                );
                self.cancel(&node, tombstone)?;
            } else if is_coordinator && is_due {
                self.unregister(&node)?;
            }
            return Ok(());
        }

        if is_coordinator && text_files::is_remnant(&self.backup_dir.0.tree(), directory) {
            self.clear_remnant(directory)?;
        }
        if is_due {
            self.delete_files(tombstone)?;
        }

        if is_coordinator && is_due && age > self.grace.saturating_add(RECORD_RETENTION) {
            self.unlink(Ino::BACKUP, &tombstone_name(directory))?;
        }
        Ok(())
    }

    /// Frees the node's name, and erases its credentials. That cannot be undone.
    fn unregister(&self, node: &Node) -> Result<(), Error> {
        let rename = |from: &Node, to: &Node| {
            self.backup_dir.submit(Command::Rename {
                from: Ino::BACKUP_NODE,
                name: from.name.as_bytes().into(),
                to: Ino::BACKUP_NODE,
                new_name: to.name.as_bytes().into(),
                how: RenameMode::Replace,
            })
        };

        // Under another name, it gets no further snapshot.
        let moved = Node { directory: node.directory, name: tombstone_name(node.directory) };
        rename(node, &moved)?;
        if !self.is_unwanted(&moved)? {
            return rename(&moved, node).map(drop);
        }

        let old = self.backup_dir.0.tree().sealed(node.directory).map(Into::into);
        self.backup_dir.submit(Command::KeepSealed { ino: node.directory, old, new: [].into() })?;
        log::info!("backup: deleted the node {}", escape::line(&node.name));
        self.clear_remnant(node.directory)
    }

    /// Removes what the tree allows. A `backup` file that has had a snapshot stays, empty.
    fn clear_remnant(&self, host: Ino) -> Result<(), Error> {
        let tree = self.backup_dir.0.frozen();
        let stream =
            tree.lookup(host, b"backup").ok().filter(|it| tree.stream_latest(*it).is_some());

        let snapshots = tree.lookup(host, SNAPSHOTS.as_bytes());
        for (ino, name) in snapshots.map_or(Vec::new(), |it| self.backup_dir.list(it)) {
            let seen = || self.backup_dir.0.tree().attributes(ino).map_or(0, |it| it.mzxid);
            let name = || name.as_bytes().into();
            if stream.and_then(|it| tree.stream_latest(it)) == Some(name()) {
                let shows = Some((b"deleted"[..].into(), 0));
                self.backup_dir.submit(Command::AmendSnapshot {
                    host,
                    name: name(),
                    seen: seen(),
                    manifest: [].into(),
                    shows,
                })?;
            }
            self.backup_dir.submit(Command::ForgetSnapshot { host, name: name(), seen: seen() })?;
        }

        if stream.is_none() {
            return self.remove(Ino::BACKUP_NODE, &tombstone_name(host), host);
        }
        let mut others =
            self.backup_dir.list(host).into_iter().filter(|(ino, _)| Some(*ino) != stream);
        others.try_for_each(|(ino, name)| self.remove(host, &name, ino))
    }

    /// Removes an entry with all that is below it.
    fn remove(&self, parent: Ino, name: &str, ino: Ino) -> Result<(), Error> {
        let tree = self.backup_dir.0.frozen();
        let mut pending = vec![(parent, name.as_bytes(), ino)];
        let mut commands = Vec::new();

        while let Some((parent, name, ino)) = pending.pop() {
            if tree.attributes(ino).is_some_and(|it| it.is_directory()) {
                commands.push(Command::RemoveDirectory { parent, name: name.into() });
                pending.extend(
                    tree.names(ino)
                        .filter_map(|name| Some((ino, name, tree.lookup(ino, name).ok()?))),
                );
            } else {
                commands.push(Command::Unlink { parent, name: name.into() });
            }
        }
        commands.into_iter().rev().try_for_each(|it| self.backup_dir.submit(it).map(drop))
    }

    fn unlink(&self, parent: Ino, name: &str) -> Result<(), Error> {
        self.backup_dir.submit(Command::Unlink { parent, name: name.as_bytes().into() }).map(drop)
    }

    /// Deletes this replica's copy and the bucket's, unless a rebuild has brought the node back.
    fn delete_files(&self, Tombstone { node, repository, .. }: &Tombstone) -> Result<(), Error> {
        for other in self.catalog.hosts()? {
            if self
                .repositories
                .of_host(&other, &*self.catalog)?
                .is_some_and(|it| it.id() == *repository)
            {
                return Ok(());
            }
        }

        if let Ok(store) = self.repositories.stores.existing(*repository) {
            self.repositories.unlink(node, *repository)?;
            store.leave()?;
        }
        self.repositories.own().forget(*repository);

        let Some(bucket) = &self.bucket else { return Ok(()) };
        mirror::delete(bucket, &*self.backup_dir.0, node, *repository)
    }
}
