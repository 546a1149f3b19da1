//! New blobs on their way into packs. Each thread here compresses, seals and stores on its own, and
//! has one pack of each kind under way: nothing is handed on but the blob itself, and there are
//! only as many threads as there is work for.

use super::claims;
use super::index::Blob;
use super::pack::Pack;
use super::usage;
use crate::backup::engine::Follower;
use crate::backup::ledger::Key;
use crate::backup::repository::Repository;
use crate::backup::spawn;
use crate::error::Error;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use parking_lot::Mutex;
use rustic_core::repofile::IndexPack;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use zstd::bulk::Compressor;
use zstd::zstd_safe::compress_bound;

/// Threads at the most: three keep up with the one that reads, cuts and hashes. Each holds a pack
/// and a blob.
const THREADS_MAX: usize = 3;

/// How long packs may go without an index: what a stream had stored when it was interrupted is of
/// use to the next as far as it has one.
const UNNAMED_MAX: Duration = Duration::from_secs(300);

/// Bytes handed to a thread at once, at the least: small blobs go together.
const BATCH_BYTES: usize = 512 << 10;

/// Buffers of so many bytes are used again: new pages cost more than the copy into them. Smaller
/// ones the allocator keeps, and larger ones are rare.
const REUSED: RangeInclusive<usize> = 256 << 10..=3 << 20;

/// Stores blobs that the repository does not have.
pub struct Packer {
    common: Arc<Common>,
    next: Batch,
    /// Room for one. `None` once there are no more.
    batches: Option<Sender<Batch>>,
    taken: Receiver<Batch>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Batch {
    blobs: Vec<(Blob, Vec<u8>)>,
    bytes: usize,
}

struct Common {
    repository: Arc<Repository>,
    follower: Arc<dyn Follower>,
    /// Of zstd; `None` if nothing is compressed.
    level: Option<i32>,
    /// Set with `outcome.failed`: nothing more will come of it.
    has_failed: AtomicBool,
    outcome: Mutex<Outcome>,
    /// Empty; no more than were under way at once.
    spares: Mutex<Vec<Vec<u8>>>,
}

/// What came of the threads' work.
struct Outcome {
    failed: Option<Error>,
    /// Packs that no index names yet, and since when there were none.
    unnamed: Vec<IndexPack>,
    since: Instant,
    /// Packs and indexes that are stored.
    stored: Vec<Key>,
    /// The packs that threads had under way when there were no more blobs: data, trees.
    rest: [Vec<Pack>; 2],
}

impl Packer {
    pub fn new(
        repository: Arc<Repository>,
        follower: Arc<dyn Follower>,
        level: Option<i32>,
    ) -> Packer {
        let (batches, taken) = bounded(1);
        let outcome = Mutex::new(Outcome {
            failed: None,
            unnamed: Vec::new(),
            since: Instant::now(),
            stored: Vec::new(),
            rest: Default::default(),
        });
        let (has_failed, spares) = Default::default();
        let common = Arc::new(Common { repository, follower, level, has_failed, outcome, spares });
        let next = Batch::default();
        Packer { common, next, batches: Some(batches), taken, threads: Vec::new() }
    }

    /// Takes a blob; waits while all threads are busy.
    ///
    /// # Errors
    /// What a thread could not store, now or before.
    pub fn add(&mut self, blob: Blob, content: &[u8]) -> Result<(), Error> {
        if self.common.has_failed.load(Ordering::Acquire) {
            return Err(self.common.failure());
        }
        self.next.bytes += content.len();
        let spare = REUSED.contains(&content.len()).then(|| self.common.spares.lock().pop());
        let mut copy = spare.flatten().unwrap_or_default();
        copy.reserve_exact(content.len());
        copy.extend_from_slice(content);
        self.next.blobs.push((blob, copy));
        if self.next.bytes < BATCH_BYTES {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.next);
        let batches = self.batches.as_ref().expect("it is there until it is dropped");
        // The first thread has nobody to wait for.
        let tried = match self.threads.is_empty() {
            true => Err(TrySendError::Full(batch)),
            false => batches.try_send(batch),
        };
        let Err(TrySendError::Full(batch) | TrySendError::Disconnected(batch)) = tried else {
            return Ok(());
        };
        if self.threads.len() < THREADS_MAX {
            let (common, taken) = (self.common.clone(), self.taken.clone());
            self.threads.push(spawn("backup packer", move || common.run(&mut taken.iter()))?);
        }
        // `taken` is held here, so it is never closed; and a thread that failed still empties it.
        batches.send(batch).map_err(|_| Error::Backup("nobody takes blobs any more".into()))
    }

