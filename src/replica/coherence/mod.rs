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
//! Other entries do not wait behind the ones that it has yet to confirm ([`unconfirmed`]).
//!
//! A slow observer stops caching (`observer/driver/caching.rs`). A replica's own mount never does.
//!
//! A stopping replica lets its observers' leases run out while it still serves, and then tells the
//! leader. After a crash it reports nothing as visible for one lease.

mod any_interest;
mod delays;
mod local_leases;
mod peer_leases;
mod replies;
#[cfg(test)]
mod tests;
mod unconfirmed;

pub(crate) use replies::Extent;

use super::context::Context;
use super::effects::Notice;
use super::outbox::Outbox;
use super::{Answer, PeerMessage};
use crate::session::interest::Mark;
use crate::session::signals::Position;
use crate::session::{
    ClientId, Interest, PathEffect, PendingResult, UnansweredNames, revoke_grant,
};
use crate::tree::{Change, ReplicaId, SessionId, Tree, Zxid};
use crate::util::rules::Rule;
use any_interest::AnyInterest;
use delays::ObserverDelays;
use local_leases::AbandonedLease;
use peer_leases::PeerLeases;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use unconfirmed::Unconfirmed;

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
    /// Those of them that are not observers.
    local_mounts: BTreeSet<ClientId>,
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
    /// For a peer: the entries after `visible` that it shows too.
    visible_entries: BTreeSet<Zxid>,
    /// For a local mount. An observer accounts for its own in what it confirms.
    unanswered_names: UnansweredNames,
    /// Set only for an observer.
    observer: Option<ObserverCache>,
    /// The end of its read lease.
    leased_until: Option<u64>,
}

/// The replica's view of an observer's cache.
struct ObserverCache {
    /// The inodes that it may cache. `None` means any.
    interest: Option<Interest>,
    /// The entries that have changed an inode in `interest`.
    unconfirmed: Unconfirmed,
    /// The observer's last own entry, or the applied index when it connected.
    own: Zxid,
    /// Its own unanswered entries that alter paths. It may hold confirmations back for a reply.
    own_barriers: BTreeSet<Zxid>,
}

impl ObserverCache {
    /// Returns a cache that may have anything up to `index`.
    fn unknown(index: Zxid) -> ObserverCache {
        ObserverCache {
            interest: None,
            unconfirmed: Unconfirmed::default(),
            own: index,
            own_barriers: BTreeSet::new(),
        }
    }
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

        self.visible_entries.retain(|index| *index > visible);
        self.observer.iter_mut().for_each(|cache| cache.unconfirmed.confirm(visible));
    }

    /// Returns whether to time an observer's confirmation of `index`. Usually nobody waits for that
    /// of its own entry.
    fn is_timed(&self, index: Zxid) -> bool {
        self.visible < index && self.observer.as_ref().is_none_or(|cache| cache.own != index)
    }

    /// Makes an observer confirm everything up to `index`.
    fn await_all(&mut self, index: Zxid) {
        let cache = self.observer.as_mut().expect("only an observer confirms");
        cache.unconfirmed = Unconfirmed::up_to(index);
        cache.unconfirmed.confirm(self.visible);
    }

    /// Returns a local mount's visible index. An observer with no pending invalidation is at
    /// `applied`.
    fn visible_index(&self, applied: Zxid) -> Zxid {
        if self.is_settled() { applied } else { self.unanswered_names.limit(self.visible) }
    }

    fn is_settled(&self) -> bool {
        self.observer.as_ref().is_some_and(|cache| cache.unconfirmed.is_empty())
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
    /// Whether the origin knows that this one entry is visible.
    is_reported: bool,
}

