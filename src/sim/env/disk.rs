//! A simulated disk, with a page cache. A killed process leaves writes that can be read but are not
//! durable, and a later power cut loses them.

use crate::replica::{LogReader, Persist, Recovered, SnapshotMark};
use crate::sim::WORK_IN_ONE_ENTRY;
use crate::sim::rng::Rng;
use crate::tree::{Level, Tree};
use crate::util::rules::Rule;
use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// A serialized snapshot and its log position.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub mark: SnapshotMark,
    pub bytes: Arc<[u8]>,
}

/// A fault of the log's disk. It survives restarts of the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskFault {
    pub symptom: Symptom,
    /// The simulated time at which the disk works again.
    pub until: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Symptom {
    /// No write ends.
    Hung,
    /// Each write takes this many nanoseconds longer.
    Slow(u64),
    /// Each write fails, which ends the process.
    Failing,
}

/// The number of snapshots that a host keeps.
const SNAPSHOTS_KEPT: usize = 2;

#[derive(Clone, Debug, Default)]
struct Contents {
    hard_state: HardState,
    log: BTreeMap<u64, Entry>,
    /// Snapshots taken locally, or received and installed.
    snapshots: BTreeMap<u64, Snapshot>,
    /// Snapshots received but not yet installed. A restart discards them.
    received: BTreeMap<u64, Snapshot>,
}

impl Contents {
    fn apply(&mut self, job: &Persist) {
        if let Some(mark) = &job.snapshot {
            self.log.clear();
            if let Some(received) = self.received.remove(&mark.index) {
                self.keep(Snapshot { mark: mark.clone(), ..received });
            }
        }
        if let Some(first) = job.entries.first() {
            self.log.split_off(&first.index);
            self.log.extend(job.entries.iter().map(|entry| (entry.index, entry.clone())));
        }
        if let Some(hard_state) = &job.hard_state {
            self.hard_state = hard_state.clone();
        }
        if let Some(index) = job.compact_to {
            self.log = self.log.split_off(&index);
        }
    }

    /// Discards the log unless it contains the snapshot's entry or begins right after it.
    fn reconcile_log(&mut self, mark: &SnapshotMark) {
        let begins_after = self.log.keys().next() == Some(&(mark.index + 1));
        let holds = self.log.get(&mark.index).is_some_and(|entry| entry.term == mark.term);
        if !begins_after && !holds {
            self.log.clear();
        }
    }

    fn snapshot_index(&self) -> u64 {
        self.snapshots.last_key_value().map_or(0, |(index, _)| *index)
    }

    fn keep(&mut self, snapshot: Snapshot) {
        self.snapshots.insert(snapshot.mark.index, snapshot);
        while self.snapshots.len() > SNAPSHOTS_KEPT {
            self.snapshots.pop_first();
        }
    }
}

/// Returns whether the log writer syncs for this job.
fn changes_log(job: &Persist) -> bool {
    job.snapshot.is_some()
        || !job.entries.is_empty()
        || job.hard_state.is_some()
        || job.compact_to.is_some()
}

/// A [`LogReader`] over the written log.
struct Reader(Arc<Mutex<Contents>>);

impl LogReader for Reader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let contents = self.0.lock();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for index in low..high {
            let Some(entry) = contents.log.get(&index) else {
                let gap = format!("entry {index} of {low}..{high} is not in the log");
                return Err(io::Error::new(io::ErrorKind::NotFound, gap));
            };
            bytes += entry.data.len() as u64;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

#[derive(Default)]
pub(crate) struct Disk {
    /// What a process reads.
    cached: Arc<Mutex<Contents>>,
    /// What a power cut leaves, if that differs.
    synced: Option<Contents>,
    /// Jobs queued behind the write in progress.
    waiting: VecDeque<Persist>,
    /// The jobs of the write in progress.
    writing: Vec<Persist>,
}

impl Disk {
    /// Returns a new disk with a copy of what is durable.
    pub fn copy(&self) -> Disk {
        let contents = self.read_durable(Contents::clone);
        Disk { cached: Arc::new(Mutex::new(contents)), ..Disk::default() }
    }

    fn read_durable<T>(&self, read: impl FnOnce(&Contents) -> T) -> T {
        match &self.synced {
            Some(synced) => read(synced),
            None => read(&self.cached.lock()),
        }
    }

    pub fn has_unsynced(&self) -> bool {
        self.synced.is_some()
    }

    /// Returns whether `entry` is durable, in the log or in a snapshot.
    pub fn stores(&self, entry: &Entry) -> bool {
        self.read_durable(|contents| {
            contents.snapshot_index() >= entry.index
                || contents.log.get(&entry.index).is_some_and(|own| own.term == entry.term)
        })
    }

