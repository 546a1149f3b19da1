//! Cache coherence: holds the reply to a change until it is visible on every in-sync mount.
//!
//! Each replica reports its visible index, the minimum over its in-sync mounts. A reply waits until
//! every in-sync peer and every in-sync local mount, except the caller's own, has reached its
//! entry. A mount or peer that delays a reply for `visibility_timeout` becomes *lagging*, and is
//! not waited for until it has reached the index applied at that time. It thus costs writers one
//! timeout in total, not one per change.
//!
//! That wait keeps open descriptors current while all is well. Safety rests on read leases: a reply
//! also waits for every mount that may hold one ([`local_leases`], [`peer_leases`]), for at most
//! one lease. A lease that began after the commit includes the change.
//!
//! An observer registers the inodes that it may cache ([`Interest`]). It is waited for only when
//! one of them changes, and is then asked to confirm ([`Coherence::take_confirm_requests`]). For
//! all other inodes it counts as up to date, because it asks this replica before it caches a new
//! one. An observer that keeps confirming late is told so ([`delays`]), and shrinks its set.

mod any_interest;
mod delays;
pub(crate) mod early_ack;
mod local_leases;
mod peer_leases;

use super::context::Context;
use super::effects::Notice;
use super::outbox::Outbox;
use super::{Answer, PeerMessage, ReplicaConfig};
use crate::session::interest::{DELAY_REPORT, Mark, mark};
use crate::session::{ClientId, Interest, PendingResult, READ_LEASE, revoke_grant};
use crate::tree::{Change, Ino, ReplicaId, SessionId, Zxid};
use any_interest::AnyInterest;
use delays::ObserverDelays;
use early_ack::EarlyAcks;
use local_leases::AbandonedLease;
use peer_leases::PeerLeases;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The maximum number of entries tracked for peers. It is reached only if a mount is stuck. The
/// origin of a dropped entry has stopped waiting, or gets the index with the next heartbeat.
const AWAITED_MAX: usize = 65_536;

/// The visible index of every mount and peer, and the replies that wait for them.
pub(crate) struct Coherence {
    id: ReplicaId,
    timeout: u64,
    /// The progress reported by each peer.
    peers: BTreeMap<ReplicaId, MountProgress>,
    held: VecDeque<PendingReply>,
    /// The progress of local mounts and observers.
    mounts: BTreeMap<ClientId, MountProgress>,
    /// The local mounts, and the observers that have yet to confirm a change. All others are at
    /// `applied`, so nothing waits for them.
    unsettled: BTreeSet<ClientId>,
    any_interest: AnyInterest,
    /// The visible index of this replica. It never decreases.
    visible: Zxid,
    applied: Zxid,
    /// Applied entries that a peer is waiting to become visible here.
    awaited: VecDeque<AwaitedEntry>,
    /// The observers to ask for a confirmation, and the index that each must reach.
    confirm_requests: BTreeMap<ClientId, Zxid>,
    announce_at: u64,
    early_acks: EarlyAcks,
    delays: ObserverDelays,
    pub(super) peer_leases: PeerLeases,
    /// The mounts that may have a lease.
    leased: BTreeSet<ClientId>,
    abandoned: Vec<AbandonedLease>,
    is_stopping: bool,
}

/// The invalidation progress of a local mount, an observer, or all mounts of a peer.
#[derive(Default)]
struct MountProgress {
    visible: Zxid,
    in_sync: bool,
    /// The index at which a lagging mount is in sync again.
    resync_index: Zxid,
    /// For a peer: the index of its early ack, and when that expires.
    early_ack: (Zxid, u64),
    /// Set only for an observer.
    observer: Option<ObserverCache>,
    /// The end of its read lease.
    leased_until: Option<u64>,
    /// The last entry that was acknowledged early before this mount came, and so without it.
    acked_before: Zxid,
}

/// The replica's view of an observer's cache.
struct ObserverCache {
    /// The inodes that it may cache. `None` means any.
    interest: Option<Interest>,
    /// The last entry of another client that changed an inode in `interest`.
    touched: Zxid,
    /// The observer's last own entry, or the applied index when it connected.
    own: Zxid,
}

impl MountProgress {
    fn new(visible: Zxid, resync_index: Zxid) -> MountProgress {
        MountProgress {
            visible,
            in_sync: visible >= resync_index,
            resync_index,
            ..MountProgress::default()
        }
    }

    fn update(&mut self, visible: Zxid) {
        self.visible = visible;
        self.in_sync |= visible >= self.resync_index;
    }

