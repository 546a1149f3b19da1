//! The read leases of a replica's own mounts and of its observers.
//!
//! While a mount has a lease, the replica reports no index as visible that the mount does not show,
//! even if the mount lags or has gone. Its kernel may still answer from its cache.

use super::{Coherence, MountProgress};
use crate::session::{ClientId, READ_LEASE};
use crate::tree::Zxid;
use crate::util::rules::Rule;

/// A lease whose holder confirms no more changes.
pub(super) struct AbandonedLease {
    visible: Zxid,
    until: u64,
}

impl Coherence {
    /// Returns whether the client's mount may get a lease now.
    pub(crate) fn may_lease(&self, client: ClientId) -> bool {
        let Some(mount) = self.mounts.get(&client) else { return false };
        self.is_member() && !(self.is_stopping && mount.observer.is_some())
    }

    /// Starts a lease for a barrier that begins now. Returns `false` if the client may have none.
    pub(crate) fn grant_lease(&mut self, client: ClientId, now: u64) -> bool {
        let may_lease = self.may_lease(client);
        let Some(mount) = self.mounts.get_mut(&client).filter(|_| may_lease) else { return false };

        mount.leased_until = Some(now + READ_LEASE);
        self.leased.insert(client);
        true
    }

    /// Writers wait only for members, so a lease needs one at the start and the end of its barrier.
    pub(crate) fn is_member(&self) -> bool {
        self.peer_leases.is_member(self.id)
    }

    /// Lets the observers' leases run out, so that this replica's stop delays no writer.
    pub(crate) fn stop_leasing(&mut self) {
        self.is_stopping = true;
    }

    /// Assumes that a process which has crashed had granted leases.
    pub(crate) fn inherit_leases(&mut self, now: u64) {
        assert_eq!(self.visible, 0, "leases are inherited before the first report");
        if Rule::PredecessorsLeasesAreAwaited.holds() {
            self.abandoned.push(AbandonedLease { visible: 0, until: now + READ_LEASE });
        }
    }

    pub(crate) fn has_observer_leases(&self, now: u64) -> bool {
        let mut observers = self.mounts.values().filter(|mount| mount.observer.is_some());
        observers.any(|observer| observer.leased_until > Some(now))
    }

    /// Returns when the last lease ends.
    pub(crate) fn leased_until(&self) -> u64 {
        let held = self.mounts.values().filter_map(|mount| mount.leased_until);
        held.chain(self.abandoned.iter().map(|lease| lease.until)).max().unwrap_or(0)
    }

    /// Keeps the lease of a mount that has left without dropping its cache.
    pub(super) fn abandon_lease(&mut self, mount: &MountProgress) {
        let visible = mount.visible_index(self.applied);
        let until = mount.leased_until.filter(|_| Rule::AbandonedLeasesAreAwaited.holds());
        self.abandoned.extend(until.map(|until| AbandonedLease { visible, until }));
    }

    pub(super) fn expire_leases(&mut self, now: u64) {
        self.peer_leases.expire(now);
        self.abandoned.retain(|lease| now < lease.until);

        self.leased.retain(|client| {
            let Some(mount) = self.mounts.get_mut(client) else { return false };
            mount.leased_until.take_if(|until| *until <= now);
            mount.leased_until.is_some()
        });
    }

    /// Returns the index that all abandoned leases include.
    pub(super) fn min_abandoned(&self) -> Zxid {
        self.abandoned.iter().map(|lease| lease.visible).fold(Zxid::MAX, Zxid::min)
    }
}
