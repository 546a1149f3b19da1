//! Finds a repository's blobs through its indexes, and reads them from wherever they are intact.
//!
//! A blob may have several locations: a later backup stores again what was lost, and any holder of
//! the key can write a false index.

use super::duplicate_blobs;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::read::fetch::fetch_unknown_indexes;
use crate::backup::repository::Repository;
use crate::backup::restic::index::{self, BlobKey};
use crate::backup::restic::pack::{self, BlobBuffers};
use crate::backup::restic::{file_id, rustic_id, verify_index};
use crate::error::Error;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The peers are not asked again for this long for a pack that none of them has supplied.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A reader of some or all blobs. It takes about 50 bytes for each.
pub struct BlobReader {
    pub repository: Arc<Repository>,
    /// The indexes that were read, or found unreadable.
    indexes: BTreeSet<FileId>,
    packs: Vec<FileId>,
    /// Sorted by [`sort_key`].
    locations: Vec<Location>,
    /// When each pack could last not be fetched.
    unavailable: Mutex<BTreeMap<FileId, Instant>>,
    /// When the peers were last asked for further indexes.
    asked_peers: Mutex<Option<Instant>>,
    _reading: Arc<()>,
}

struct Location {
    entry: IndexBlob,
    /// The position in [`BlobReader::packs`].
    pack: u32,
}

fn sort_key(entry: &IndexBlob) -> (bool, Id) {
    (entry.tpe == BlobType::Tree, *entry.id)
}

impl BlobReader {
    /// Reads all indexes anew, so that a verification finds a damaged one.
    pub fn of_all(repository: &Arc<Repository>) -> Result<BlobReader, Error> {
        let read = |id| index::read(repository, id).map(Arc::new);
        Ok(BlobReader::load(repository, index::ids(repository)?, &read, &|_, _| true))
    }

    /// Keeps only the locations of `blobs`.
    pub fn of(repository: &Arc<Repository>, blobs: &[BlobKey]) -> Result<BlobReader, Error> {
        Ok(BlobReader::within(repository, index::ids(repository)?, blobs))
    }

    /// Keeps only what valid indexes say about local packs, to check another program's snapshot.
    /// The blobs of a lost pack may have been uploaded again in another one.
    pub fn of_local(repository: &Arc<Repository>) -> Result<BlobReader, Error> {
        let store = &repository.store;
        let packs = BTreeSet::from_iter(store.list(FileKind::Pack)?.iter().map(|pack| pack.id));
        let mut indexes = Vec::from_iter(store.indexes()?);
        indexes.retain(|id| verify_index::is_index_valid(repository, *id).unwrap_or(false));

        let read = |id| index::read_cached(repository, id);
        Ok(BlobReader::load(repository, indexes, &read, &|pack, _| packs.contains(&pack)))
    }

    fn within(repository: &Arc<Repository>, indexes: Vec<FileId>, blobs: &[BlobKey]) -> BlobReader {
        let wanted: HashSet<_> = blobs.iter().map(|(tree, id)| (*tree, rustic_id(*id))).collect();
        let read = |id| index::read_cached(repository, id);
        BlobReader::load(repository, indexes, &read, &|_, it| wanted.contains(&sort_key(it)))
    }

    /// Skips an unreadable index, so that only the blobs that no other lists are lost.
    fn load(
        repository: &Arc<Repository>,
        indexes: Vec<FileId>,
        read: &dyn Fn(FileId) -> Result<Arc<IndexFile>, Error>,
        is_wanted: &dyn Fn(FileId, &IndexBlob) -> bool,
    ) -> BlobReader {
        let mut packs = Vec::new();
        let mut locations = Vec::new();
        for id in &indexes {
            let index = read(*id).inspect_err(|error| {
                log::error!("backup: cannot read index {id}, skipping its blobs: {error}");
            });
            for listed in index.iter().flat_map(|index| &index.packs) {
                let id = file_id(&listed.id);
                let pack = packs.len() as u32;
                let wanted = listed.blobs.iter().filter(|entry| is_wanted(id, entry));
                locations.extend(wanted.map(|entry| Location { entry: *entry, pack }));
                packs.extend(locations.last().filter(|last| last.pack == pack).map(|_| id));
            }
        }

        locations.sort_unstable_by_key(|location| sort_key(&location.entry));
        BlobReader {
            repository: Arc::clone(repository),
            indexes: indexes.into_iter().collect(),
            packs,
            locations,
            unavailable: Mutex::default(),
            asked_peers: Mutex::default(),
            _reading: repository.store.add_reader(),
        }
    }

