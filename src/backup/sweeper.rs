//! Removing files that nobody needs, on each replica, on a thread of its own.
//!
//! The log says what shall go (`prune.rs`). Here it is believed only so far:
//! 1. Whatever goes has waited for a grace that this replica has counted itself.
//! 2. A snapshot's file goes when its manifest has gone, and never while the host would be left
//!    without a complete one.
//! 3. Indexes and packs go when all snapshots whose files are here can be read without them, as far
//!    as they can be read at all; also those of which the log has not heard yet.
//! 4. Key files go that the log has others for. Those it does not know stay.
//!
//! A host without a repository's key cannot look at the third, and goes by `tombstones.rs`.
//!
//! A writer relies on receipts for files that are here. So while files are removed, none is given,
//! and a snapshot that came since it was looked stops it.

use super::Context;
use super::catalogue::newest_first;
use super::credentials::KeyOf;
use super::files::{FileId, FileKind};
use super::ledger::Key;
use super::losses::Losses;
use super::manifest::Manifest;
use super::needs::Needs;
use super::prune::is_named;
use super::recall::recall;
use super::repository::Repository;
use super::revival::Revival;
use super::store::Holding;
use super::tombstones;
use crate::error::Error;
use crate::room;
use crossbeam_channel::RecvTimeoutError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Looking takes place so often within a grace,
const LOOKS: u32 = 500;
/// but at least so often.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A pack that no index names is of a stream that is being written, unless it is older than this.
pub const UNNAMED: Duration = Duration::from_secs(24 * 3600);
/// The same on a disk that has no room for so many more bytes.
const UNNAMED_IF_FULL: Duration = Duration::from_secs(600);
const SCARCE: u64 = 64 << 20;

pub struct Sweeper {
    context: Arc<Context>,
    /// What went wrong in the last round, so that the log hears of it once.
    troubles: BTreeSet<String>,
    /// What was found of each repository.
    judged: BTreeMap<FileId, (Revival, Losses)>,
    /// Of each repository; without `key = host` there are none.
    needs: BTreeMap<FileId, Needs>,
}

/// What the log wants to go, of what is here.
#[derive(Default)]
struct Unwanted {
    /// Their manifests are gone.
    snapshots: BTreeSet<FileId>,
    /// Their manifests say that they will go; or they are buried, and go with a snapshot.
    soon: BTreeSet<FileId>,
    indexes: BTreeSet<FileId>,
    /// Key files that open nothing any more.
    keys: BTreeSet<FileId>,
    /// Without the key: what a host that has it has removed.
    buried: BTreeSet<Key>,
}

impl Sweeper {
    pub fn new(context: Arc<Context>) -> Sweeper {
        Sweeper {
            context,
            troubles: BTreeSet::new(),
            judged: BTreeMap::new(),
            needs: BTreeMap::new(),
        }
    }

    /// Until the backup stops.
    pub fn run(mut self) {
        let config = &self.context.config;
        let pause = (config.grace / LOOKS).clamp(config.catch_up, PAUSE_MAX.max(config.catch_up));
        while let Err(RecvTimeoutError::Timeout) = self.context.stopping.recv_timeout(pause) {
            let mut troubles = BTreeSet::new();
            // Without the tree there is nothing to go by; the keeper tells of that.
            for host in self.context.catalogue.hosts().unwrap_or_default() {
                self.look_after(&host, &mut troubles);
            }
            for trouble in troubles.difference(&self.troubles) {
                log::warn!("{trouble}");
            }
            self.troubles = troubles;
        }
    }

    fn look_after(&mut self, host: &str, troubles: &mut BTreeSet<String>) {
        let mut note = |what: &str, outcome: Result<(), Error>| {
            troubles
                .extend(outcome.err().map(|error| format!("backup of {host}: {what}: {error}")));
        };
        // A host that has gone meanwhile has none.
        let manifests = newest_first(&*self.context.catalogue, host).into_iter().flatten();
        let manifests: Vec<_> = manifests.map(|(_, manifest)| manifest).collect();
        note("it may read as an old one", self.show_newest(host, &manifests));
        note("losses are not known", self.judge(host));
        note("nothing is removed", self.sweep(host));
        note("what can be had back is not all here", self.recall(host, &manifests));
    }

    /// Has `backup` moved if it reads as another than the newest whole stream of these.
    fn show_newest(&self, host: &str, newest_first: &[Manifest]) -> Result<(), Error> {
        let catalogue = &self.context.catalogue;
        match newest_first.iter().find(|it| it.is_stream() && it.is_whole()) {
            Some(newest) if catalogue.latest(host)? != Some(newest.name()) => {
                catalogue.show_newest(host)
            }
            _ => Ok(()),
        }
    }

