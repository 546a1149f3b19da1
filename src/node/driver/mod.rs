//! The driver: the event loop that owns the [`Replica`] state machine and performs its I/O.
//!
//! Each iteration takes all queued jobs and peer messages, steps the replica with them, and
//! executes the resulting [`Effects`]. Inputs that arrive meanwhile form the next batch, which
//! costs one append and one sync.

mod clients;
mod fingerprint;
mod membership;
mod orphan_release;
mod poll;
mod progress;
mod restore;
mod shutdown;
mod subscriptions;

use super::client_state::ClientState;
use super::queues::{Job, fail_job};
use super::received_snapshot::LoadedSnapshot;
use super::shared::Shared;
use super::storage::snapshots::{self, SnapshotTrigger};
use super::{Done, clock};
use crate::cluster::orphan_rounds::OrphanRounds;
use crate::peers::PeerReader;
use crate::replica::{
    Batch, ClientId, Effects, Failure, Fatal, Input, MembersAnswer, Moment, PeerMessage, Replica,
    ReplicaStatus, SnapshotMark,
};
use crate::tree::projection::Viewer;
use crate::tree::{Change, ReplicaId, SessionId, Tree, Zxid};
use crate::util::mailbox::Taken;
use crate::util::wake_batch;
use crossbeam_channel::Sender;
use fingerprint::FingerprintRefresh;
use foldhash::HashMap;
use log::{info, warn};
use raft::eraftpb::Entry;
use shutdown::{LeaderTransfer, Shutdown};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use subscriptions::Subscription;

/// The number of entries that a leader applies before it sends their commit index. Applying more
/// takes longer than the second send that it saves.
const QUICK_APPLY_ENTRIES: usize = 16;

/// A request that awaits its answer.
struct Pending {
    done: Done,
    /// The time of submission, if the request is a change.
    submitted: Option<Instant>,
}

/// The replica state machine, with the clients and pending requests that it serves.
pub struct Driver {
    shared: Arc<Shared>,
    replica: Replica,
    intake: PeerReader,
    next_id: u64,
    /// Pending requests, by request id.
    pending: HashMap<u64, Pending>,
    /// Reply channels of pending membership requests, by request id.
    pending_membership: HashMap<u64, Sender<MembersAnswer>>,
    /// The clients that read the change feed.
    subscriptions: BTreeMap<ClientId, Subscription>,
    /// The last zxid published to the change feed.
    published: Zxid,
    /// The leader in the last published status.
    published_leader: Option<ReplicaId>,
    snapshot_trigger: SnapshotTrigger,
    /// Dropped when the snapshot in progress ends, which wakes the callers.
    snapshot_waiters: Vec<Sender<()>>,
    /// Snapshots offered to the replica since its effects were last drained.
    offered_snapshots: Vec<LoadedSnapshot>,
    /// The tree after a skip of zxids, until the replica restores it.
    skipped_tree: Option<Tree>,
    clients: BTreeMap<ClientId, Arc<ClientState>>,
    /// The resumed sessions whose mount has not subscribed yet.
    awaiting_mount: BTreeMap<ClientId, SessionId>,
    next_tick: Instant,
    /// Whether a request or a log entry has come since the last tick.
    is_busy: bool,
    /// Until when the driver does not wake for a tick, unless it is busy.
    rest_ends: Instant,
    orphan_rounds: OrphanRounds,
    fingerprint: FingerprintRefresh,
    leader_transfer: Option<LeaderTransfer>,
    shutdown: Option<Shutdown>,
}

impl Driver {
    pub fn new(shared: Arc<Shared>, mut replica: Replica) -> Driver {
        replica.restored(&shared.tree.read());
        // A daemon that has not crashed removes this file, and outlasts its leases.
        if shared.data.join("pid").exists() {
            replica.step(clock::now(), Input::InheritReadLeases);
        }

        let snapshot_trigger = SnapshotTrigger::new(&shared);
        Driver {
            replica,
            intake: shared.services.peers.reader(),
            next_id: 0,
            pending: HashMap::default(),
            pending_membership: HashMap::default(),
            subscriptions: BTreeMap::new(),
            published: 0,
            published_leader: None,
            snapshot_trigger,
            snapshot_waiters: Vec::new(),
            offered_snapshots: Vec::new(),
            skipped_tree: None,
            clients: BTreeMap::from([(ClientId::OWN, Arc::clone(&shared.own_client))]),
            awaiting_mount: BTreeMap::new(),
            shared,
            next_tick: Instant::now(),
            is_busy: true,
            rest_ends: Instant::now(),
            orphan_rounds: OrphanRounds::default(),
            fingerprint: FingerprintRefresh::now(),
            leader_transfer: None,
            shutdown: None,
        }
    }