    /// Returns a peer's visible index, counting an unexpired early ack.
    fn acked_index(&self, now: u64) -> Zxid {
        let (acked, until) = self.early_ack;
        if now < until { self.visible.max(acked) } else { self.visible }
    }

    /// Returns a local mount's visible index. An observer with no pending invalidation is at
    /// `applied`.
    fn visible_index(&self, applied: Zxid) -> Zxid {
        if self.is_settled() { applied } else { self.visible }
    }

    fn is_settled(&self) -> bool {
        self.observer.as_ref().is_some_and(|cache| self.visible >= cache.touched)
    }

    /// Stops waiting for this mount until it reaches `applied`.
    fn mark_lagging(&mut self, applied: Zxid) {
        (self.in_sync, self.resync_index) = (false, applied);
    }
}

struct AwaitedEntry {
    index: Zxid,
    origin: ReplicaId,
    since: u64,
}

/// A reply that is held until the entry at `index` is visible.
pub(super) struct PendingReply {
    pub index: Zxid,
    pub client: ClientId,
    session: SessionId,
    pub id: u64,
    pub answer: Answer,
    since: u64,
}

impl PendingReply {
    pub(super) fn into_result(self) -> PendingResult {
        PendingResult { id: self.id, shows: Some(self.index), answer: self.answer }
    }
}

impl Coherence {
    pub(super) fn new(config: &ReplicaConfig) -> Coherence {
        Coherence {
            id: config.id,
            timeout: config.visibility_timeout,
            peers: BTreeMap::new(),
            held: VecDeque::new(),
            mounts: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            any_interest: AnyInterest::default(),
            visible: 0,
            applied: 0,
            awaited: VecDeque::new(),
            confirm_requests: BTreeMap::new(),
            announce_at: 0,
            early_acks: EarlyAcks::default(),
            delays: ObserverDelays::default(),
            peer_leases: PeerLeases::default(),
            leased: BTreeSet::new(),
            abandoned: Vec::new(),
            is_stopping: false,
        }
    }

    /// Holds the reply to a local client's change until `index` is visible.
    pub(super) fn hold(
        &mut self,
        (client, session): (ClientId, SessionId),
        index: Zxid,
        result: PendingResult,
        now: u64,
    ) {
        let PendingResult { id, answer, .. } = result;
        // Usually the end. Only a client that moved from another replica brings older entries.
        let position = self.held.partition_point(|held| held.index <= index);
        self.held.insert(position, PendingReply { index, client, session, id, answer, since: now });
    }

    /// Turns the held lock grants and queue positions of a lost session into failures.
    pub(super) fn revoke_grants(&mut self, session: SessionId) {
        let replies = self.held.iter_mut().filter(|held| held.session == session);
        replies.for_each(|held| revoke_grant(&mut held.answer));
    }

    /// Removes and returns a session's held replies, so that they can move to another replica.
    pub(super) fn take_replies(&mut self, session: SessionId) -> Vec<PendingReply> {
        let (replies, others) = std::mem::take(&mut self.held)
            .into_iter()
            .partition::<Vec<_>, _>(|held| held.session == session);
        self.held = others.into();
        replies
    }

    /// Records that replica `origin` must be notified when `index` is visible here.
    pub(super) fn await_visible(&mut self, index: Zxid, origin: ReplicaId, now: u64) {
        if self.awaited.len() == AWAITED_MAX {
            self.awaited.pop_front();
        }
        self.awaited.push_back(AwaitedEntry { index, origin, since: now });
    }

    pub(super) fn applied(&mut self, index: Zxid) {
        self.applied = index;
    }

    /// Handles a snapshot restore at `index`. The changes are unknown, so all observers must
    /// invalidate.
    pub(super) fn on_restored(&mut self, index: Zxid) {
        self.applied = index;
        self.any_interest.add_everything();
        for (client, mount) in &mut self.mounts {
            if let Some(cache) = &mut mount.observer {
                *cache = ObserverCache { interest: None, touched: index, own: index };
                self.unsettled.insert(*client);
                self.confirm_requests.insert(*client, index);
            }
        }
    }

