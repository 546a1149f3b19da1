//! A simulated disk, which separates durable state from writes that a crash can lose.

use crate::replica::{LogReader, Persist, Recovered, SnapshotMark};
use crate::sim::WORK_IN_ONE_ENTRY;
use crate::sim::rng::Rng;
use crate::tree::{Level, Tree};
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
struct Durable {
    hard_state: HardState,
    log: BTreeMap<u64, Entry>,
    /// Snapshots taken locally, or received and installed.
    snapshots: BTreeMap<u64, Snapshot>,
    /// Snapshots received but not yet installed. A restart discards them.
    received: BTreeMap<u64, Snapshot>,
}

impl Durable {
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

    fn keep(&mut self, snapshot: Snapshot) {
        self.snapshots.insert(snapshot.mark.index, snapshot);
        while self.snapshots.len() > SNAPSHOTS_KEPT {
            self.snapshots.pop_first();
        }
    }
}

/// A [`LogReader`] over the durable log.
struct Reader(Arc<Mutex<Durable>>);

impl LogReader for Reader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let durable = self.0.lock();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for index in low..high {
            let Some(entry) = durable.log.get(&index) else {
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
    durable: Arc<Mutex<Durable>>,
    /// Jobs queued behind the write in progress.
    waiting: VecDeque<Persist>,
    /// The jobs of the write in progress.
    writing: Vec<Persist>,
}

impl Disk {
    /// Returns a new disk with a copy of the durable state.
    pub fn copy(&self) -> Disk {
        let durable = self.durable.lock().clone();
        Disk { durable: Arc::new(Mutex::new(durable)), ..Disk::default() }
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

    /// Completes the write in progress. Returns its jobs, and whether another write has started.
    pub fn finish_write(&mut self) -> (Vec<Persist>, bool) {
        let done = std::mem::take(&mut self.writing);
        let mut durable = self.durable.lock();
        done.iter().for_each(|job| durable.apply(job));
        drop(durable);
        (done, self.start_writing())
    }

    /// Simulates a power failure. A random prefix of the jobs being written survives, each one
    /// whole, because recovery truncates a torn record. Queued jobs are lost.
    pub fn crash(&mut self, rng: &mut Rng) {
        let surviving = rng.below(self.writing.len() + 1);
        let mut durable = self.durable.lock();
        self.writing.drain(..).take(surviving).for_each(|job| durable.apply(&job));
        durable.received.clear();
        self.waiting.clear();
    }

    /// Stores a locally taken snapshot.
    pub fn keep_snapshot(&mut self, snapshot: Snapshot) {
        self.durable.lock().keep(snapshot);
    }

    /// Stores a verified snapshot from a peer.
    pub fn receive_snapshot(&mut self, snapshot: Snapshot) {
        self.durable.lock().received.insert(snapshot.mark.index, snapshot);
    }

    /// Returns the local or received snapshot at `index`.
    pub fn snapshot(&self, index: u64) -> Option<Snapshot> {
        let durable = self.durable.lock();
        durable.snapshots.get(&index).or_else(|| durable.received.get(&index)).cloned()
    }

    pub fn is_blank(&self) -> bool {
        let durable = self.durable.lock();
        durable.log.is_empty()
            && durable.snapshots.is_empty()
            && durable.hard_state == HardState::default()
    }

    /// Returns the recovered state, the latest snapshot's tree and a log reader. The `tail` has a
    /// random length, so that the log cache must sometimes read the rest.
    pub fn recover(
        &self,
        rng: &mut Rng,
        max_level: Level,
    ) -> io::Result<(Recovered, Tree, Box<dyn LogReader>)> {
        let mut durable = self.durable.lock();
        let (mark, mut tree) = match durable.snapshots.last_key_value() {
            Some((_, newest)) => {
                (newest.mark.clone(), Tree::read_snapshot(&mut &*newest.bytes, max_level)?)
            }
            None => (SnapshotMark::default(), Tree::new()),
        };
        tree.limit_work(WORK_IN_ONE_ENTRY);
        durable.reconcile_log(&mark);
        let last = durable.log.last_key_value().map_or(mark.index, |(index, _)| *index);
        let first = durable.log.first_key_value().map_or(last + 1, |(index, _)| *index);
        let kept = rng.below(durable.log.len() + 1);
        let tail = durable.log.values().skip(durable.log.len() - kept).cloned().collect();
        let hard_state = durable.hard_state.clone();
        let recovered = Recovered { hard_state, snapshot: mark, first, last, tail };
        Ok((recovered, tree, Box::new(Reader(self.durable.clone()))))
    }
}
