//! Decides when a held reply may leave, and when a peer learns that its entry is visible here.
//!
//! Hosts report an index up to which they show everything. A distant observer keeps that index
//! back, so the entries that do not concern it are also judged, and reported, one by one.

use super::{AWAITED_MAX, Coherence, MountProgress, PendingReply};
use crate::replica::PeerMessage;
use crate::replica::outbox::Outbox;
use crate::session::signals::{Pledged, Position};
use crate::session::{ClientId, READ_LEASE};
use crate::tree::{ReplicaId, Zxid};
use crate::util::rules::Rule;
use std::collections::BTreeSet;

/// What must be visible before a reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Extent {
    /// The entry at its index.
    Entry,
    /// All entries up to its index, because the caller's own are among them.
    Log,
}

impl MountProgress {
    fn shows(&self, index: Zxid, extent: Extent, applied: Zxid) -> bool {
        let is_unconcerned = || {
            let cache = self.observer.as_ref();
            index <= applied && cache.is_some_and(|it| !it.unconfirmed.holds_back(index))
        };
        self.visible_index(applied) >= index || extent == Extent::Entry && is_unconcerned()
    }

    /// Returns the last entry that a local mount may show.
    fn last_shown(&self, applied: Zxid) -> Zxid {
        let cache = self.observer.as_ref();
        let is_held_back = cache.is_none_or(|it| it.unconfirmed.holds_back_all());
        if is_held_back { self.unanswered_names.limit(self.visible) } else { applied }
    }

    fn has_acked(&self, reply: &PendingReply) -> bool {
        self.visible >= reply.index
            || reply.extent == Extent::Entry && self.visible_entries.contains(&reply.index)
    }
}

impl Coherence {
    /// Records that a peer shows an entry after its visible index.
    pub(crate) fn record_peer_entry(&mut self, from: ReplicaId, index: Zxid) {
        if let Some(peer) = self.peers.get_mut(&from)
            && peer.visible_entries.len() < AWAITED_MAX
        {
            peer.visible_entries.insert(index);
        }
    }

    /// Removes and returns the replies that can be sent. `is_ordered` tells the clients for which a
    /// reply stands for their earlier ones too.
    pub(in crate::replica) fn take_deliverable(
        &mut self,
        now: u64,
        is_ordered: impl Fn(ClientId) -> bool,
    ) -> Vec<PendingReply> {
        self.mark_late_hosts(now);

        let last_acked = |peer: &MountProgress| {
            peer.visible.max(peer.visible_entries.last().copied().unwrap_or(0))
        };
        let on_peers = self.peers.values().filter(|peer| peer.in_sync).map(last_acked).min();
        let due = self.held.partition_point(|held| on_peers.is_none_or(|last| held.index <= last));
        if due == 0 {
            self.forget_answered_names();
            return Vec::new();
        }

        let due = Vec::from_iter(self.held.drain(..due));
        let mut blocked = BTreeSet::new();
        let (waiting, delivered): (Vec<_>, Vec<_>) = due.into_iter().partition(|held| {
            let waits = blocked.contains(&held.client)
                || !self.is_shown_in_sync(held)
                || Rule::RepliesWaitForLeases.holds()
                    && now < held.since + READ_LEASE
                    && !self.is_shown_under_leases(held);
            if waits && is_ordered(held.client) {
                blocked.insert(held.client);
            }
            waits
        });

        waiting.into_iter().rev().for_each(|held| self.held.push_front(held));
        self.forget_answered_names();
        delivered.iter().for_each(|reply| self.release_own_barriers(reply, now));
        delivered
    }

    /// An observer's wait for such a reply is not its own delay.
    fn release_own_barriers(&mut self, reply: &PendingReply, now: u64) {
        let mount = self.mounts.get_mut(&reply.client);
        let Some(cache) = mount.and_then(|mount| mount.observer.as_mut()) else { return };

        while let Some(&index) = cache.own_barriers.first()
            && index <= reply.index
        {
            cache.own_barriers.remove(&index);
            self.delays.on_reply(reply.client, index, now);
        }
    }