    /// Marks the observers that an entry invalidates. `by` is the observer that proposed it, if
    /// any.
    pub(super) fn changed(&mut self, index: Zxid, by: Option<ClientId>, changes: &[Change]) {
        if let Some(cache) = by.and_then(|by| self.mounts.get_mut(&by)?.observer.as_mut()) {
            cache.own = index;
            cache.interest.iter_mut().for_each(|interest| interest.learn_own(changes));
            self.any_interest.extend_with(|union| union.learn_own(changes));
        }

        // When many observers connect, each would otherwise confirm the session of every other.
        let is_of_sessions = |change: &Change| {
            matches!(change, Change::SessionOpened { .. } | Change::SessionMoved { .. })
        };
        let is_touched = |interest: &Interest| interest.is_touched_by(changes);
        if changes.iter().all(is_of_sessions) || !self.any_interest.may_match(is_touched) {
            return;
        }

        for (client, mount) in self.mounts.iter_mut().filter(|(client, _)| Some(**client) != by) {
            if let Some(cache) = &mut mount.observer
                && cache.interest.as_ref().is_none_or(is_touched)
            {
                cache.touched = index;
                self.unsettled.insert(*client);
                self.confirm_requests.insert(*client, index);
            }
        }
    }

    /// Replaces an observer's interest set with `marks` as of an index, or extends it if `as_of` is
    /// `None`.
    ///
    /// Returns `false` if the observer made a change after `as_of` and may cache that too. It then
    /// counts as caching everything until it sends a new set.
    pub(super) fn update_interest(
        &mut self,
        client: ClientId,
        as_of: Option<Zxid>,
        marks: &[Mark],
    ) -> bool {
        let cache = self.mounts.get_mut(&client).and_then(|mount| mount.observer.as_mut());
        let Some(cache) = cache else { return true };

        self.any_interest.add(marks);
        match (as_of, &mut cache.interest) {
            (Some(as_of), interest) => {
                let is_complete = as_of >= cache.own;
                // An inode that is new to the set may have changed after `as_of`.
                let grows = |old: &Interest| marks.iter().any(|mark| !old.has(*mark));
                if as_of < self.applied && interest.as_ref().is_none_or(grows) {
                    cache.touched = self.applied;
                    self.unsettled.insert(client);
                    self.confirm_requests.insert(client, self.applied);
                }
                *interest = is_complete.then(|| marks.iter().copied().collect());
                if !is_complete {
                    self.any_interest.add_everything();
                }
                is_complete
            }
            (None, Some(interest)) => {
                marks.iter().for_each(|mark| interest.insert(*mark));
                true
            }
            (None, None) => true,
        }
    }

    /// Returns whether any observer may cache one of `files`.
    fn is_observed(&self, files: &[Ino]) -> bool {
        let has_one = |interest: &Interest| files.iter().any(|file| interest.has(mark(*file)));
        let mut caches = self.mounts.values().filter_map(|mount| mount.observer.as_ref());
        !self.abandoned.is_empty()
            || self.any_interest.may_match(has_one)
                && caches.any(|cache| cache.interest.as_ref().is_none_or(has_one))
    }

    /// Takes the observers to ask for a confirmation, each with the index that it must reach.
    pub(super) fn take_confirm_requests(&mut self, now: u64) -> BTreeMap<ClientId, Zxid> {
        for (client, index) in &self.confirm_requests {
            if self.mounts.get(client).is_some_and(|mount| mount.visible < *index) {
                self.delays.on_request(*client, *index, now);
            }
        }
        std::mem::take(&mut self.confirm_requests)
    }

    /// Registers or unregisters a client's mount. A new mount starts at the applied index.
    pub(super) fn set_mount(&mut self, client: ClientId, watches: bool) {
        if let Some(mount) = self.mounts.remove(&client) {
            self.abandon_lease(&mount);
        }
        self.unsettled.remove(&client);
        self.delays.remove(client);

        if watches {
            self.insert_mount(client, MountProgress::new(self.applied, 0));
        }
    }

    fn insert_mount(&mut self, client: ClientId, mount: MountProgress) {
        let (acked_before, _) = self.early_ack_lease();
        self.mounts.insert(client, MountProgress { acked_before, ..mount });
        self.unsettled.insert(client);
    }

    /// Registers an observer that is at index `visible`. It is waited for once it has caught up.
    pub(super) fn add_observer(&mut self, client: ClientId, visible: Zxid) {
        let applied = self.applied;
        let mut new = MountProgress::new(visible.min(applied), applied);
        new.observer = Some(ObserverCache { interest: None, touched: applied, own: applied });
        self.insert_mount(client, new);
        self.any_interest.add_everything();
        self.confirm_requests.insert(client, applied);
    }

    /// Drops the held replies of a disconnected client.
    pub(super) fn drop_replies(&mut self, client: ClientId) {
        self.held.retain(|held| held.client != client);
    }

