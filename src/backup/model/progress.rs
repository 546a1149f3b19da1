//! Progress counters and a stop flag, shared between a running job and the code that reports on it.

use super::walk_notes::Notes;
use super::walk_rules::WalkRules;
use crate::cluster::Cluster;
use crate::error::Error;
use parking_lot::{Mutex, MutexGuard};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The number of missing entries that are listed by name. Further ones are only counted.
const NAMED_MAX: usize = 100;

/// The progress of one backup, restore or verification.
#[derive(Default)]
pub struct ProgressTracker {
    entries: AtomicU64,
    size: AtomicU64,
    read: AtomicU64,
    missing: Mutex<Missing>,
    notes: Mutex<Notes>,
    key_file: Mutex<Option<PathBuf>>,
    walk_rules: Mutex<Arc<WalkRules>>,
    cluster: Mutex<Option<Arc<dyn Cluster>>>,
    stopped: AtomicBool,
    stop_reasons: Mutex<StopReasons>,
}

/// The reasons for which the job is stopped.
#[derive(Default)]
struct StopReasons {
    permanent: Option<String>,
    until_resumed: Option<String>,
}

/// The entries that are missing from a snapshot or inconsistent in it.
#[derive(Clone, Debug, Default)]
pub struct Missing {
    /// The number of such entries.
    pub files: u64,
    /// The number of them that changed while being read, for which a retry may help.
    pub changed: u64,
    /// The first of them, each with the reason.
    pub named: Vec<(PathBuf, String)>,
}

impl ProgressTracker {
    /// Counts an entry of `size` bytes.
    pub fn found(&self, size: u64) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.size.fetch_add(size, Ordering::Relaxed);
    }

    /// Sets the counts of a walk that runs on another host.
    pub(crate) fn set_found(&self, entries: u64, size: u64) {
        self.entries.store(entries, Ordering::Relaxed);
        self.size.store(size, Ordering::Relaxed);
    }

    /// Counts bytes that were read.
    pub fn has_read(&self, bytes: u64) {
        self.read.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records an entry that could not be processed, and the reason.
    pub fn missed(&self, path: &Path, why: impl ToString) {
        let mut missing = self.missing.lock();
        missing.files += 1;
        if missing.named.len() < NAMED_MAX {
            missing.named.push((path.to_owned(), why.to_string()));
        }
    }

    /// Records a file that changed while it was read.
    pub fn changed(&self, path: &Path) {
        self.missed(path, "it changed while it was read");
        self.missing.lock().changed += 1;
    }

    /// Corrects the size of an entry that was counted with `listed` bytes.
    pub(crate) fn resized(&self, listed: u64, stored: u64) {
        self.size.fetch_add(stored.wrapping_sub(listed), Ordering::Relaxed);
    }

    /// Takes back an entry that was counted with `size` bytes and no longer exists.
    pub(crate) fn vanished(&self, path: &Path, size: u64) {
        self.entries.fetch_sub(1, Ordering::Relaxed);
        self.resized(size, 0);
        self.notes().vanished.add(path);
    }

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// Makes walks leave out this file and copies of it, unless they are named.
    pub(crate) fn set_key_file(&self, path: Option<PathBuf>) {
        *self.key_file.lock() = path;
    }

    pub(crate) fn key_file(&self) -> Option<PathBuf> {
        self.key_file.lock().clone()
    }

    /// Makes walks follow these rules in addition to the patterns of their selection.
    pub(crate) fn set_walk_rules(&self, rules: WalkRules) {
        *self.walk_rules.lock() = Arc::new(rules);
    }

    pub(crate) fn walk_rules(&self) -> Arc<WalkRules> {
        self.walk_rules.lock().clone()
    }

    /// Makes walks read the paths in this cluster's mounts from a copy of its tree.
    pub(crate) fn set_cluster(&self, cluster: Arc<dyn Cluster>) {
        *self.cluster.lock() = Some(cluster);
    }

    pub(crate) fn cluster(&self) -> Option<Arc<dyn Cluster>> {
        self.cluster.lock().clone()
    }

    /// Asks the job to stop at its next check. The first reason is kept.
    pub fn stop(&self, why: &str) {
        let mut reasons = self.stop_reasons.lock();
        reasons.permanent.get_or_insert_with(|| why.to_owned());
        self.stopped.store(true, Ordering::Release);
    }

    /// Like [`ProgressTracker::stop`], but only until [`ProgressTracker::resume`].
    pub(crate) fn suspend(&self, why: String) {
        let mut reasons = self.stop_reasons.lock();
        reasons.until_resumed = Some(why);
        self.stopped.store(true, Ordering::Release);
    }

    pub(crate) fn resume(&self) {
        let mut reasons = self.stop_reasons.lock();
        reasons.until_resumed = None;
        self.stopped.store(reasons.permanent.is_some(), Ordering::Release);
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Fails with the stop reason if the job has been stopped.
    pub fn go_on(&self) -> Result<(), Error> {
        match self.reason() {
            Some(why) => Err(Error::Backup(why)),
            None => Ok(()),
        }
    }

    /// Returns the stop reason, or `None` if the job has not been stopped.
    pub fn reason(&self) -> Option<String> {
        let reasons = self.stop_reasons.lock();
        reasons.permanent.as_ref().or(reasons.until_resumed.as_ref()).cloned()
    }

    /// Resets the counters for another attempt, except for the bytes read.
    pub fn clear(&self) {
        for count in [&self.entries, &self.size] {
            count.store(0, Ordering::Relaxed);
        }
        *self.missing.lock() = Missing::default();
        *self.notes() = Notes::default();
    }

    /// Resets all counters, for another task.
    pub(crate) fn reset(&self) {
        self.clear();
        self.read.store(0, Ordering::Relaxed);
    }

    /// Returns the number of entries of any type found so far.
    pub fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// Returns the total size in bytes of the files found so far.
    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes read.
    pub fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    pub fn missing(&self) -> Missing {
        self.missing.lock().clone()
    }
}
