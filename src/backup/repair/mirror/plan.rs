//! Derives a bucket's contents from the catalog, so that any replica can take over from another.
//!
//! 1. A snapshot is uploaded only if it is in the catalog, and whole in what the bucket will have.
//!    A bad one is uploaded with what is left of it.
//! 2. An index is uploaded only with its packs. Data that a prune has dropped is not uploaded.
//! 3. Nothing is deleted unless this replica supplies every snapshot that the catalog keeps.
//! 4. An object is deleted only if this replica has no such file, and after a grace period that it
//!    has measured itself: either for its own file, or for the object.
//! 5. No index goes while a snapshot there may need it, and no pack while an index there lists it.
//! 6. A snapshot goes only if the bucket has a manifest for it, and either this replica has deleted
//!    its own file or that manifest is marked for deletion. That the catalog lacks it proves
//!    nothing: the catalog may have been set back, or restic may have written it.

use super::Mirror;
use super::listed_manifests::{ListedManifests, Marks};
use crate::backup::catalog::newest_first;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::gc::prune::has_manifest;
use crate::backup::gc::{references, tombstones};
use crate::backup::model::manifest::{Manifest, PruneRecord, State};
use crate::backup::repair::whole_snapshots;
use crate::backup::repository::Repository;
use crate::backup::store::grace::GraceTimers;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::s3::{Tag, file_named};
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Name of the file in the repository's directory that has the timers of surplus objects.
const TIMERS_FILE: &str = "bucket-going";

/// What one sync is to do with the packs, indexes and snapshots.
pub struct Plan {
    /// The local files that the bucket must have.
    pub kept: BTreeSet<FileKey>,
    /// The objects to delete.
    pub deleted: BTreeSet<FileKey>,
    /// The files that another replica may have deleted from the bucket with good reason.
    pub tombstoned: BTreeSet<FileKey>,
    /// The newest snapshot of the local copy, if the bucket then has it and all kept before it.
    pub newest: Option<String>,
    /// One of the bucket's snapshots of unknown origin, which keep all of its data from a prune.
    pub unknown: Option<FileId>,
}

/// What the plans for one repository hand on to the next.
#[derive(Default)]
pub struct PlanState {
    timers: Option<GraceTimers>,
    /// The bucket's snapshots of unknown origin, which the log has named.
    unknown: BTreeSet<FileKey>,
    marks: Marks,
    /// The local indexes that were obsolete or left out when `whole` was found.
    doubtful: BTreeSet<FileKey>,
    /// The snapshots that are whole without the indexes that are left out.
    whole: BTreeSet<FileId>,
}

/// The catalog, the local copy and the bucket of one node, at the start of a sync.
pub struct Survey<'a> {
    mirror: &'a Mirror,
    repository: &'a Arc<Repository>,
    /// The bucket's objects.
    listed: BTreeSet<FileKey>,
    listed_manifests: ListedManifests<'a>,
    /// The local files that restic would see.
    local: BTreeSet<FileKey>,
    /// The names in the catalog, including those of unreadable manifests.
    names: Arc<[String]>,
    /// Newest first.
    manifests: Vec<Manifest>,
    /// The names of the snapshots that the reconciler has not found whole here.
    lacking: Arc<BTreeSet<String>>,
    prunes: Vec<PruneRecord>,
    obsolete: BTreeSet<FileId>,
    /// The files that a replica with the key has deleted. Empty if this one has the key.
    tombstoned: BTreeSet<FileKey>,
}

impl<'a> Survey<'a> {
    /// Reads the current catalog, which thus knows of every snapshot in `listing`, and then lists
    /// the local files.
    pub fn take(
        mirror: &'a Mirror,
        node: &str,
        repository: &'a Arc<Repository>,
        listing: &BTreeMap<String, Tag>,
    ) -> Result<Survey<'a>, Error> {
        let catalog = &*mirror.catalog;
        catalog.now()?;
        let names = catalog.shared_snapshots(node)?;
        let manifests = newest_first(catalog, node)?.map(|(_, manifest)| manifest).collect();
        let prunes = catalog.pruned(node)?;
        let obsolete = prunes.iter().flat_map(|prune| &prune.replaced).copied().collect();
        let tombstoned = match repository.key() {
            Ok(_) => BTreeSet::new(),
            Err(_) => tombstones::listed(catalog, node)?.into_values().flatten().collect(),
        };
        let lacking = mirror.overview.lacking(node);

