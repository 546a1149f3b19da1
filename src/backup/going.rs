//! What shall leave a repository's disk, and since when it has waited for that.
//!
//! The log says what nobody needs any more; each replica carries it out after a grace of its own.
//! It counts the time during which it ran and knew, by the clock that nobody can set: so no wrong
//! date shortens the grace, and one that was away begins when it is back.

use super::files::FileId;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What was waited is noted on the disk after this part of the grace: so much is lost by a restart.
const NOTE_EVERY: u32 = 50;

pub struct Going {
    path: PathBuf,
    /// The indexes that the log has others for.
    condemned: RwLock<Arc<BTreeSet<FileId>>>,
    waits: Mutex<Waits>,
    /// Shared by whoever says which files are here, for somebody to rely on that. Who removes files
    /// has it alone.
    pub receipts: RwLock<()>,
}

#[derive(Default)]
struct Waits {
    waited: BTreeMap<FileId, Duration>,
    looked: Option<Instant>,
    noted: Option<Instant>,
}

impl Going {
    /// `path`: where an earlier process noted what had waited how long.
    pub fn open(path: PathBuf) -> Going {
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
        let waits = Waits { waited: text.lines().filter_map(parsed).collect(), ..Waits::default() };
        let (condemned, receipts) = (RwLock::default(), RwLock::default());
        Going { path, condemned, waits: Mutex::new(waits), receipts }
    }

    /// Indexes on which nothing new may rely.
    pub fn condemned(&self) -> Arc<BTreeSet<FileId>> {
        self.condemned.read().clone()
    }

    pub fn condemn(&self, indexes: BTreeSet<FileId>) {
        if **self.condemned.read() != indexes {
            *self.condemned.write() = Arc::new(indexes);
        }
    }

    /// All that has begun to wait, also in an earlier process.
    pub fn waiting(&self) -> BTreeSet<FileId> {
        self.waits.lock().waited.keys().copied().collect()
    }

    /// Those of `going`, all that shall go now, that have waited for as long as `grace`.
    pub fn due(&self, going: &BTreeSet<FileId>, grace: Duration) -> BTreeSet<FileId> {
        let mut waits = self.waits.lock();
        let since = waits.looked.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed());
        let before = waits.waited.len();
        waits.waited.retain(|id, _| going.contains(id));
        let mut differs = waits.waited.len() < before;
        for id in going {
            match waits.waited.get_mut(id) {
                Some(waited) => *waited += since,
                None => {
                    waits.waited.insert(*id, Duration::ZERO);
                    differs = true;
                }
            }
        }
        let is_old = waits.noted.is_none_or(|noted| noted.elapsed() > grace / NOTE_EVERY);
        if differs || is_old && !going.is_empty() {
            waits.noted = Some(Instant::now());
            self.note(&waits.waited);
        }
        waits.waited.iter().filter(|(_, waited)| **waited >= grace).map(|(id, _)| *id).collect()
    }

    /// What cannot be noted waits anew after the next start.
    fn note(&self, waited: &BTreeMap<FileId, Duration>) {
        let lines = waited.iter().map(|(id, waited)| format!("{id} {}\n", waited.as_secs()));
        let aside = self.path.with_extension("new");
        let noted = fs::write(&aside, lines.collect::<String>())
            .and_then(|()| fs::rename(&aside, &self.path));
        if let Err(error) = noted {
            log::debug!("backup: cannot write {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_is_time_that_was_seen_to_pass() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("going");
        let (one, other) = (FileId::of(b"one"), FileId::of(b"other"));
        let (both, only) = (BTreeSet::from([one, other]), BTreeSet::from([one]));
        let hour = Duration::from_secs(3600);
        // Noted an hour ago, by another process that had waited half of the time.
        fs::write(&path, format!("{one} 1800\nnonsense\n")).unwrap();
        let going = Going::open(path.clone());
        assert!(going.due(&both, hour).is_empty());
        assert_eq!(going.due(&both, hour / 2), only);
        assert_eq!(going.due(&both, Duration::ZERO), both);
        // What is in use again begins anew.
        assert!(going.due(&BTreeSet::new(), hour / 2).is_empty());
        assert!(Going::open(path).due(&only, hour / 2).is_empty());
    }
}