    /// Runs the event loop until the node stops or fails.
    pub fn run(mut self) {
        let mut jobs = Vec::new();
        loop {
            // Apply committed entries before the first tick, in which a sole voter campaigns.
            self.drain_effects(clock::now());
            if self.shared.failed().is_some() || self.is_shutdown_complete() {
                break;
            }
            self.wait(&mut jobs);
            let now = clock::now();
            for job in jobs.drain(..) {
                self.is_busy |= !matches!(job, Job::Received { .. });
                self.handle(now, job);
            }
            self.tick(now);
            self.publish_new_leader();
            self.advance_shutdown(now);
            self.forward_visible(now);
        }
        self.outlast_read_leases();
        if self.is_shutdown_complete() {
            self.release_visibility_waits();
            // The disk may take seconds more, and observers must renew their sessions elsewhere.
            self.shared.services.peers.disconnect();
        }
        self.close();
    }

    /// Executes the replica's effects until there are none.
    fn drain_effects(&mut self, now: Moment) {
        while let Some(effects) = self.replica.ready(now) {
            self.execute(effects);
            if self.shared.failed().is_some() {
                return;
            }
        }
        self.extend_leases();
        for client in self.replica.take_superseded() {
            self.shared.queues.send_queues.close_superseded(client);
        }
        self.offered_snapshots.clear();
        self.shared.services.peers.flush();
    }

    fn handle(&mut self, now: Moment, job: Job) {
        match job {
            Job::Input(input) => self.replica.step(now, input),
            Job::Submit { session, command, done, submitted } => {
                let id = self.register(Pending { done, submitted: Some(submitted) });
                self.replica.step(now, Input::Submit { id, session, command });
            }
            Job::Attach { state, name, kept } => self.attach_client(now, state, name, kept),
            Job::KeepSession { client, reply } => {
                let _ = reply.send(self.replica.set_session_kept(client, true));
            }
            Job::CloseSessionAtStop { client } => _ = self.replica.set_session_kept(client, false),
            Job::Resume { state, detached } => self.resume_client(now, state, *detached),
            Job::Depart { client, reply } => {
                if let Some(detached) = self.detach_client(now, client) {
                    let _ = reply.send(detached);
                }
            }
            Job::CloseClient { client } => self.close_client(now, client),
            Job::AwaitSession { client, done } => {
                let id = self.register_request(done);
                self.replica.step(now, Input::AwaitSession { client, id });
            }
            Job::Barrier { done } => {
                let id = self.register_request(done);
                self.replica.step(now, Input::Barrier { id });
            }
            Job::AddViewer { client, viewer } => self.add_viewer(client, viewer),
            Job::ReadLease { client, done } => self.request_read_lease(now, client, done),
            Job::Received { from, messages } => {
                for message in messages {
                    self.receive(now, from, message);
                }
            }
            Job::Persisted { number } => {
                self.replica.step(now, Input::Persisted { number });
                self.shared.queues.unsynced.update(&[], self.replica.durable_index());
            }
            Job::AddMember { name, address, incarnation, level, reply } => {
                let id = self.register_membership_request(reply);
                let request = Input::AddMember { id, name, address, incarnation, level };
                self.replica.step(now, request);
            }
            Job::TransferLeadership { to, reply } => {
                let id = self.register_membership_request(reply);
                self.replica.step(now, Input::TransferLeadership { id, to });
            }
            Job::RemoveMember { member, reply } => {
                let id = self.register_membership_request(reply);
                self.replica.step(now, Input::RemoveMember { id, member });
            }
            Job::SnapshotWritten { mark, bytes } => {
                self.snapshot_trigger.written(bytes);
                self.snapshot_waiters.clear();
                if bytes.is_some() {
                    self.replica.step(now, Input::SnapshotTaken { mark });
                }
            }
            Job::Subscribe { state, subscriber, reader } => {
                self.subscribe(now, state, subscriber, &reader);
            }
            Job::Wake => {}
            Job::PrepareRestart { on_done } => self.prepare_restart(on_done),
            Job::HandOver { on_done } => self.start_leader_transfer(now, Some(on_done)),
            Job::Stop => self.start_shutdown(now),
        }
    }

    fn add_viewer(&mut self, client: ClientId, viewer: Viewer) {
        self.replica.viewers.add(client, viewer, &self.shared.tree.read());
        self.shared.queues.send_queues.feed(self.replica.viewers.take_feeds());
    }

    /// Registers a request's callback and returns its request id.
    fn register_request(&mut self, done: Done) -> u64 {
        self.register(Pending { done, submitted: None })
    }