    /// Records a local mount's visible index. `Zxid::MAX` unregisters it, and ends its lease.
    pub(super) fn record_local(&mut self, client: ClientId, index: Zxid, now: u64) {
        if index == Zxid::MAX {
            self.mounts.remove(&client);
            return self.set_mount(client, false);
        }
        if let Some(mount) = self.mounts.get_mut(&client) {
            mount.update(mount.visible.max(index.min(self.applied)));
            if mount.is_settled() {
                self.unsettled.remove(&client);
            }
            self.delays.on_confirmation(client, index, now);
        }
    }

    /// Marks local mounts as lagging if a peer has waited too long for them. A single mount is left
    /// to the peers, which mark this whole replica as lagging.
    fn check_local_lag(&mut self, now: u64) {
        let Some(oldest) = self.awaited.front() else { return };
        if self.mounts.len() < 2 || now.saturating_sub(oldest.since) < self.timeout {
            return;
        }
        self.mark_mounts_lagging(oldest.index, None);
    }

    /// Marks the local mounts that have not reached `late` as lagging, except the caller's own.
    fn mark_mounts_lagging(&mut self, late: Zxid, caller: Option<ClientId>) {
        let applied = self.applied;
        let others = self.mounts.iter_mut().filter(|(client, _)| Some(**client) != caller);
        for (client, mount) in others.filter(|(_, mount)| mount.visible_index(applied) < late) {
            mount.mark_lagging(applied);
            if let Some(cache) = &mut mount.observer {
                cache.touched = applied;
                self.unsettled.insert(*client);
                self.confirm_requests.insert(*client, applied);
            }
        }
    }

    /// Returns the index that is visible on all local mounts that are in sync or hold a lease.
    fn visible_index(&mut self) -> Zxid {
        let least = self.min_in_sync(None).min(self.applied);
        self.visible = self.visible.max(least.min(self.min_leased_locally(None)));
        self.visible
    }

    /// Returns the peers whose changes became visible here since the last call.
    fn take_peers_to_notify(&mut self, visible: Zxid) -> BTreeSet<ReplicaId> {
        let served = self.awaited.partition_point(|awaited| awaited.index <= visible);
        self.awaited.drain(..served).map(|awaited| awaited.origin).collect()
    }

    /// Returns whether the periodic broadcast of the visible index is due, and if so schedules the
    /// next. It lets peers notice recoveries and restarts.
    fn poll_broadcast(&mut self, now: u64, interval: u64) -> bool {
        let due = now >= self.announce_at;
        if due {
            self.announce_at = now + interval;
        }
        due
    }

    /// Records a peer's visible index. It can decrease if the peer has restarted.
    pub(super) fn record_peer(&mut self, from: ReplicaId, index: Zxid) {
        let resync_index = self.applied;
        let new_peer = || MountProgress { resync_index, ..MountProgress::default() };
        self.peers.entry(from).or_insert_with(new_peer).update(index);
    }

    /// Marks a peer whose process has exited, or that was deposed for its silence, as lagging.
    pub(super) fn on_peer_exited(&mut self, replica: ReplicaId) {
        let applied = self.applied;
        self.peers.entry(replica).and_modify(|other| {
            other.early_ack = (0, 0);
            other.mark_lagging(applied);
        });
    }

    /// Drops the state of former members.
    pub(super) fn retain_members(&mut self, members: &BTreeSet<ReplicaId>, now: u64) {
        self.peer_leases.set_members(members, now);
        self.peers.retain(|id, _| members.contains(id));
    }

    pub(super) fn in_sync_peers(&self) -> Vec<ReplicaId> {
        let in_sync = self.peers.iter().filter(|(_, other)| other.in_sync);
        in_sync.map(|(id, _)| *id).collect()
    }

    /// Removes and returns the replies that can be sent. First marks any mount or peer that has
    /// delayed a reply past the timeout as lagging.
    pub(super) fn take_deliverable(&mut self, now: u64) -> Vec<PendingReply> {
        while let Some(first) = self.held.front()
            && now.saturating_sub(first.since) >= self.timeout
            && self.min_visible(first.client, now) < first.index
        {
            let (late, client, applied) = (first.index, first.client, self.applied);
            let others = self.peers.values_mut().filter(|other| other.acked_index(now) < late);
            others.for_each(|other| other.mark_lagging(applied));
            self.mark_mounts_lagging(late, Some(client));
        }
        let on_peers = self.min_visible_on_peers(now);
        let due = self.held.partition_point(|held| held.index <= on_peers);
        let due = Vec::from_iter(self.held.drain(..due));

        let waits = |held: &PendingReply| {
            self.min_visible_locally(held.client) < held.index
                || now < held.since + READ_LEASE && self.min_leased(held.client, now) < held.index
        };
        let (waiting, delivered): (Vec<_>, Vec<_>) = due.into_iter().partition(waits);
        waiting.into_iter().rev().for_each(|held| self.held.push_front(held));
        delivered
    }

