//! Keeps the replica informed of this observer's interest set. See `InterestSet` for the protocol.

use super::Driver;
use super::caching::Caching;
use crate::cluster::Done;
use crate::observer::interest::PendingRead;
use crate::peers::rpc::observer::Request;
use crate::session::Interest;
use crate::session::interest::mark;
use crate::tree::{Ino, Reply, Zxid};
use crate::util::rules::Rule;

/// Interval at which inodes that the kernel no longer caches are removed from the set, in
/// nanoseconds.
const PRUNE_INTERVAL: u64 = 60 * 1_000_000_000;

impl Driver {
    /// Adds `inos` to the interest set. `done` runs when they may be served.
    pub(super) fn register_interest(&mut self, inos: Vec<Ino>, done: Done) {
        let id = self.register_callback(done);
        let read = PendingRead { id, since: self.now, inos, as_of: None };
        if self.upstream.is_none() || self.shared.config.guest.is_relaxed() {
            return self.complete_read(&read);
        }

        let marks = read.inos.iter().copied().map(mark).collect();
        self.request(&Request::Interest { id, as_of: None, marks });
        self.interest_requests.pending_reads.push(read);
    }

    /// Handles the replica's reply to an interest request. If it rejects the whole set, the set is
    /// sent again later.
    pub(super) fn handle_interest_reply(&mut self, id: u64, as_of: Option<Zxid>) {
        if let Some(read) =
            self.interest_requests.pending_reads.iter_mut().find(|look| look.id == id)
        {
            read.as_of = as_of;
            self.slowness.record_round_trip(self.now.saturating_sub(read.since));
            self.complete_ready_reads();
        } else if self.interest_requests.registration_id == Some(id) && as_of.is_none() {
            self.interest_requests.registration_id = None;
            self.unregister_interest();
        }
    }

    /// Completes the pending reads whose index the tree has reached.
    pub(super) fn complete_ready_reads(&mut self) {
        let applied = self.published;
        self.complete_reads(|read| read.as_of.is_some_and(|as_of| as_of <= applied));
    }

    fn complete_reads(&mut self, is_ready: impl Fn(&PendingRead) -> bool) {
        for read in self
            .interest_requests
            .pending_reads
            .extract_if(.., |look| is_ready(look))
            .collect::<Vec<_>>()
        {
            self.complete_read(&read);
        }
    }

    fn complete_read(&mut self, read: &PendingRead) {
        if read.as_of.is_none_or(|as_of| as_of > self.published) {
            self.revoke_read_lease();
        }

        self.shared.interest.add(&read.inos);
        if let Some(pins) = self.caching.pins() {
            pins.add(&read.inos);
        }
        self.queue_reply(read.id, Ok(Reply::Done));
    }

    /// Lets the mount serve any inode without asking first. Its lease does not cover those.
    pub(super) fn unregister_interest(&self) {
        if Rule::DisconnectRevokesLease.holds() {
            self.revoke_read_lease();
        }
        self.shared.interest.unregister();
    }

    pub(super) fn revoke_read_lease(&self) {
        self.shared.metrics.host.mounts.all().iter().for_each(|mount| mount.revoke_read_lease());
    }

    /// Discards the registration after the connection is lost. Pending reads then need a barrier.
    pub(super) fn reset_interest(&mut self) {
        self.interest_requests.registration_id = None;
        self.unregister_interest();
        self.slowness.disconnected();
        self.complete_reads(|_| true);
    }

    /// Times out pending reads, and sends the whole interest set if it is unregistered or was
    /// pruned.
    pub(super) fn maintain_interest(&mut self, now: u64) {
        // On a slow host, a late reply says nothing about the replica.
        let config = &self.shared.config;
        let timeout =
            if self.caching.is_on() { config.visibility_timeout } else { config.op_timeout };
        let timeout = timeout.as_nanos() as u64;

        // A read that times out waits for a barrier instead, but the set stays registered. The
        // replica still receives that read's marks, whereas it would never learn of inodes served
        // while unregistered.
        self.complete_reads(|read| now >= read.since + timeout);

        // Wait for this observer's own proposals: they would add inodes that the sent set lacks.
        let is_idle = self.client.session().is_some() && !self.client.is_busy();
        let matches_replica =
            self.cluster_status.applied > 0 && self.published >= self.cluster_status.applied;
        let can_register = is_idle
            && matches_replica
            && self.upstream.is_some()
            && !self.shared.config.guest.is_relaxed();
        if can_register
            && (self.interest_requests.registration_id.is_none() || self.prune_interest(now))
        {
            self.next_id += 1;
            let (id, as_of) = (self.next_id, Some(self.published));
            (self.interest_requests.registration_id, self.interest_requests.registered_at) =
                (Some(id), now);
            let mut marks = match &self.caching {
                Caching::Suspended(pins) => pins.all().map(mark).collect::<Interest>().marks(),
                _ => self.shared.interest.register(),
            };
            // The new set replaces the replica's, so it must include the marks of pending reads.
            let pending = self.interest_requests.pending_reads.iter().flat_map(|read| &read.inos);
            marks.extend(pending.copied().map(mark));
            self.request(&Request::Interest { id, as_of, marks });
        }
    }

    /// Periodically resets the interest set to the inodes that the kernel still caches. Returns
    /// whether it did.
    fn prune_interest(&mut self, now: u64) -> bool {
        let Some(audience) = self.subscriber.as_ref().and_then(|mount| mount.audience.clone())
        else {
            return false;
        };
        if now < self.interest_requests.registered_at + PRUNE_INTERVAL {
            return false;
        }
        let mut was_replaced = false;
        audience.tell_shown(&mut |inos| {
            self.shared.interest.replace(inos);
            was_replaced = true;
        });
        was_replaced
    }
}