    fn register(&mut self, request: Pending) -> u64 {
        self.next_id += 1;
        self.pending.insert(self.next_id, request);
        self.next_id
    }

    fn register_membership_request(&mut self, reply: Sender<MembersAnswer>) -> u64 {
        self.next_id += 1;
        self.pending_membership.insert(self.next_id, reply);
        self.next_id
    }

    fn receive(&mut self, now: Moment, from: ReplicaId, message: PeerMessage) {
        match message {
            PeerMessage::Snapshot { index, term, message } => {
                match self
                    .shared
                    .queues
                    .received_snapshot
                    .lock()
                    .take_if(|snapshot| snapshot.matches(from, index, term))
                {
                    Some(snapshot) => {
                        self.offered_snapshots.push(snapshot);
                        self.replica.step(now, Input::SnapshotArrived { from, message });
                    }
                    None => {
                        warn!("replica {from} announced snapshot {index}, but it was not received")
                    }
                }
            }
            message => self.replica.step(now, Input::Received { from, message }),
        }
    }

    /// Ticks the replica and runs periodic work, at most twice per heartbeat interval.
    fn tick(&mut self, now: Moment) {
        let at = Instant::now();
        if at >= self.next_tick {
            self.report_connections(now);
            self.replica.step(now, Input::Tick);
            if self.replica.is_catching_up() {
                self.shared.published.metrics.host.mounts.on_download();
            }

            self.next_tick = at + self.shared.config.heartbeat / 2;
            self.remove_dropped_readers();
            self.release_orphans(now);
            let tree = self.shared.tree.read();
            self.shared.services.peers.review_mounts(|token| tree.admits_mounts(token));
            drop(tree);
            self.publish_status(self.replica.status());
            self.rest_ends = at + self.begin_rest();
        }
    }

    /// Publishes the status as soon as an election ends. Otherwise it would deny the quorum until
    /// the next tick, while writes already succeed.
    fn publish_new_leader(&mut self) {
        let leader = self.replica.known_leader();
        if leader.is_some() && leader != self.published_leader {
            self.publish_status(self.replica.status());
        }
    }

    /// Publishes the replica's status to other threads and logs leader changes.
    fn publish_status(&mut self, status: ReplicaStatus) {
        self.shared.published.set_health(self.replica.health());
        *self.shared.published.silent_sessions.lock() = self.replica.silent_sessions();

        let mut published = self.shared.published.record_tick();
        let was_recovering = published.doubt.is_some();
        let leader_changed = self.published_leader != status.leader;
        if leader_changed {
            self.published_leader = status.leader;
            match status.leader {
                Some(leader) => info!("replica {leader} leads, in term {}", status.term),
                None => info!("no leader is known, in term {}", status.term),
            }
        }
        let is_recovering = status.doubt.is_some();
        let summary = |it: &ReplicaStatus| (it.term, it.quorum, it.dispute.is_some());
        let concerns_observers = leader_changed || summary(&published) != summary(&status);
        let has_lost_quorum = published.quorum && !status.quorum;
        *published = status;
        drop(published);

        if has_lost_quorum {
            self.shared.published.metrics.host.mounts.on_quorum_lost();
        }
        if concerns_observers {
            self.shared.queues.send_queues.announce_status();
        }
        if !is_recovering {
            self.refresh_fingerprint(was_recovering);
        }
    }

    /// Executes one set of effects. The order of the steps matters.
    fn execute(&mut self, effects: Effects) {
        self.is_busy |= effects.persist.is_some() || !effects.committed.is_empty();

        for event in effects.events {
            self.deliver_session_event(event);
        }
        // Extend leases first: a client that is granted a lock below checks its lease at once.
        self.extend_leases();
        self.send(effects.send);
        // The snapshot must be on disk before the log is reset to start after it.
        let restored = match effects.restore.map(|mark| self.install_snapshot(&mark)).transpose() {
            Ok(restored) => restored,
            Err(error) => {
                return self.shared.fail(format!("cannot store the leader's snapshot: {error}"));
            }
        };

        // Send now if followers have real work to do in parallel. Otherwise the messages leave
        // together with those that applying produces.
        if self.replica.leads()
            && (effects.persist.is_some() || effects.committed.len() > QUICK_APPLY_ENTRIES)
        {
            self.shared.services.peers.flush();
        }
        if let Some(persist) = effects.persist {
            let _ = self.shared.queues.persist.send(persist);
        }

        if let Some(tree) = restored {
            self.restore(tree);
        }
        if !effects.committed.is_empty() {
            self.apply(effects.committed);
        }
        if effects.wants_snapshot && self.snapshot_trigger.force() {
            self.start_snapshot();
        }

        // Answers leave before the queued messages, which may report that a kernel has them.
        wake_batch::run(|| {
            for (id, answer) in effects.answers {
                if let Some(Pending { done, submitted }) = self.pending.remove(&id) {
                    self.shared.record_answer(&answer, submitted);
                    done(answer);
                }
            }
        });
        self.shared.queues.send_queues.notify(effects.notices);
        for (id, answer) in effects.members {
            if let Some(reply) = self.pending_membership.remove(&id) {
                let _ = reply.send(answer);
            }
        }
        match effects.fatal {
            Some(Fatal::Broken(why)) => self.shared.fail(why),
            Some(Fatal::Newer(why)) => self.shared.fail_as_rejected(why),
            Some(Fatal::Removed) => self.shared.fail_as_rejected(format!(
                "{} was removed from the cluster, and cannot run on this data directory again; if \
                 the cluster has a healthy majority, start it with a new directory and --join",
                self.shared.config.name
            )),
            None => {}
        }
    }

