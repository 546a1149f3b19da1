//! The number and the age of lock holders and waiters.

use crate::cluster::jobs::REGISTRY;
use crate::tree::{Ino, Stamp, Tree};
use crate::util::prometheus::Page;
use parking_lot::{Mutex, RwLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The most locks that are scanned under the tree's lock. More are scanned in a copy of the tree.
const INLINE_SCAN_MAX: usize = 256;
/// The time for which the scan of a copy is reused, so that frequent readers add no work.
const REUSE_FOR: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct LockMetrics {
    last_scan: Mutex<Option<(Instant, Summary)>>,
}

#[derive(Clone, Copy, Default)]
struct Summary {
    holders: Group,
    waiters: Group,
}

#[derive(Clone, Copy, Default)]
struct Group {
    count: usize,
    /// The time of the earliest request that is not part of an election.
    oldest: Option<Stamp>,
}

impl LockMetrics {
    pub fn render(&self, page: &mut Page, tree: &RwLock<Tree>) {
        let Summary { holders, waiters } = self.summary(tree);
        page.gauge("locks", "Locks held or requested.", holders.count + waiters.count);
        page.gauge("lock_waiters", "Lock requests that wait.", waiters.count);
        let help = "Time since the oldest held lock outside /elect was requested, or 0.";
        page.gauge("oldest_lock_age_seconds", help, holders.age().as_secs_f64());
        let help = "Longest current wait for a lock outside /elect, or 0.";
        page.gauge("oldest_lock_waiter_age_seconds", help, waiters.age().as_secs_f64());
    }

    fn summary(&self, tree: &RwLock<Tree>) -> Summary {
        let mut last_scan = self.last_scan.lock();
        let tree = tree.read();
        if tree.lock_count() <= INLINE_SCAN_MAX {
            *last_scan = None;
            return Summary::of(&tree);
        }
        if let Some((_, summary)) = last_scan.filter(|(at, _)| at.elapsed() < REUSE_FOR) {
            return summary;
        }
        let copy = tree.clone();
        drop(tree);
        let summary = Summary::of(&copy);
        *last_scan = Some((Instant::now(), summary));
        summary
    }
}

impl Summary {
    fn of(tree: &Tree) -> Summary {
        // A leader holds its lock and a standby waits indefinitely. Their ages would hide all
        // others.
        let elections = tree.lookup(Ino::ROOT, b"elect").ok();
        let is_election = |ino| elections.is_some() && tree.directory_of(ino) == elections;
        let mut summary = Summary::default();
        for lock in tree.lock_requests().filter(|lock| lock.ino != REGISTRY) {
            let group = if lock.is_granted { &mut summary.holders } else { &mut summary.waiters };
            group.count += 1;
            if group.oldest.is_none_or(|oldest| lock.since < oldest) && !is_election(lock.ino) {
                group.oldest = Some(lock.since);
            }
        }
        summary
    }
}

impl Group {
    fn age(&self) -> Duration {
        let requested = self.oldest.map(|stamp| UNIX_EPOCH + Duration::from_nanos(stamp));
        requested.and_then(|time| time.elapsed().ok()).unwrap_or_default()
    }
}
