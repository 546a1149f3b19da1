//! Shares reports between callers, and keeps answering while their source is slow or unreachable.

use crate::backup_api::backups::{BackupError, Report};
use crate::util::threads;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A report is reused for this many times as long as it took, within the following bounds.
const REUSE_FACTOR: u32 = 10;
const REUSE_MIN: Duration = Duration::from_secs(1);
const REUSE_MAX: Duration = Duration::from_secs(5);
/// Callers stop waiting for a refresh this long after it began.
const WAIT_MAX: Duration = Duration::from_secs(2);
const REPORTS_MAX: usize = 16;

type Outcome<T> = Result<Report<T>, BackupError>;

/// The latest report for each key. A key has one refresh at a time, on a thread of its own.
pub struct ReportCache<T>(Mutex<BTreeMap<String, Arc<Slot<T>>>>);

struct Slot<T> {
    state: Mutex<State<T>>,
    refreshed: Condvar,
}

struct State<T> {
    report: Option<Report<T>>,
    /// The failure of the last refresh.
    error: Option<BackupError>,
    expires: Instant,
    /// The start of the refresh in progress.
    refreshing: Option<Instant>,
}

impl<T> Default for ReportCache<T> {
    fn default() -> ReportCache<T> {
        ReportCache(Mutex::default())
    }
}

impl<T: Clone + Send + 'static> ReportCache<T> {
    /// Returns a recent report. If `load` is slow or its source is unavailable, returns the last
    /// report, marked as stale.
    pub fn get(&self, key: &str, load: impl FnOnce() -> Outcome<T> + Send + 'static) -> Outcome<T> {
        let slot = self.slot(key)?;
        let mut state = slot.state.lock();
        let now = Instant::now();
        if state.refreshing.is_none() && state.expires <= now {
            let shared = slot.clone();
            threads::spawn_child("backup report", move || shared.store(load(), now))
                .map_err(crate::error::Error::from)?;
            state.refreshing = Some(now);
        }
        if let Some(began) = state.refreshing {
            let is_pending = |state: &mut State<T>| state.refreshing == Some(began);
            slot.refreshed.wait_while_until(&mut state, is_pending, began + WAIT_MAX);
        }
        let error = state.error.clone().or(state.refreshing.map(|_| late()));
        match (state.report.clone(), error) {
            (Some(report), None) => Ok(report),
            (Some(report), Some(BackupError::Unavailable(why))) => {
                Ok(Report { stale: Some(why), ..report })
            }
            (_, error) => Err(error.unwrap_or_else(late)),
        }
    }

    /// Returns the slot of a key. A new one replaces the oldest that is not in use.
    fn slot(&self, key: &str) -> Result<Arc<Slot<T>>, BackupError> {
        let mut slots = self.0.lock();
        if slots.len() >= REPORTS_MAX && !slots.contains_key(key) {
            let unused = slots.iter().filter(|(_, slot)| Arc::strong_count(slot) == 1);
            let oldest = unused.min_by_key(|(_, slot)| slot.state.lock().expires);
            let oldest = oldest.ok_or_else(late)?.0.clone();
            slots.remove(&oldest);
        }
        let state = State { report: None, error: None, expires: Instant::now(), refreshing: None };
        let new = || Arc::new(Slot { state: Mutex::new(state), refreshed: Condvar::new() });
        Ok(slots.entry(key.to_owned()).or_insert_with(new).clone())
    }
}

impl<T> Slot<T> {
    fn store(&self, outcome: Outcome<T>, began: Instant) {
        let mut state = self.state.lock();
        state.error = outcome.map(|report| state.report = Some(report)).err();
        let reuse = (began.elapsed() * REUSE_FACTOR).clamp(REUSE_MIN, REUSE_MAX);
        (state.expires, state.refreshing) = (Instant::now() + reuse, None);
        self.refreshed.notify_all();
    }
}

fn late() -> BackupError {
    BackupError::Unavailable(format!("no replica has reported on the backups within {WAIT_MAX:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_share_a_hung_refresh_and_get_the_last_report_as_stale() {
        let report = |state| Report { as_of: String::new(), stale: None, state };
        let cache = ReportCache::default();
        cache.slot("web").unwrap().state.lock().report = Some(report(1));
        let (_release, hung) = crossbeam_channel::bounded::<i32>(0);
        let first = cache.get("web", move || hung.recv().map(report).map_err(|_| late())).unwrap();
        let second = cache.get("web", move || Ok(report(3))).unwrap();
        assert_eq!((first.state, second.state), (1, 1));
        assert!(first.stale.is_some() && second.stale.is_some());

        (0..100).for_each(|key| drop(cache.slot(&key.to_string()).unwrap()));
        assert_eq!(cache.0.lock().len(), REPORTS_MAX);
        assert!(cache.0.lock().contains_key("web"), "a refresh keeps its slot");
    }
}