    fn forget_answered_names(&mut self) {
        let is_held = |index| self.held.binary_search_by_key(&index, |held| held.index).is_ok();

        for client in &self.local_mounts {
            let mount = self.mounts.get_mut(client).expect("a local mount is registered");
            mount.unanswered_names.retain(is_held);
        }
    }

    /// Marks the mounts and peers that have delayed a reply past the timeout as lagging.
    fn mark_late_hosts(&mut self, now: u64) {
        let is_late = |first: &&PendingReply| {
            now.saturating_sub(first.since) >= self.timeout && !self.is_shown_in_sync(first)
        };
        let Some(&PendingReply { index, client, .. }) = self.held.front().filter(is_late) else {
            return;
        };

        let peers = self.peers.values_mut().filter(|peer| peer.visible < index);
        peers.for_each(|peer| peer.mark_lagging(self.applied));
        self.mark_mounts_lagging(index, Some(client));
    }

    /// Returns whether the peers and mounts that are in sync show the change, the caller's aside.
    fn is_shown_in_sync(&self, reply: &PendingReply) -> bool {
        let mut peers = self.peers.values().filter(|peer| peer.in_sync);
        let mut mounts = self.unsettled_mounts(Some(reply.client)).filter(|mount| mount.in_sync);

        peers.all(|peer| peer.has_acked(reply))
            && mounts.all(|mount| mount.shows(reply.index, reply.extent, self.applied))
    }

    /// Returns whether the change is visible under every read lease, the caller's aside.
    fn is_shown_under_leases(&self, reply: &PendingReply) -> bool {
        // A peer that stops says nothing of its next process.
        let has_acked = |peer: &MountProgress| {
            Position::decode(peer.visible) != Position::Nowhere && peer.has_acked(reply)
        };
        let members = self.peer_leases.covered();
        let mut peers = members.filter(|(id, covered)| *id != self.id && *covered < reply.index);
        let mounts = self.unsettled_mounts(Some(reply.client));
        let mut holders = mounts.filter(|mount| mount.leased_until.is_some());

        reply.index <= self.min_abandoned()
            && peers.all(|(id, _)| self.peers.get(&id).is_some_and(has_acked))
            && holders.all(|mount| mount.shows(reply.index, reply.extent, self.applied))
    }

    /// Tells the peers whose changes have become visible here.
    pub(crate) fn notify_peers(&mut self, outbox: &mut Outbox) {
        let zxid = self.visible_index();
        if self.awaited.is_empty() {
            return;
        }

        let served = self.awaited.partition_point(|awaited| awaited.index <= zxid);
        for peer in BTreeSet::from_iter(self.awaited.drain(..served).map(|it| it.origin)) {
            outbox.send(peer, PeerMessage::Visible { zxid });
        }

        if !self.awaited.is_empty() {
            self.report_single_entries(outbox);
        }
    }

    /// The entries stay awaited, so that the visible index is reported too.
    fn report_single_entries(&mut self, outbox: &mut Outbox) {
        let shown = self.awaited_mounts().map(|mount| mount.last_shown(self.applied));
        let last = shown.fold(self.min_abandoned(), Zxid::min);

        let mut awaited = std::mem::take(&mut self.awaited);
        for entry in awaited.iter_mut().take_while(|entry| entry.index <= last) {
            let zxid = entry.index;
            if !entry.is_reported
                && self.awaited_mounts().all(|mount| mount.shows(zxid, Extent::Entry, self.applied))
            {
                entry.is_reported = true;
                outbox.send(
                    entry.origin,
                    PeerMessage::Pledge { term: Pledged::Visible.encode(), zxid },
                );
            }
        }
        self.awaited = awaited;
    }
}