    /// Stores the rest and names all packs; the files that were added.
    pub fn finish(mut self) -> Result<Vec<Key>, Error> {
        let common = self.common.clone();
        // Here: what little a small snapshot has is not worth a thread.
        common.run(&mut std::iter::once(std::mem::take(&mut self.next)));
        self.join();
        let (failed, rest) = {
            let mut outcome = common.outcome.lock();
            (outcome.failed.take(), std::mem::take(&mut outcome.rest))
        };
        if let Some(error) = failed {
            return Err(error);
        }
        for packs in rest {
            let mut last = Pack::default();
            for pack in packs {
                if last.has_room(&pack) {
                    last.join(pack);
                } else {
                    common.store(&mut last)?;
                    last = pack;
                }
            }
            common.store(&mut last)?;
        }
        let mut outcome = common.outcome.lock();
        common.name(&mut outcome)?;
        Ok(std::mem::take(&mut outcome.stored))
    }

    /// Ends the threads.
    fn join(&mut self) {
        self.batches = None;
        for thread in self.threads.drain(..) {
            // A panic has ended the process, or a test.
            thread.join().expect("a packer does not panic");
        }
    }
}

impl Drop for Packer {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.join();
        }
    }
}

impl Common {
    /// Packs all of these, or none that is left once something has failed.
    fn run(&self, batches: &mut dyn Iterator<Item = Batch>) {
        match self.pack(batches) {
            Ok(packs) => {
                let mut outcome = self.outcome.lock();
                for (rest, pack) in outcome.rest.iter_mut().zip(packs) {
                    rest.push(pack);
                }
            }
            Err(error) => {
                self.outcome.lock().failed.get_or_insert(error);
                self.has_failed.store(true, Ordering::Release);
                // Whoever hands one over right now shall not wait for ever.
                batches.for_each(drop);
            }
        }
    }

    /// The packs that are not full.
    fn pack(&self, batches: &mut dyn Iterator<Item = Batch>) -> Result<[Pack; 2], Error> {
        let cannot = |error| Error::Backup(format!("cannot compress: {error}"));
        let mut compressor = self.level.map(Compressor::new).transpose().map_err(cannot)?;
        let mut packs = [Pack::default(), Pack::default()];
        let mut small = Vec::new();
        for (blob, mut content) in batches.flat_map(|batch| batch.blobs) {
            if self.has_failed.load(Ordering::Acquire) {
                continue;
            }
            if let Some(compressor) = &mut compressor {
                small.clear();
                small.reserve(compress_bound(content.len()));
                compressor.compress_to_buffer(&content, &mut small).map_err(cannot)?;
            }
            let is_smaller = compressor.is_some() && small.len() < content.len();
            let (stored, plain) =
                if is_smaller { (&small, Some(content.len())) } else { (&content, None) };
            let pack = &mut packs[usize::from(blob.0)];
            pack.seal(self.repository.key()?, blob, stored, plain)?;
            if REUSED.contains(&content.len()) {
                content.clear();
                self.spares.lock().push(content);
            }
            if pack.is_full() {
                self.store(pack)?;
            }
        }
        Ok(packs)
    }

    fn store(&self, pack: &mut Pack) -> Result<(), Error> {
        let stored = pack.store(&self.repository, &*self.follower);
        let Some((index, file)) = stored.inspect_err(|error| self.lose(error))? else {
            return Ok(());
        };
        self.repository.store.has_checked(file.id, claims::of(&index));
        let mut outcome = self.outcome.lock();
        outcome.stored.push((file.kind, file.id));
        outcome.unnamed.push(index);
        if outcome.since.elapsed() >= UNNAMED_MAX {
            self.name(&mut outcome)?;
        }
        Ok(())
    }

    /// Writes indexes for the packs that have none.
    fn name(&self, outcome: &mut Outcome) -> Result<(), Error> {
        let packs = std::mem::take(&mut outcome.unnamed);
        let indexes = usage::store(&self.repository, packs, &*self.follower);
        let indexes = indexes.inspect_err(|error| self.lose(error))?;
        outcome.stored.extend(indexes.iter().map(|file| (file.kind, file.id)));
        outcome.since = Instant::now();
        Ok(())
    }

    /// The writer learns at once what cannot be stored.
    fn lose(&self, error: &Error) {
        self.follower.lost(super::duplicate(error));
    }

    fn failure(&self) -> Error {
        match &self.outcome.lock().failed {
            Some(error) => super::duplicate(error),
            None => Error::Backup("the blobs could not be stored".into()),
        }
    }
}