    fn recall(&self, host: &str, manifests: &[Manifest]) -> Result<(), Error> {
        let context = &*self.context;
        let repository = context.repositories.of_host(host, &*context.catalogue)?;
        match repository.and_then(|it| Some((self.needs.get(&it.id())?, it))) {
            Some((needs, repository)) => recall(context, host, &repository, manifests, needs),
            None => Ok(()),
        }
    }

    /// What counts as complete decides what may go.
    fn judge(&mut self, host: &str) -> Result<(), Error> {
        let context = &*self.context;
        let repository = context.repositories.of_host(host, &*context.catalogue)?;
        let Some(repository) = repository.filter(|it| has_all(it)) else { return Ok(()) };
        let (revival, losses) = self.judged.entry(repository.id()).or_default();
        let revived = revival.look(context, host, &repository);
        losses.judge(context, host, &repository).and(revived)
    }

    fn sweep(&mut self, host: &str) -> Result<(), Error> {
        let Context { catalogue, repositories, .. } = &*self.context;
        let Some(repository) = repositories.of_host(host, &**catalogue)? else { return Ok(()) };
        let needs = self.needs.entry(repository.id()).or_default();
        needs.look(&repository.store, &catalogue.snapshots(host)?)?;
        let needs = &self.needs[&repository.id()];
        let tidied = self.remove_unnamed(host, &repository);
        self.remove_unwanted(host, &repository, needs).and(tidied)?;
        match repository.credentials.are_hosts() && has_all(&repository) {
            true => tombstones::publish(&self.context, host, &repository, needs),
            false => Ok(()),
        }
    }

    fn remove_unwanted(
        &self,
        host: &str,
        repository: &Repository,
        needs: &Needs,
    ) -> Result<(), Error> {
        let Context { catalogue, repositories, config, .. } = &*self.context;
        let Unwanted { snapshots, soon, indexes, keys, buried } =
            self.unwanted(host, repository, needs)?;
        let files = snapshots.into_iter().chain(indexes).chain(keys);
        let files: BTreeSet<_> = files.chain(buried.into_iter().map(|(_, id)| id)).collect();
        let due = repository.store.going().due(&(&files | &soon), config.grace);
        if due.is_disjoint(&files) {
            return Ok(());
        }
        // What was taken back meanwhile, or is needed anew, may not have been heard of here.
        catalogue.now()?;
        let Some(repository) = repositories.of_host(host, &**catalogue)? else { return Ok(()) };
        let Unwanted { snapshots, indexes, keys, mut buried, .. } =
            self.unwanted(host, &repository, needs)?;
        buried.retain(|(_, id)| due.contains(id));
        for key in keys.intersection(&due) {
            log::info!("backup of {host}: removing key file {}", key.short());
            repository.store.remove_key(*key)?;
        }
        let snapshots: Vec<_> = snapshots.intersection(&due).collect();
        if snapshots.len() + buried.len() > 0 && !self.has_complete(host)? {
            return Err(Error::Backup("no complete snapshot would be left".into()));
        }
        for snapshot in snapshots {
            log::info!("backup of {host}: removing snapshot {}", snapshot.short());
            repository.store.remove(FileKind::Snapshot, *snapshot)?;
        }
        tombstones::carry_out(&self.context, host, &repository, &buried, needs)?;
        let indexes: BTreeSet<_> = indexes.intersection(&due).copied().collect();
        if indexes.is_empty() { Ok(()) } else { self.remove(host, &repository, &indexes) }
    }

    fn unwanted(
        &self,
        host: &str,
        repository: &Repository,
        needs: &Needs,
    ) -> Result<Unwanted, Error> {
        let (catalogue, store) = (&self.context.catalogue, &repository.store);
        let mut unwanted = Unwanted::default();
        let names = catalogue.snapshots(host)?;
        for name in &names {
            let manifest = catalogue.manifest(host, name);
            if let Ok(manifest) = manifest.and_then(|json| Manifest::from_json(&json))
                && manifest.going.is_some()
            {
                unwanted.soon.insert(manifest.snapshot);
            }
        }
        let here = store.counted()?.into_iter().map(|file| file.id);
        unwanted.snapshots.extend(here.filter(|id| !is_named(*id, &names)));
        let here = store.list(FileKind::Index)?.into_iter().map(|file| file.id);
        let condemned = store.going().condemned();
        if repository.key().is_ok() {
            unwanted.indexes.extend(here.filter(|id| condemned.contains(id)));
        } else if store.holding() != Holding::Elsewhere {
            let listed = tombstones::listed(&self.context, host)?.into_values().flatten();
            for (kind, id) in listed.filter(|(kind, id)| store.has(*kind, *id)) {
                let is_in_place = kind == FileKind::Pack || store.is_spared(kind, id);
                match is_in_place && needs.files.contains(&(kind, id)) {
                    true => unwanted.soon.insert(id),
                    false => unwanted.buried.insert((kind, id)),
                };
            }
        }
        let ended = repository.credentials.others.iter().filter(|file| file.of == KeyOf::Ended);
        let here = store.keys()?;
        unwanted.keys.extend(ended.map(|file| file.id).filter(|id| here.contains(id)));
        Ok(unwanted)
    }