/// A reply that is held until the entry at `index` is visible.
pub(super) struct PendingReply {
    pub index: Zxid,
    extent: Extent,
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
    pub(super) fn new(id: ReplicaId, timeout: u64) -> Coherence {
        Coherence {
            id,
            timeout,
            peers: BTreeMap::new(),
            held: VecDeque::new(),
            mounts: BTreeMap::new(),
            local_mounts: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            any_interest: AnyInterest::default(),
            visible: 0,
            applied: 0,
            awaited: VecDeque::new(),
            confirm_requests: BTreeMap::new(),
            announce_at: 0,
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
        extent: Extent,
        result: PendingResult,
        now: u64,
    ) {
        let PendingResult { id, answer, .. } = result;
        // Usually the end. Only a client that moved from another replica brings older entries.
        let position = self.held.partition_point(|held| held.index <= index);
        self.held.insert(
            position,
            PendingReply { index, extent, client, session, id, answer, since: now },
        );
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
        self.awaited.push_back(AwaitedEntry { index, origin, since: now, is_reported: false });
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
                *cache = ObserverCache::unknown(index);
                mount.await_all(index);
                self.unsettled.insert(*client);
                self.confirm_requests.insert(*client, index);
            }
        }
    }

    /// Follows the names of the local mounts. Call it after the reply to the tree's last entry is
    /// held.
    pub(super) fn follow_names(&mut self, tree: &Tree, changes: &[Change]) {
        let reply = self.held.back().filter(|held| held.index == tree.zxid());
        let caller = reply.map(|held| held.client);

        for client in &self.local_mounts {
            let mount = self.mounts.get_mut(client).expect("a local mount is registered");
            mount.unanswered_names.on_applied(tree, changes, caller == Some(*client));
        }
    }

    /// Marks the observers that the tree's last entry invalidates. `by` is the observer that
    /// proposed it, if any. That one must confirm it too: until it has applied its own rename, it
    /// reaches files by their old paths. Only its own replies do not wait for it.
    pub(super) fn changed(&mut self, tree: &Tree, by: Option<ClientId>, changes: &[Change]) {
        let index = tree.zxid();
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
        let names_one = |cache: &ObserverCache| cache.unconfirmed.names_one_of(changes);
        let may_concern_one = self.any_interest.may_match(is_touched)
            || self.unsettled_mounts(None).filter_map(|it| it.observer.as_ref()).any(names_one);
        if changes.iter().all(is_of_sessions) || !may_concern_one {
            return;
        }

        let effect = PathEffect::of(tree, changes);
        for (client, mount) in &mut self.mounts {
            if let Some(cache) = &mut mount.observer
                && (cache.interest.as_ref().is_none_or(is_touched) || names_one(cache))
                && (Rule::OwnEntriesAreUnconfirmed.holds() || Some(*client) != by)
            {
                let is_own = by == Some(*client);
                if is_own && !effect.is_none() {
                    cache.own_barriers.insert(index);
                }

                cache.unconfirmed.push(index, &effect, is_own);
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
        let Some(mount) = self.mounts.get_mut(&client) else { return true };
        let Some(cache) = &mut mount.observer else { return true };

        self.any_interest.add(marks);
        match (as_of, &mut cache.interest) {
            (Some(as_of), interest) => {
                let is_complete = as_of >= cache.own;
                // An inode that is new to the set may have changed after `as_of`.
                let grows = |old: &Interest| marks.iter().any(|mark| !old.has(*mark));
                let may_be_stale = as_of < self.applied && interest.as_ref().is_none_or(grows);
                *interest = is_complete.then(|| marks.iter().copied().collect());

                if may_be_stale {
                    mount.await_all(self.applied);
                    self.unsettled.insert(client);
                    self.confirm_requests.insert(client, self.applied);
                }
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

    /// Takes the observers to ask for a confirmation, each with the index that it must reach.
    pub(super) fn take_confirm_requests(&mut self, now: u64) -> BTreeMap<ClientId, Zxid> {
        for (client, index) in &self.confirm_requests {
            if self.mounts.get(client).is_some_and(|mount| mount.is_timed(*index)) {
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
        self.local_mounts.remove(&client);
        self.unsettled.remove(&client);
        self.delays.remove(client);

        if watches {
            self.local_mounts.insert(client);
            self.insert_mount(client, MountProgress::new(self.applied, 0));
        }
    }

    fn insert_mount(&mut self, client: ClientId, mount: MountProgress) {
        self.mounts.insert(client, mount);
        self.unsettled.insert(client);
    }

    /// Registers an observer that is at index `visible`. It is waited for once it has caught up.
    pub(super) fn add_observer(&mut self, client: ClientId, visible: Zxid) {
        let applied = self.applied;
        let mut new = MountProgress::new(visible.min(applied), applied);
        new.observer = Some(ObserverCache::unknown(applied));
        new.await_all(applied);

        self.insert_mount(client, new);
        self.any_interest.add_everything();
        self.confirm_requests.insert(client, applied);
    }

    /// Drops the held replies of a disconnected client.
    pub(super) fn drop_replies(&mut self, client: ClientId) {
        self.held.retain(|held| held.client != client);
    }

    /// Records a local mount's visible index. One that stops is unregistered, and its lease ends.
    pub(super) fn record_local(&mut self, client: ClientId, index: Zxid, now: u64) {
        if Position::decode(index) == Position::Nowhere {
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
            if mount.observer.is_some() {
                mount.await_all(applied);
                self.unsettled.insert(*client);
                self.confirm_requests.insert(*client, applied);
            }
        }
    }

    /// Returns the index that is visible on all local mounts that are in sync or hold a lease.
    fn visible_index(&mut self) -> Zxid {
        let shown = self.awaited_mounts().map(|mount| mount.visible_index(self.applied));
        let least = shown.fold(self.min_abandoned().min(self.applied), Zxid::min);

        self.visible = self.visible.max(least);
        self.visible
    }

    /// Returns the local mounts that may be behind, apart from that of `caller`.
    fn unsettled_mounts(&self, caller: Option<ClientId>) -> impl Iterator<Item = &MountProgress> {
        let others = self.unsettled.iter().filter(move |client| Some(**client) != caller);
        others.map(|client| &self.mounts[client])
    }

    /// Returns those of them for which the peers' writers wait.
    fn awaited_mounts(&self) -> impl Iterator<Item = &MountProgress> {
        self.unsettled_mounts(None).filter(|mount| mount.in_sync || mount.leased_until.is_some())
    }

    /// Returns whether the periodic broadcast of the visible index is due, and if so schedules the
    /// next. It lets peers notice recoveries and restarts.
    fn poll_broadcast(&mut self, now: u64, interval: u64) -> bool {
        let due = now >= self.announce_at;
        if due {
            // Ticks that follow the leader's heartbeats can come a little early.
            self.announce_at = now + interval * 3 / 4;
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
        self.peers.entry(replica).and_modify(|other| other.mark_lagging(applied));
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

    /// Returns whether no writer waits here.
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.awaited.is_empty()
    }

    pub(super) fn begin_rest(&mut self) {
        self.delays.begin_rest();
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
            outbox.notify(client, Notice::Delays(delay));
        }

        for client in self.delays.to_probe() {
            if self.mounts.get(&client).is_some_and(|mount| mount.visible < self.applied) {
                self.confirm_requests.insert(client, self.applied);
            }
        }
    }
}