    /// Returns whether the log is durable up to `index`, or has been replaced in a later term.
    pub fn backs_ack(&self, term: u64, index: u64) -> bool {
        self.read_durable(|contents| {
            let last = contents.log.last_key_value().map_or(0, |(index, _)| *index);
            last.max(contents.snapshot_index()) >= index || contents.hard_state.term > term
        })
    }

    /// Returns whether a restart could cast no other vote in `term`.
    pub fn backs_vote(&self, term: u64, candidate: u64) -> bool {
        let state = self.read_durable(|contents| contents.hard_state.clone());
        state.term > term || (state.term, state.vote) == (term, candidate)
    }

    /// Queues a job. Returns `true` if the disk was idle and starts writing now.
    pub fn submit(&mut self, job: Persist) -> bool {
        self.waiting.push_back(job);
        self.start_writing()
    }

    fn start_writing(&mut self) -> bool {
        if !self.writing.is_empty() || self.waiting.is_empty() {
            return false;
        }
        self.writing = self.waiting.drain(..).collect();
        true
    }

    /// Returns whether the write in progress has more to do than to send messages.
    pub fn needs_sync(&self) -> bool {
        self.writing.iter().any(changes_log)
    }

    /// Completes the write in progress. Returns its jobs, and whether another write has started.
    pub fn finish_write(&mut self) -> (Vec<Persist>, bool) {
        let done = std::mem::take(&mut self.writing);
        done.iter().for_each(|job| self.cached.lock().apply(job));

        if done.iter().any(changes_log) {
            self.synced = None;
        }
        (done, self.start_writing())
    }

    /// Ends the process. A random prefix of the jobs being written has reached the page cache, each
    /// one whole, because recovery truncates a torn record. Queued jobs are lost.
    pub fn kill(&mut self, rng: &mut Rng) {
        let written = rng.below(self.writing.len() + 1);
        let mut cached = self.cached.lock();

        for job in self.writing.drain(..).take(written).filter(changes_log) {
            self.synced.get_or_insert_with(|| cached.clone()).received.clear();
            cached.apply(&job);
        }
        cached.received.clear();
        self.waiting.clear();
    }

    /// Ends the process, and loses the page cache unless the kernel has just written it back.
    pub fn cut_power(&mut self, rng: &mut Rng) {
        self.kill(rng);

        if let Some(synced) = self.synced.take().filter(|_| rng.chance(700)) {
            *self.cached.lock() = synced;
        }
    }

    /// Stores a locally taken snapshot.
    pub fn keep_snapshot(&mut self, snapshot: Snapshot) {
        self.synced.iter_mut().for_each(|synced| synced.keep(snapshot.clone()));
        self.cached.lock().keep(snapshot);
    }

    /// Stores a verified snapshot from a peer.
    pub fn receive_snapshot(&mut self, snapshot: Snapshot) {
        self.cached.lock().received.insert(snapshot.mark.index, snapshot);
    }

    /// Returns the local or received snapshot at `index`.
    pub fn snapshot(&self, index: u64) -> Option<Snapshot> {
        let contents = self.cached.lock();
        contents.snapshots.get(&index).or_else(|| contents.received.get(&index)).cloned()
    }

    pub fn is_blank(&self) -> bool {
        let contents = self.cached.lock();
        contents.log.is_empty()
            && contents.snapshots.is_empty()
            && contents.hard_state == HardState::default()
    }

    /// Returns the recovered state, the latest snapshot's tree and a log reader. The `tail` has a
    /// random length, so that the log cache must sometimes read the rest.
    pub fn recover(
        &mut self,
        rng: &mut Rng,
        max_level: Level,
    ) -> io::Result<(Recovered, Tree, Box<dyn LogReader>)> {
        if Rule::LogIsSyncedAtOpen.holds() {
            self.synced = None;
        }

        let mut contents = self.cached.lock();
        let (mark, mut tree) = match contents.snapshots.last_key_value() {
            Some((_, newest)) => {
                (newest.mark.clone(), Tree::read_snapshot(&mut &*newest.bytes, max_level)?)
            }
            None => (SnapshotMark::default(), Tree::new()),
        };
        tree.limit_work(WORK_IN_ONE_ENTRY);
        contents.reconcile_log(&mark);
        let last = contents.log.last_key_value().map_or(mark.index, |(index, _)| *index);
        let first = contents.log.first_key_value().map_or(last + 1, |(index, _)| *index);
        let kept = rng.below(contents.log.len() + 1);
        let tail = contents.log.values().skip(contents.log.len() - kept).cloned().collect();
        let hard_state = contents.hard_state.clone();
        let recovered = Recovered { hard_state, snapshot: mark, first, last, tail };
        Ok((recovered, tree, Box::new(Reader(self.cached.clone()))))
    }
}