    fn has_complete(&self, host: &str) -> Result<bool, Error> {
        Ok(newest_first(&*self.context.catalogue, host)?.any(|(_, it)| it.is_complete()))
    }

    /// Removes indexes, and the packs that nothing else names.
    fn remove(
        &self,
        host: &str,
        repository: &Arc<Repository>,
        indexes: &BTreeSet<FileId>,
    ) -> Result<(), Error> {
        let seen = snapshots(repository)?;
        let packs = self.context.engine.covers(repository, &seen, indexes)?;
        let Some(packs) = packs else {
            // It can still be had back, or was, and the next prune sees to that.
            log::debug!("backup of {host}: a snapshot needs what is to go");
            return Ok(());
        };
        // A stream that is written here may have been told of these packs.
        let Some(_tidying) = self.context.busy.tidy(host) else { return Ok(()) };
        if self.remove_now(repository, &seen, indexes, &packs)? {
            log::info!("backup of {host}: removed {} packs that nobody needs", packs.len());
        }
        Ok(())
    }

    /// False if a snapshot has come since these were seen.
    fn remove_now(
        &self,
        repository: &Repository,
        seen: &[FileId],
        indexes: &BTreeSet<FileId>,
        packs: &BTreeSet<FileId>,
    ) -> Result<bool, Error> {
        let store = &repository.store;
        let _alone = store.going().receipts.write();
        if snapshots(repository)? != seen {
            return Ok(false);
        }
        // An index names nothing that is not there.
        indexes.iter().try_for_each(|index| store.remove(FileKind::Index, *index))?;
        packs.iter().try_for_each(|pack| store.remove(FileKind::Pack, *pack))?;
        Ok(true)
    }

    /// What streams left behind that were broken off. One that goes on after all gives it again.
    fn remove_unnamed(&self, host: &str, repository: &Repository) -> Result<(), Error> {
        let (Context { engine, config, .. }, store) = (&*self.context, &repository.store);
        if repository.key().is_err() || store.is_bare() || store.is_written() {
            return Ok(());
        }
        let is_full = room::check(store.root(), SCARCE).is_err();
        let old = if is_full { UNNAMED_IF_FULL } else { UNNAMED.max(config.grace) };
        let mut unnamed: BTreeSet<_> = store.list(FileKind::Pack)?.iter().map(|it| it.id).collect();
        unnamed.retain(|pack| store.age(FileKind::Pack, *pack).is_ok_and(|age| age > old));
        let indexes = store.indexes()?;
        for index in &indexes {
            if !unnamed.is_empty() {
                engine.packs(repository, *index)?.iter().for_each(|pack| _ = unnamed.remove(pack));
            }
        }
        if unnamed.is_empty() || !self.has_indexes(host, repository, &indexes)? {
            return Ok(());
        }
        let _alone = store.going().receipts.write();
        if store.indexes()? == indexes {
            log::info!("backup of {host}: removing {} packs of broken streams", unnamed.len());
            unnamed.into_iter().try_for_each(|pack| store.remove(FileKind::Pack, pack))?;
        }
        Ok(())
    }

    /// Whether these are all that the log and the ledger know of: another one may name any pack.
    fn has_indexes(
        &self,
        host: &str,
        repository: &Repository,
        here: &BTreeSet<FileId>,
    ) -> Result<bool, Error> {
        let (catalogue, store) = (&*self.context.catalogue, &repository.store);
        catalogue.now()?;
        let mut files = newest_first(catalogue, host)?
            .flat_map(|(_, manifest)| manifest.files)
            .chain(catalogue.pruned(host)?.into_iter().flat_map(|pruned| pruned.indexes))
            .filter(|file| file.kind == FileKind::Index);
        let condemned = store.going().condemned();
        Ok(files.all(|index| here.contains(&index.id) || condemned.contains(&index.id))
            && store.missing(&[FileKind::Index]).is_empty())
    }
}

/// Whether this host has the key, and is to hold a copy.
fn has_all(repository: &Repository) -> bool {
    repository.key().is_ok() && repository.store.holding() == Holding::Stays
}

/// All whose files are here, recorded or not.
fn snapshots(repository: &Repository) -> Result<Vec<FileId>, Error> {
    let files = repository.store.list(FileKind::Snapshot)?;
    Ok(files.into_iter().map(|file| file.id).collect())
}
