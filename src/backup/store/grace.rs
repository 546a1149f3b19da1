//! Grace timers for the files that are marked for deletion in one repository.
//!
//! The log says which files are no longer needed, but each replica deletes them only after a grace
//! period of its own. It counts the time during which it was running and knew of the mark, on the
//! monotonic clock. A wrong date therefore cannot shorten the grace period, and a replica that was
//! down starts counting when it returns.
//!
//! A file of timers has a line `ID SECONDS` for each, with the time that it has waited. In `going`,
//! ID is a file of this disk, and in `bucket-going` a pack or index in the bucket that this replica
//! has no use for. In `waits`, it is a repository that other replicas should hold, or the SHA-256
//! of the name of an absent replica.

use crate::backup::file_id::FileId;
use crate::util::atomic_file;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the timers are saved per grace period. A restart loses at most one such interval.
const SAVES_PER_GRACE: u32 = 500;

/// Persistent timers by id, and the set of obsolete indexes.
pub struct GraceTimers {
    path: PathBuf,
    /// The indexes that prunes have replaced.
    obsolete_indexes: RwLock<Arc<BTreeSet<FileId>>>,
    timers: Mutex<Timers>,
    /// Excludes deletion while a receipt is prepared. Receipts take it shared, deletion
    /// exclusively.
    pub receipts: RwLock<()>,
}

#[derive(Default)]
struct Timers {
    elapsed: BTreeMap<FileId, Duration>,
    last_update: Option<Instant>,
    last_save: Option<Instant>,
}

impl GraceTimers {
    /// Loads the timers that an earlier process saved at `path`.
    pub fn open(path: PathBuf) -> GraceTimers {
        let text = fs::read_to_string(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::error!("backup: cannot read {}: {error}", path.display());
            }
            String::new()
        });
        let parsed = |line: &str| {
            let (id, seconds) = line.split_once(' ')?;
            Some((id.parse().ok()?, Duration::from_secs(seconds.parse().ok()?)))
        };
        let waits =
            Timers { elapsed: text.lines().filter_map(parsed).collect(), ..Timers::default() };
        let (obsolete_indexes, receipts) = (RwLock::default(), RwLock::default());
        GraceTimers { path, obsolete_indexes, timers: Mutex::new(waits), receipts }
    }

    /// Returns the obsolete indexes, on which new snapshots must not rely.
    pub fn obsolete_indexes(&self) -> Arc<BTreeSet<FileId>> {
        self.obsolete_indexes.read().clone()
    }

    pub fn set_obsolete_indexes(&self, indexes: BTreeSet<FileId>) {
        if **self.obsolete_indexes.read() != indexes {
            *self.obsolete_indexes.write() = Arc::new(indexes);
        }
    }

    /// Returns the ids with a running timer, including those loaded from the disk.
    pub fn waiting(&self) -> BTreeSet<FileId> {
        self.timers.lock().elapsed.keys().copied().collect()
    }

    /// Advances the timers and returns the ids that have waited for at least `grace`.
    ///
    /// `pending` is the complete set of ids to time. New ids start at zero, and other timers are
    /// dropped.
    pub fn advance(&self, pending: &BTreeSet<FileId>, grace: Duration) -> BTreeSet<FileId> {
        let mut waits = self.timers.lock();
        let since =
            waits.last_update.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed());
        let before = waits.elapsed.len();
        waits.elapsed.retain(|id, _| pending.contains(id));
        let mut changed = waits.elapsed.len() < before;
        for id in pending {
            match waits.elapsed.get_mut(id) {
                Some(waited) => *waited += since,
                None => {
                    waits.elapsed.insert(*id, Duration::ZERO);
                    changed = true;
                }
            }
        }
        let save_is_due =
            waits.last_save.is_none_or(|noted| noted.elapsed() > grace / SAVES_PER_GRACE);
        if changed || save_is_due && !pending.is_empty() {
            waits.last_save = Some(Instant::now());
            self.save(&waits.elapsed);
        }
        waits.elapsed.iter().filter(|(_, waited)| **waited >= grace).map(|(id, _)| *id).collect()
    }

    /// Adds `elapsed` to every running timer.
    #[cfg(feature = "testing")]
    pub(crate) fn skip(&self, elapsed: Duration) {
        self.timers.lock().elapsed.values_mut().for_each(|waited| *waited += elapsed);
    }

    /// Saves the timers. On failure, the unsaved time is waited again after a restart.
    fn save(&self, waited: &BTreeMap<FileId, Duration>) {
        let lines = waited.iter().map(|(id, waited)| format!("{id} {}\n", waited.as_secs()));
        if let Err(error) = atomic_file::replace(&self.path, String::from_iter(lines).as_bytes()) {
            log::debug!("backup: cannot write {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_observed_time_counts_toward_the_grace_period() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("going");
        let (one, other) = (FileId::of(b"one"), FileId::of(b"other"));
        let (both, only) = (BTreeSet::from([one, other]), BTreeSet::from([one]));
        let hour = Duration::from_secs(3600);
        // An earlier process saved a timer at half of the grace period.
        fs::write(&path, format!("{one} 1800\nnonsense\n")).unwrap();
        let timers = GraceTimers::open(path.clone());
        assert!(timers.advance(&both, hour).is_empty());
        assert_eq!(timers.advance(&both, hour / 2), only);
        assert_eq!(timers.advance(&both, Duration::ZERO), both);
        // An id that is no longer pending loses its timer.
        assert!(timers.advance(&BTreeSet::new(), hour / 2).is_empty());
        assert!(GraceTimers::open(path).advance(&only, hour / 2).is_empty());
    }
}