    /// Returns each pack that is said to have a blob, with the blob's entry.
    pub fn locations(&self, (is_tree, id): BlobKey) -> impl Iterator<Item = (FileId, &IndexBlob)> {
        let key = (is_tree, rustic_id(id));
        let first = self.locations.partition_point(|it| sort_key(&it.entry) < key);

        let found = self.locations[first..].iter().take_while(move |it| sort_key(&it.entry) == key);
        found.map(|it| (self.packs[it.pack as usize], &it.entry))
    }

    /// Returns a blob's length in bytes. If the indexes disagree, it reads the blob.
    pub fn length(&self, blob: BlobKey) -> Result<u32, Error> {
        let mut lengths = self.locations(blob).map(|(_, entry)| duplicate_blobs::length(entry));
        let first = lengths.next().ok_or_else(|| not_listed(blob))?;

        match lengths.all(|other| other == first) {
            true => Ok(first),
            false => self.read(blob).map(|bytes| bytes.len() as u32),
        }
    }

    pub fn read(&self, blob: BlobKey) -> Result<Vec<u8>, Error> {
        let mut buffers = BlobBuffers::default();
        self.read_into(blob, &mut buffers).map(|()| buffers.bytes)
    }

    /// Reads a blob into `buffers.bytes`.
    pub fn read_into(&self, blob: BlobKey, buffers: &mut BlobBuffers) -> Result<(), Error> {
        self.read_listed(blob, buffers).or_else(|error| {
            self.with_later_indexes(blob, |later| later.read_listed(blob, buffers))
                .map_err(|_| error)
        })
    }

    /// Like [`BlobReader::length`], but also looks in later indexes and in those of the peers.
    pub fn find_length(&self, blob: BlobKey) -> Result<u32, Error> {
        if self.locations(blob).next().is_some() {
            return self.length(blob);
        }
        self.with_later_indexes(blob, |later| later.length(blob))
    }

    /// Runs `attempt` on the indexes that have arrived since this reader was made, because a prune
    /// or a backup may have stored the blob again. If that fails, adds those of the peers.
    fn with_later_indexes<T>(
        &self,
        blob: BlobKey,
        mut attempt: impl FnMut(&BlobReader) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut run = || {
            let mut later = index::ids(&self.repository)?;
            later.retain(|id| !self.indexes.contains(id));
            attempt(&BlobReader::within(&self.repository, later, &[blob]))
        };

        run().or_else(|_| {
            self.ask_peers();
            run()
        })
    }

    /// Fetches the indexes that only the peers have, unless that has just been tried.
    fn ask_peers(&self) {
        let mut asked = self.asked_peers.lock();
        if asked.is_none_or(|at| at.elapsed() > RETRY_AFTER) {
            if let Err(error) = fetch_unknown_indexes(&self.repository) {
                log::debug!("backup: {error}");
            }
            *asked = Some(Instant::now());
        }
    }

    /// Tries the local packs, then those of the peers, and then the remains of damaged ones.
    fn read_listed(&self, blob: BlobKey, buffers: &mut BlobBuffers) -> Result<(), Error> {
        // A needless repair could bring back a pack that has just been pruned.
        let is_intact = |(pack, entry)| pack::read_local(&self.repository, pack, entry, buffers);
        if self.locations(blob).any(is_intact) {
            return Ok(());
        }

        let mut first_error = None;
        for (pack, entry) in self.locations(blob) {
            match self.read_from(pack, entry, buffers) {
                Ok(()) => return Ok(()),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        let salvage = |(pack, entry)| pack::salvage(&self.repository, pack, entry);
        let salvaged = self.locations(blob).find_map(salvage);
        buffers.bytes = salvaged.ok_or_else(|| first_error.unwrap_or_else(|| not_listed(blob)))?;
        Ok(())
    }

    fn read_from(
        &self,
        pack: FileId,
        entry: &IndexBlob,
        to: &mut BlobBuffers,
    ) -> Result<(), Error> {
        let failed = self.unavailable.lock().get(&pack).copied();
        if failed.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return Err(Error::Backup(format!("pack {pack} is not available on any replica")));
        }

        let read = pack::read_into(&self.repository, pack, entry, to);
        if read.is_err() && to.ciphertext.is_empty() {
            self.unavailable.lock().insert(pack, Instant::now());
        }
        read
    }
}

fn not_listed((_, id): BlobKey) -> Error {
    Error::Backup(format!("blob {id} is not listed in any index"))
}
