//! The thread that keeps the cache up to date.

use super::CURRENT;
use super::journal::{self, Segment};
use crate::disk::{SnapshotFile, Snapshots, permissions};
use crate::observer::journal_buffer::Unsaved;
use crate::observer::shared::{Readiness, Shared};
use crate::tree::{Tree, Zxid};
use crate::util::threads::{Shutdown, Task};
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How often new entries are appended and synced.
const FLUSH_EVERY: Duration = Duration::from_secs(1);
/// How often the thread checks whether the observer has become ready or has failed.
const POLL: Duration = Duration::from_millis(200);
/// Pause after a failed snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The journal is replaced by a snapshot once it is larger than this and than the last snapshot.
const JOURNAL_BYTES_MIN: u64 = 4 << 20;

/// The state of the cache's writer thread.
pub struct Writer {
    directory: PathBuf,
    snapshots: Snapshots,
    /// The index and size of the newest snapshot; 0 if there is none.
    snapshot_index: Zxid,
    snapshot_bytes: u64,
    segment: Option<Segment>,
    journal_bytes: u64,
    /// The tree's index at the last flush.
    flushed: Zxid,
    /// The newest entry that is missing from the journal. Only a snapshot makes up for it.
    missing: Zxid,
    /// Snapshots are written on another thread, so that a large tree does not delay the journal.
    compaction: Option<Task<io::Result<SnapshotFile>>>,
    retry_at: Instant,
}

impl Writer {
    pub(super) fn new(directory: PathBuf, snapshots: Snapshots) -> Writer {
        Writer {
            directory,
            snapshots,
            snapshot_index: 0,
            snapshot_bytes: 0,
            segment: None,
            journal_bytes: 0,
            flushed: 0,
            // The journal is of no use without a first snapshot.
            missing: 1,
            compaction: None,
            retry_at: Instant::now(),
        }
    }

    /// Continues a cache whose snapshot and journal reach up to `applied`.
    pub(super) fn resume(&mut self, snapshot: &SnapshotFile, applied: Zxid) {
        (self.snapshot_index, self.snapshot_bytes) = (snapshot.index, snapshot.bytes);
        self.flushed = applied;
        // Folds a journal that a crash has left into a snapshot, so that segments do not pile up.
        self.missing = applied;
    }

    /// Runs until the observer stops. A tree that is still incomplete is never saved.
    pub fn run(mut self, shared: &Shared) {
        let mut due = Instant::now();
        while !shared.stopping.load(Ordering::Acquire) {
            if Instant::now() >= due && shared.readiness() != Readiness::Incomplete {
                due = Instant::now() + FLUSH_EVERY;
                self.flush(shared);
                self.finish_compaction(false);
                let limit = self.snapshot_bytes.max(JOURNAL_BYTES_MIN);
                let is_needed = self.missing > self.snapshot_index
                    || self.journal_bytes > limit
                    || shared.is_cache_outdated.load(Ordering::Acquire);
                if is_needed && self.compaction.is_none() && Instant::now() >= self.retry_at {
                    self.compact(shared);
                }
            }
            if !Shutdown::current().sleep(POLL) {
                break;
            }
        }
        if shared.readiness() != Readiness::Incomplete {
            self.flush(shared);
            self.finish_compaction(true);
            // The next start then has no journal to replay.
            let is_outdated = shared.is_cache_outdated.load(Ordering::Acquire);
            if self.flushed > self.snapshot_index || is_outdated {
                self.compact(shared);
                self.finish_compaction(true);
            }
        }
    }

    /// Appends the entries that were applied since the last flush.
    fn flush(&mut self, shared: &Shared) {
        let current_at = *shared.current_at.lock();
        let tree = shared.tree.read();
        let unsaved = std::mem::take(&mut *shared.unsaved.lock());
        let (Some(cluster), applied) = (tree.cluster(), tree.zxid()) else { return };
        drop(tree);
        let has_changed = applied > self.flushed;
        if unsaved.entries.is_empty() || unsaved.next <= applied {
            // Nothing happened, or a snapshot from the replica has replaced the tree.
            self.missing = if has_changed { applied } else { self.missing };
        } else if let Err(error) = self.append(cluster, &unsaved) {
            // The snapshot that follows reports a lasting problem.
            log::debug!("cannot append to the cache's journal: {error}");
            self.missing = applied;
        } else if unsaved.first > self.flushed + 1 {
            self.missing = unsaved.first - 1;
        }
        self.flushed = applied;
        if let Some(Err(error)) = current_at.map(|at| self.write_current(at, has_changed)) {
            log::debug!("cannot record the cache's age: {error}");
        }
    }

    fn append(&mut self, cluster: u128, unsaved: &Unsaved) -> io::Result<()> {
        let mut segment = match self.segment.take().filter(|segment| segment.next == unsaved.first)
        {
            Some(segment) => segment,
            None => Segment::create(&self.directory, cluster, unsaved.first)?,
        };
        segment.append(&unsaved.entries)?;
        self.journal_bytes += unsaved.bytes as u64;
        self.segment = Some(segment);
        Ok(())
    }

    /// Overwrites the record in place. An idle host does not sync it: if it is lost, the cache only
    /// seems older than it is.
    fn write_current(&self, time: SystemTime, sync: bool) -> io::Result<()> {
        let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let path = self.directory.join(CURRENT);
        let mut file =
            permissions::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all(format!("{:020} {seconds:020}\n", self.flushed).as_bytes())?;
        if sync { file.sync_data() } else { Ok(()) }
    }

    /// Starts writing a snapshot, which replaces all segments that exist now.
    fn compact(&mut self, shared: &Shared) {
        (self.segment, self.journal_bytes) = (None, 0);
        shared.is_cache_outdated.store(false, Ordering::Release);
        let replaced = journal::list(&self.directory).unwrap_or_default();
        let (tree, snapshots): (Tree, _) = (shared.tree.read().clone(), self.snapshots.clone());
        let write = move || {
            let snapshot = snapshots.keep(tree.zxid(), |to| tree.write_snapshot(to))?;
            replaced.iter().for_each(|segment| drop(fs::remove_file(&segment.path)));
            Ok(snapshot)
        };
        match Task::start("cache-snapshot", write) {
            Ok(thread) => self.compaction = Some(thread),
            Err(error) => self.compaction_failed(&error.into()),
        }
    }

    fn finish_compaction(&mut self, wait: bool) {
        let Some(thread) = self.compaction.take_if(|thread| wait || thread.is_finished()) else {
            return;
        };
        match thread.join().unwrap_or_else(|_| Err(io::Error::other("its thread panicked"))) {
            Ok(file) => (self.snapshot_index, self.snapshot_bytes) = (file.index, file.bytes),
            Err(error) => self.compaction_failed(&error),
        }
    }

    fn compaction_failed(&mut self, error: &io::Error) {
        log::warn!("cannot write the cache in {}: {error}", self.directory.display());
        (self.missing, self.retry_at) = (self.flushed, Instant::now() + RETRY_AFTER);
    }
}