        // In this order, no file refers to one that was stored after the listing. The lock keeps a
        // deleted file's replacement in it.
        let store = &repository.store;
        let no_deletion = store.going().receipts.read();
        let files = [store.counted()?, store.list(FileKind::Index)?, store.list(FileKind::Pack)?];
        let files = files.iter().flatten().map(|file| (file.kind, file.id));
        let local = files.filter(|(kind, id)| !store.is_spared(*kind, *id)).collect();
        drop(no_deletion);

        Ok(Survey {
            mirror,
            repository,
            listed: listing.keys().filter_map(|name| file_named(name)).collect(),
            listed_manifests: ListedManifests::of(&mirror.bucket, repository.id(), listing.keys()),
            local,
            names,
            manifests,
            lacking,
            prunes,
            obsolete,
            tombstoned,
        })
    }

    /// Makes the plan. `newest` is the snapshot that this replica reports for its own copy.
    pub fn plan(self, newest: Option<&str>, state: &mut PlanState) -> Plan {
        let is_sound = |it: &&Manifest| {
            it.state != State::Bad
                && self.local.contains(&(FileKind::Snapshot, it.snapshot))
                && !self.lacking.contains(&it.name())
        };
        let mut whole =
            BTreeSet::from_iter(self.manifests.iter().filter(is_sound).map(|it| it.snapshot));

        let mut kept = &self.local & &self.listed;
        match self.repository.key() {
            Ok(_) => self.add_with_key(&mut kept, &mut whole, state),
            Err(_) => self.add_without_key(&mut kept, &mut whole),
        }
        kept.extend(whole.iter().map(|id| (FileKind::Snapshot, *id)));
        let bad = self.manifests.iter().filter(|it| it.state == State::Bad && it.going.is_none());
        let bad = bad.map(|it| (FileKind::Snapshot, it.snapshot));
        kept.extend(bad.filter(|file| self.local.contains(file)));

        let is_whole = |it: &Manifest| whole.contains(&it.snapshot);
        let are_supplied = |all: &[Manifest]| all.iter().filter(|it| it.is_kept()).all(is_whole);
        let position = self.manifests.iter().position(|it| Some(&*it.name()) == newest);
        let from_newest = position.map(|at| &self.manifests[at..]);
        let from_newest = from_newest.filter(|all| is_whole(&all[0]) && are_supplied(all));

        let due = self.due(state);
        let is_good = |it: &Manifest| is_whole(it) && (it.is_complete() || it.is_partial());
        let may_delete = are_supplied(&self.manifests) && self.manifests.iter().any(is_good);
        let deleted = if may_delete { self.deletable(due, &kept, &whole) } else { BTreeSet::new() };

        let newest = from_newest.map(|all| all[0].name());
        let unknown = state.unknown.first().map(|(_, id)| *id);
        Plan { kept, deleted, tombstoned: self.tombstoned, newest, unknown }
    }

    /// Returns the packs of an index, or `None` if this replica cannot read it from its own disk.
    fn packs(&self, index: FileId) -> Option<Vec<FileKey>> {
        self.repository.store.has(FileKind::Index, index).then_some(())?;
        let packs = self.mirror.engine.packs(self.repository, index).ok()?;
        Some(packs.iter().map(|pack| (FileKind::Pack, *pack)).collect())
    }

    /// Adds the live indexes and their packs to `kept`. If that leaves an index out, removes the
    /// snapshots that need it from `whole`.
    fn add_with_key(
        &self,
        kept: &mut BTreeSet<FileKey>,
        whole: &mut BTreeSet<FileId>,
        state: &mut PlanState,
    ) {
        // An index does not wait for a pack that nobody has.
        let lost = self.repository.store.ledger().lost();
        let is_settled =
            |it: &FileKey| self.local.contains(it) || self.listed.contains(it) || lost.contains(it);
        for index in of_kind(&self.local, FileKind::Index) {
            let Some(packs) = self.packs(index.1) else { continue };
            let is_ready = !self.obsolete.contains(&index.1) && packs.iter().all(is_settled);
            if is_ready || kept.contains(&index) {
                kept.insert(index);
                kept.extend(packs.into_iter().filter(|pack| self.local.contains(pack)));
            }
        }
        if of_kind(&self.local, FileKind::Index).all(|index| kept.contains(&index)) {
            return;
        }

        let is_doubtful = |it: &FileKey| !kept.contains(it) || self.obsolete.contains(&it.1);
        let doubtful =
            BTreeSet::from_iter(of_kind(&self.local, FileKind::Index).filter(is_doubtful));
        if state.doubtful != doubtful {
            state.doubtful = doubtful;
            state.whole.clear();
        }

        let open = Vec::from_iter(&*whole - &state.whole);
        let mut files = kept.clone();
        files.extend(of_kind(&self.listed, FileKind::Pack));
        files.extend(open.iter().map(|id| (FileKind::Snapshot, *id)));
        let judged = whole_snapshots::judge(&*self.mirror.engine, self.repository, &open, files);
        state.whole.extend(judged.into_iter().filter(|(_, is_whole)| *is_whole).map(|(id, _)| id));
        whole.retain(|id| state.whole.contains(id));
    }

    /// Adds the packs and indexes to `kept`, except those that are pruned. Without the key, it is
    /// unknown which packs an index lists. So if the local copy lacks anything that is not lost
    /// everywhere, adds nothing and empties `whole`.
    fn add_without_key(&self, kept: &mut BTreeSet<FileKey>, whole: &mut BTreeSet<FileId>) {
        let me = self.mirror.peers.me().name;
        let store = &self.repository.store;
        // The ledger forgets a file that nobody has, which must not hold up later snapshots.
        let awaits_nothing = store.missing(&[FileKind::Pack, FileKind::Index]).is_empty();
        let is_here = |it: &Manifest| {
            let has_receipt = it.holders.iter().any(|holder| holder.replica == me);
            whole.contains(&it.snapshot)
                || has_receipt && !self.lacking.contains(&it.name())
                || awaits_nothing && self.local.contains(&(FileKind::Snapshot, it.snapshot))
        };
        if !self.manifests.iter().filter(|it| it.is_kept()).all(is_here) {
            whole.clear();
            return;
        }

        let is_obsolete = |file: &FileKey| self.obsolete.contains(&file.1);
        let replacements = self.prunes.iter().flat_map(|prune| &prune.indexes);
        let mut replacements = replacements.map(|index| (index.kind, index.id));
        let has_replacements = replacements.all(|it| is_obsolete(&it) || self.local.contains(&it));

        let mut pruned = &(&self.local - &*kept) & &self.tombstoned;
        whole.retain(|snapshot| {
            if has_replacements && pruned.iter().all(is_obsolete) {
                return true;
            }
            references::read(store, *snapshot).is_ok_and(|list| {
                // A tombstone may be older than a snapshot that needs the file again.
                pruned.retain(|file| is_obsolete(file) || !list.contains(file));
                has_replacements || !list.iter().any(is_obsolete)
            })
        });

        let data = self.local.iter().filter(|(kind, _)| *kind != FileKind::Snapshot);
        kept.extend(data.filter(|file| !pruned.contains(file)));
    }

    /// Advances the timers of the surplus objects, and returns those whose grace period is over.
    fn due(&self, state: &mut PlanState) -> BTreeSet<FileKey> {
        let store = &self.repository.store;
        let is_surplus = |&(kind, id): &FileKey| match kind {
            FileKind::Snapshot => !has_manifest(id, &self.names) && !store.has(kind, id),
            _ => !store.ledger().knows(&(kind, id)) || store.is_spared(kind, id),
        };
        // A failed backup's index is deleted without a grace period.
        let has_waited = |&(kind, id): &FileKey| {
            let is_pruned = kind != FileKind::Index
                || self.obsolete.contains(&id)
                || self.tombstoned.contains(&(kind, id));
            is_pruned && store.ledger().is_removed(&(kind, id)) || store.is_spared(kind, id)
        };
        let is_unknown = |file: &FileKey| match *file {
            (FileKind::Snapshot, id) if has_waited(file) => !self.listed_manifests.has(id),
            (FileKind::Snapshot, id) => !self.listed_manifests.is_going(id, &mut state.marks),
            _ => false,
        };
        let surplus = self.listed.difference(&self.local).copied().filter(is_surplus);
        let (unknown, surplus): (BTreeSet<_>, BTreeSet<_>) = surplus.partition(is_unknown);
        let (mut due, waiting): (BTreeSet<_>, BTreeSet<_>) =
            surplus.into_iter().partition(has_waited);
        self.report_unknown(unknown, state);

        let open = || GraceTimers::open(store.root().join(TIMERS_FILE));
        let timers = state.timers.get_or_insert_with(open);
        let ids = waiting.iter().map(|(_, id)| *id).collect();
        let expired = timers.advance(&ids, self.mirror.grace);

        // What this replica has never had may be all that is left of a bad snapshot.
        let is_there = |it: &Manifest| self.listed.contains(&(FileKind::Snapshot, it.snapshot));
        if !self.manifests.iter().any(|it| it.state == State::Bad && is_there(it)) {
            due.extend(waiting.into_iter().filter(|(_, id)| expired.contains(id)));
        }
        due
    }

    /// Logs each snapshot of unknown origin once.
    fn report_unknown(&self, unknown: BTreeSet<FileKey>, state: &mut PlanState) {
        for (_, id) in unknown.difference(&state.unknown) {
            log::warn!(
                "backup: snapshot {} in {}/repository/{} is not in the catalog. It is kept, and no \
                 data is pruned there meanwhile",
                id.short(),
                self.mirror.bucket.url(),
                self.repository.id()
            );
        }
        state.unknown = unknown;
    }

    /// Returns those of the `due` objects that no remaining object may need.
    fn deletable(
        &self,
        mut due: BTreeSet<FileKey>,
        kept: &BTreeSet<FileKey>,
        whole: &BTreeSet<FileId>,
    ) -> BTreeSet<FileKey> {
        let staying = &(&self.listed - &due) | kept;

        // The sweeper spares what a local snapshot needs, even if it is bad or has no manifest.
        let states = BTreeMap::from_iter(self.manifests.iter().map(|it| (it.snapshot, it.state)));
        let is_covered = |file: FileKey| match states.get(&file.1) {
            Some(State::Bad) => self.repository.store.has(file.0, file.1),
            None => self.local.contains(&file),
            Some(_) => whole.contains(&file.1),
        };
        if !of_kind(&staying, FileKind::Snapshot).all(is_covered) {
            due.retain(|(kind, _)| *kind == FileKind::Snapshot);
            return due;
        }

        let indexes = BTreeSet::from_iter(of_kind(&staying, FileKind::Index));
        let unlisted = self.unlisted(of_kind(&due, FileKind::Pack).collect(), &indexes);
        due.retain(|file| file.0 != FileKind::Pack || unlisted.contains(file));
        due
    }

    /// Returns those of `packs` that none of `indexes` can list.
    fn unlisted(
        &self,
        mut packs: BTreeSet<FileKey>,
        indexes: &BTreeSet<FileKey>,
    ) -> BTreeSet<FileKey> {
        if packs.is_empty() || !indexes.is_subset(&self.local) {
            return BTreeSet::new();
        }
        if self.repository.key().is_ok() {
            for (_, index) in indexes {
                let Some(listed) = self.packs(*index) else { return BTreeSet::new() };
                listed.iter().for_each(|pack| _ = packs.remove(pack));
            }
            return packs;
        }

        // A replica with the key deletes a pack no earlier than each index that lists it.
        let mut deleted_at = BTreeMap::<FileKey, &str>::new();
        for prune in &self.prunes {
            for file in prune.removed.iter().filter(|file| self.tombstoned.contains(file)) {
                let at = deleted_at.entry(*file).or_insert(&prune.done.at);
                *at = (*at).min(prune.done.at.as_str());
            }
        }
        let obsolete = indexes.iter().filter(|(_, id)| self.obsolete.contains(id));
        let first_index = obsolete.filter_map(|index| deleted_at.get(index)).min();
        packs.retain(|pack| match deleted_at.get(pack) {
            Some(at) => first_index.is_none_or(|first| at < first),
            None => self.repository.store.ledger().is_removed(pack),
        });
        packs
    }
}

fn of_kind(files: &BTreeSet<FileKey>, kind: FileKind) -> impl Iterator<Item = FileKey> {
    files.iter().copied().filter(move |file| file.0 == kind)
}

#[cfg(test)]
mod tests;