    fn send(&self, messages: Vec<(ReplicaId, PeerMessage)>) {
        for (to, message) in messages {
            match message {
                PeerMessage::Snapshot { index, term, message } => {
                    snapshots::send(&self.shared, to, index, term, message);
                }
                message => self.shared.queue(to, message),
            }
        }
    }

    /// Applies committed entries to the tree, publishes them to observers and subscribers, and
    /// starts a snapshot if one is due.
    fn apply(&mut self, committed: Vec<Entry>) {
        let entries = committed.len() as u64;
        let bytes: u64 = committed.iter().map(|entry| entry.data.len() as u64).sum();
        let shared = Arc::clone(&self.shared);
        shared.queues.unsynced.update(&committed, self.replica.durable_index());
        let framed = shared.queues.send_queues.frame(&committed);
        let batch = {
            let mut tree = shared.tree.write();
            let batch = self.replica.apply(&mut tree, committed, &|tree, proposal| {
                shared.apply_hook.call(tree, proposal);
            });
            shared.history.record(&mut tree);
            self.deliver_session_events();
            batch
        };
        shared.published.metrics.record_batch(entries);
        let skip = self.replica.due_skip().cloned();
        shared.queues.send_queues.feed(self.replica.viewers.take_feeds());
        shared.queues.send_queues.publish(batch.last, framed.filter(|_| skip.is_none()));
        self.snapshot_trigger.add_changes(&batch.applied);
        self.publish(batch);
        if let Some(mark) = skip {
            self.skip_to(&mark);
        } else if self.snapshot_trigger.is_due(entries, bytes) {
            self.start_snapshot();
        }
    }

    /// Hands a copy-on-write clone of the tree to the snapshot thread.
    fn start_snapshot(&self) {
        self.shared.history.start_sync();
        let frozen = (self.replica.applied(), self.shared.tree.read().clone());
        let _ = self.shared.queues.snapshot_queue.send(frozen);
    }

    /// Installs the offered snapshot that Raft has accepted, and returns its tree.
    fn install_snapshot(&mut self, mark: &SnapshotMark) -> io::Result<Tree> {
        if let Some(tree) = self.skipped_tree.take() {
            assert_eq!(tree.zxid(), mark.index, "a skip is restored before any other input");
            return Ok(tree);
        }
        let position = self.offered_snapshots.iter().position(|arrived| arrived.is_at(mark));
        let position = position.expect("Raft only restores a snapshot that was offered to it");
        self.offered_snapshots.swap_remove(position).install()
    }

    /// Publishes an applied batch to the change feed.
    fn publish(&mut self, batch: Batch) {
        let is_membership_change = |change: &Change| matches!(change, Change::Members);
        if batch.reset
            || batch.applied.iter().any(|applied| applied.changes.iter().any(is_membership_change))
        {
            self.sync_membership();
        }
        let skipped_readers = self.mark_visible_if_unaffected(&batch);
        self.published = batch.last;
        self.shared.queues.feed.publish_past(batch, &skipped_readers);
    }

    /// Ends all session leases, fails pending and queued requests, and stops the helper threads.
    fn close(mut self) {
        self.clients.values().for_each(|seat| seat.lease.end());
        for (_, Pending { done, .. }) in self.pending.drain() {
            done(Err(Failure::Stopping));
        }
        self.shared.queues.feed.end();
        self.shared.queues.inbox.close();
        let mut late = Vec::new();
        while self.shared.queues.inbox.take(&mut late, None) == Taken::Items {
            late.drain(..).for_each(fail_job);
        }
        self.shared.queues.persist.close();
        self.shared.queues.snapshot_queue.close();
        self.shared.queues.send_queues.stop();
    }
}
