//! Holds back the changes of files that their writers have not closed yet, for `watch` and `wait`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A file that stays open, such as a log, is reported this long after its change.
pub(super) const OPEN_FILE_DELAY: Duration = Duration::from_secs(5);
/// The pauses between two looks at such a file. Not every close causes a notification.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Since when each path is held back.
#[derive(Default)]
pub(super) struct Unfinished(BTreeMap<PathBuf, Instant>);

impl Unfinished {
    /// Returns whether to hold back a path, which may last for `delay` in all.
    pub fn holds_back(&mut self, path: &Path, delay: Duration) -> bool {
        self.0.entry(path.to_owned()).or_insert_with(Instant::now).elapsed() < delay
    }

    pub fn forget(&mut self, path: &Path) {
        self.0.remove(path);
    }

    /// Returns when to look again, or `None` if nothing is held back.
    pub fn next_look(&self) -> Option<Instant> {
        let newest = self.0.values().max()?;
        Some(Instant::now() + newest.elapsed().clamp(PAUSE_MIN, PAUSE_MAX))
    }
}
