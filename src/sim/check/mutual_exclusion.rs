//! Checks mutual exclusion from the clients' point of view.
//!
//! Two clients must never both consider themselves holders of conflicting locks, even if one is
//! partitioned from the cluster. A client does so while the lease of its host's session is valid
//! on that host's clock, whether or not the daemon runs.

use crate::tree::locks::Span;
use crate::tree::{Ino, LockMode, SessionId, Zxid};
use std::collections::BTreeMap;

/// A lock that a client considers itself to hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldLock {
    pub host: usize,
    pub client: usize,
    /// The locked file or lock directory.
    pub ino: Ino,
    pub span: Span,
    pub mode: LockMode,
    pub token: Zxid,
}

impl HeldLock {
    fn conflicts(&self, other: &HeldLock) -> bool {
        self.client != other.client
            && self.ino == other.ino
            && self.span.overlaps(other.span)
            && (self.mode == LockMode::Exclusive || other.mode == LockMode::Exclusive)
    }
}

/// The lease of a host's session.
#[derive(Clone, Copy)]
pub(crate) struct Lease {
    pub session: SessionId,
    /// The simulated time at which it ends.
    pub until: u64,
}

/// The locks that clients hold now or have ever held.
#[derive(Default)]
pub(crate) struct LockHolders {
    active: Vec<HeldLock>,
    leases: BTreeMap<usize, Lease>,
    history: Vec<HeldLock>,
}

impl LockHolders {
    /// Records an acquisition. Returns a violation if it conflicts with another lock under a valid
    /// lease, or if its fencing token did not increase.
    pub fn acquire(&mut self, now: u64, lock: HeldLock) -> Option<String> {
        let violation = self.is_leased(now, lock.host).then(|| self.check(now, &lock)).flatten();

        self.active.push(lock);
        self.history.push(lock);
        violation
    }

    /// Checks a lock on which its client begins to rely.
    fn check(&self, now: u64, lock: &HeldLock) -> Option<String> {
        let mut leased = self.active.iter().filter(|other| self.is_leased(now, other.host));
        if let Some(other) = leased.find(|other| other.conflicts(lock)) {
            return Some(format!("two valid leases on one lock: {lock:?} and {other:?}"));
        }

        let past = self.history.iter().find(|it| it.conflicts(lock) && it.token >= lock.token)?;
        Some(format!("the fencing token of {lock:?} does not exceed that of {past:?}"))
    }

    fn is_leased(&self, now: u64, host: usize) -> bool {
        self.leases.get(&host).is_some_and(|lease| now < lease.until)
    }

    /// Records a host's lease. Returns a violation if that revives a lock which has passed on.
    pub fn renew(&mut self, now: u64, host: usize, lease: Lease) -> Option<String> {
        if self.leases.get(&host).is_some_and(|old| old.session != lease.session) {
            self.release_host(host);
        }

        let revives = !self.is_leased(now, host) && now < lease.until;
        self.leases.insert(host, lease);
        let mut revived = self.active.iter().filter(|lock| revives && lock.host == host);
        revived.find_map(|lock| self.check(now, lock))
    }

    /// Ends a host's lease now. It keeps its locks, in case it resumes the session.
    pub fn end_lease(&mut self, now: u64, host: usize) {
        self.leases.entry(host).and_modify(|lease| lease.until = lease.until.min(now));
    }

    /// Returns the host that has a valid lease on `session`.
    pub fn lessee(&self, now: u64, session: SessionId) -> Option<usize> {
        let mut leases = self.leases.iter();
        leases.find(|(_, it)| it.session == session && now < it.until).map(|(host, _)| *host)
    }

    /// Returns a conflicting lock that was granted after `lock` and before `zxid`.
    pub fn superseded_by(&self, lock: &HeldLock, zxid: Zxid) -> Option<&HeldLock> {
        self.history
            .iter()
            .find(|past| past.conflicts(lock) && past.token > lock.token && past.token < zxid)
    }

    pub fn release(&mut self, client: usize) {
        self.active.retain(|lock| lock.client != client);
    }

    /// Releases all locks of a host that has lost or given up its session.
    pub fn release_host(&mut self, host: usize) {
        self.active.retain(|lock| lock.host != host);
        self.leases.remove(&host);
    }
}