    /// Returns the index that is visible under every read lease in the cluster except `client`'s.
    fn min_leased(&self, client: ClientId, now: u64) -> Zxid {
        let shown_by = |(id, covered): (ReplicaId, Zxid)| {
            // `Zxid::MAX` announces a stop, and says nothing of the next process.
            let peer = self.peers.get(&id).filter(|peer| peer.visible != Zxid::MAX);
            peer.map_or(covered, |peer| peer.acked_index(now).max(covered))
        };

        let peers = self.peer_leases.covered().filter(|(id, _)| *id != self.id);
        peers.map(shown_by).fold(self.min_leased_locally(Some(client)), Zxid::min)
    }

    /// Returns the index that is visible on all in-sync mounts except `client`'s own.
    fn min_visible(&self, client: ClientId, now: u64) -> Zxid {
        self.min_visible_on_peers(now).min(self.min_visible_locally(client))
    }

    /// Returns the index that is visible on all in-sync local mounts except `client`'s own.
    fn min_visible_locally(&self, client: ClientId) -> Zxid {
        self.min_in_sync(Some(client))
    }

    /// Returns the index that the in-sync local mounts show, apart from that of `caller`.
    /// `Zxid::MAX` means that they show all that is applied.
    fn min_in_sync(&self, caller: Option<ClientId>) -> Zxid {
        let others = self.unsettled.iter().filter(|client| Some(**client) != caller);
        let selected = others.map(|client| &self.mounts[client]).filter(|mount| mount.in_sync);
        selected.map(|mount| mount.visible_index(self.applied)).min().unwrap_or(Zxid::MAX)
    }

    /// Returns the index that is visible on, or acknowledged early by, all in-sync peers.
    fn min_visible_on_peers(&self, now: u64) -> Zxid {
        let in_sync = self.peers.values().filter(|other| other.in_sync);
        in_sync.map(|other| other.acked_index(now)).min().unwrap_or(Zxid::MAX)
    }

    /// Checks for lagging local mounts, and broadcasts the visible index once per heartbeat.
    pub(super) fn tick(&mut self, ctx: &Context, outbox: &mut Outbox) {
        self.expire_leases(ctx.now.monotonic);
        self.check_local_lag(ctx.now.monotonic);
        self.report_delays(ctx, outbox);
        self.tick_any_interest(ctx.now.monotonic);

        let zxid = self.visible_index();
        if self.poll_broadcast(ctx.now.monotonic, ctx.config.heartbeat) {
            for peer in ctx.peers() {
                outbox.send(peer, PeerMessage::Visible { zxid });
            }
        }
    }

    fn tick_any_interest(&mut self, now: u64) {
        debug_assert!(
            self.mounts.iter().all(|(id, mount)| mount.is_settled() || self.unsettled.contains(id)),
            "every mount that may be behind is listed"
        );

        let caches = self.mounts.values().filter_map(|mount| mount.observer.as_ref());
        self.any_interest.tick(now, caches.map(|cache| cache.interest.as_ref()));
    }

    /// Sends the visible index to the leader, if that is another replica.
    pub(super) fn report_to_leader(&mut self, ctx: &Context, outbox: &mut Outbox) {
        if let Some(leader) = ctx.leadership.leader.filter(|leader| *leader != ctx.config.id) {
            outbox.send(leader, PeerMessage::Visible { zxid: self.visible_index() });
        }
    }

    /// Tells the observers that keep confirming late. Writers soon stop waiting for those, so they
    /// are asked for confirmations that nobody waits for, to see whether they stay slow.
    fn report_delays(&mut self, ctx: &Context, outbox: &mut Outbox) {
        for (client, delay) in self.delays.tick(ctx.now.monotonic, ctx.config.heartbeat / 2) {
            outbox.notify(client, Notice::Interest { id: DELAY_REPORT, as_of: Some(delay) });
        }

        for client in self.delays.to_probe() {
            if self.mounts.get(&client).is_some_and(|mount| mount.visible < self.applied) {
                self.confirm_requests.insert(client, self.applied);
            }
        }
    }

    /// Sends the visible index to the peers whose changes have become visible here.
    pub(super) fn notify_peers(&mut self, outbox: &mut Outbox) {
        let zxid = self.visible_index();
        for peer in self.take_peers_to_notify(zxid) {
            outbox.send(peer, PeerMessage::Visible { zxid });
        }
    }
}
