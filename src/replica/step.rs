//! Dispatches inputs and peer messages.

use super::clients::observers::InterestUpdate;
use super::consensus::patience::Patience;
use super::consensus::read_index::ReadRequest;
use super::consensus::{late_votes, probing};
use super::inbound::validate::{self, MessageVerdict};
use super::log::slabs;
use super::membership::Requester;
use super::membership::plan::MemberRequest;
use super::membership::recovery::{self, RecoveredTerm};
use super::{Failure, Health, Input, Moment, PeerMessage, Replica, SnapshotMark};
use crate::session::signals::Pledged;
use crate::session::{Client, ClientId};
use crate::tree::{Command, ReplicaId, SessionId, Tree, Zxid};
use crate::util::rules::Rule;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, ProgressState, SnapshotStatus};

impl Replica {
    /// Processes one input. The resulting work is returned by [`Replica::ready`].
    pub fn step(&mut self, now: Moment, input: Input) {
        self.advance_clock(now);
        if self.stopped {
            return;
        }

        self.dispatch(input, self.ctx.now.monotonic);
        self.observe_leader();
    }

    fn dispatch(&mut self, input: Input, now: u64) {
        match input {
            Input::Tick => self.tick(),
            Input::Received { from, message } => self.receive(from, message),
            Input::Submit { id, session, command } => self.on_submit(id, session, command),
            Input::Attach { client, name } => self.clients.attach(&self.ctx, client, &name),
            Input::AwaitSession { client, id } => {
                self.clients.await_session(&self.ctx, &mut self.outbox, client, id)
            }
            Input::EndSession { client, id } => {
                self.clients.end_session(&self.ctx, &mut self.outbox, client, id)
            }
            Input::Barrier { id } => self.on_barrier(id, false),
            Input::ReadLease { client, id } => self.on_read_lease(client, id),
            Input::InheritReadLeases => self.coherence.inherit_leases(now),
            Input::OutlastLease { client, outlasts } => {
                self.clients.set_outlasts_lease(client, outlasts)
            }
            Input::HastenKeepAlive { client } => self.clients.hasten_keep_alive(client),
            Input::FailPending => self.expire(true),
            Input::Downloading => self.monitor.record_download(now),
            Input::Progress { is_uploading, can_commit } => {
                self.on_progress(is_uploading, can_commit)
            }
            Input::Persisted { number } => self.persisted(number),
            Input::Visible { client, zxid } => self.coherence.record_local(client, zxid, now),
            Input::Watches { client, watches } => self.coherence.set_mount(client, watches),
            Input::ObserverCame { client, session, zxid } => {
                self.relay.add_observer(&self.ctx, &mut self.coherence, client, session, zxid)
            }
            Input::ObserverLeft { client } => {
                self.viewers.remove(client);
                self.relay.remove_observer(&mut self.coherence, client)
            }
            Input::Interest { client, id, as_of, marks } => {
                let update = InterestUpdate { client, id, as_of, marks };
                self.relay.on_interest(&self.ctx, &mut self.outbox, &mut self.coherence, update)
            }
            Input::Relay { client, mut proposals } => {
                proposals.retain(|proposal| !self.watermarks.take_report(proposal));
                self.relay.queue_proposals(&mut self.coherence, client, proposals);
            }
            Input::RelayKeepAlive { client, session, sent } => {
                self.relay.queue_keep_alive(&mut self.coherence, client, session, sent)
            }
            Input::SnapshotTaken { mark } => self.snapshot_taken(mark),
            Input::SnapshotArrived { from, message } => self.snapshot_arrived(from, &message),
            Input::SnapshotSent { to, ok } => {
                let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.ctx.raw.report_snapshot(to.0, status);
            }
            Input::Connected { peer } => self.on_connected(peer),
            Input::Unreachable { peer } => self.ctx.raw.report_unreachable(peer.0),
            Input::Deserted { peer } => self.on_peer_exited(peer),
            Input::Met { peer, incarnation } => self.members.record_incarnation(peer, incarnation),
            Input::AddMember { id, name, address, incarnation, level } => {
                let change = MemberRequest::Join { name, address, incarnation, level };
                self.members.request(Requester::Local { id }, change, now)
            }
            Input::TransferLeadership { id, to: member } => {
                self.members.request(Requester::Local { id }, MemberRequest::Lead { member }, now)
            }
            Input::RemoveMember { id, member } => {
                self.members.request(Requester::Local { id }, MemberRequest::Leave { member }, now)
            }
            Input::Resign => self.on_resign(),
        }
    }

    fn on_progress(&mut self, is_uploading: bool, can_commit: bool) {
        let now = self.ctx.now.monotonic;
        let moved_at = if is_uploading { Some(now) } else { self.monitor.downloaded_at() };

        if let Some(at) = moved_at {
            self.ctx.deadlines.record_progress(at);
        }

        // Entries also arrive while the leader hears nothing of this replica. One that has lost its
        // lease sends no keep-alives until it has caught up.
        let heard_until = match self.session(ClientId::OWN) {
            Some(_) => Some(self.clients.unanswered_since.unwrap_or(now)),
            None => self.is_catching_up().then_some(now),
        };
        if let Some(at) = heard_until.filter(|_| can_commit) {
            self.ctx.deadlines.record_quorum(at);
        }
    }

    /// Has the clients and observers repeat what may have been lost on its way to the leader. A
    /// leader that is unknown now may turn out to be the same as before.
    fn on_connected(&mut self, peer: ReplicaId) {
        let leader = self.ctx.leadership.leader;

        if leader.is_none_or(|leader| leader == peer) {
            self.clients.reconnected();
        }
        if leader == Some(peer) {
            self.relay.announce_peer(&mut self.outbox, peer);
        }
    }

    fn on_read_lease(&mut self, client: ClientId, id: u64) {
        let is_granted = self.coherence.grant_lease(client, self.ctx.now.monotonic);
        self.on_barrier(id, is_granted);
    }

    fn on_resign(&mut self) {
        self.coherence.stop_leasing();
        self.members.begin_resigning(&self.ctx);
        self.resign();
    }

    fn receive(&mut self, from: ReplicaId, message: PeerMessage) {
        if !self.inbound.admit(&self.ctx, from, &message) {
            return;
        }
        match message {
            PeerMessage::Raft(bytes) => self.receive_raft(from, bytes),
            // The driver holds this message until the snapshot's data has arrived.
            PeerMessage::Snapshot { .. } => {}
            PeerMessage::Forward(proposals) if self.ctx.leadership.is_local => {
                self.proposer.queue_forwarded(from, proposals)
            }
            // The sender retries once it knows the leader.
            PeerMessage::Forward(_) => {}
            PeerMessage::KeepAlive { sessions, sent } => self.on_keep_alive(from, sessions, sent),
            PeerMessage::KeepAliveAck { sessions, sent } => self.on_keep_alive_ack(&sessions, sent),
            PeerMessage::Clock { wall } => self.proposer.record_clock(&self.ctx, from, wall),
            PeerMessage::Visible { zxid } => self.on_visible(from, zxid),
            PeerMessage::Pledge { term, zxid } if Pledged::decode(term) == Pledged::Visible => {
                self.coherence.record_peer_entry(from, zxid)
            }
            PeerMessage::Pledge { .. }
            | PeerMessage::Stand { .. }
            | PeerMessage::Recall { .. }
            | PeerMessage::Discharge { .. } => {}
            PeerMessage::Digest { zxid, digest } => {
                self.divergence.on_digest(&self.ctx, &mut self.outbox, from, zxid, digest);
                self.check_divergence();
            }
            PeerMessage::Join { id, name, address, incarnation, level } => {
                self.members.on_peer_request(
                    &self.ctx,
                    from,
                    id,
                    MemberRequest::Join { name, address, incarnation, level },
                )
            }
            PeerMessage::Lead { id, member } => {
                self.members.on_peer_request(&self.ctx, from, id, MemberRequest::Lead { member })
            }
            PeerMessage::Leave { id, member } => {
                self.members.on_peer_request(&self.ctx, from, id, MemberRequest::Leave { member })
            }
            PeerMessage::MemberAnswer { id, result } => {
                self.members.on_leader_answer(&self.ctx, &mut self.outbox, id, result)
            }
            PeerMessage::Removed => self.members.on_dismissed(&self.ctx, &mut self.outbox),
            PeerMessage::AskLog { process } => {
                recovery::on_log_query(&self.ctx, &mut self.outbox, &self.members, from, process)
            }
            PeerMessage::Log { process, term, log_term, index } => {
                self.on_log_reply(from, process, term, (log_term, index))
            }
            PeerMessage::MayStop { applied } => {
                self.members.on_may_stop(&self.ctx, &mut self.outbox, from, applied)
            }
            PeerMessage::LeaderLost { term, log_term, index } => {
                self.failover.on_failure_report(&self.ctx, from, term, (log_term, index));
                self.tick_failover();
            }
        }
    }

    fn on_log_reply(&mut self, from: ReplicaId, process: u64, term: u64, end: (u64, u64)) {
        if self.recovery.is_none() && self.health() == Health::default() {
            self.detour.on_reply(&self.ctx, &mut self.outbox, &self.inbound, from);
        }

        if let Some(recovered) =
            self.recovery.on_log_reply(&self.ctx, &self.inbound, from, process, term, end)
        {
            self.adopt_term(recovered);
        }
    }

    fn on_visible(&mut self, from: ReplicaId, zxid: Zxid) {
        self.coherence.record_peer(from, zxid);
        self.monitor.record_peer(&self.ctx, from, zxid);
        probing::on_applied(&mut self.ctx.raw.raft, from.0, zxid);
    }

    /// Renews sessions on the leader. The acknowledgment waits until a quorum has confirmed its
    /// leadership.
    fn on_keep_alive(&mut self, from: ReplicaId, mut sessions: Vec<SessionId>, sent: u64) {
        if !self.ctx.leadership.is_local {
            return;
        }
        self.sessions.renew_all(from, &mut sessions, self.ctx.now.monotonic);
        if !Rule::KeepAlivesAwaitRound.holds() {
            self.ack_keep_alive(from, sessions, sent);
        } else if !sessions.is_empty() {
            self.reads.push(ReadRequest::KeepAlive { from, sessions, sent });
        }
    }

    fn receive_raft(&mut self, from: ReplicaId, bytes: Vec<u8>) {
        let message = match slabs::parse(bytes) {
            Ok(message) => message,
            Err(error) => return self.inbound.ignore(&self.ctx, from, &error.to_string()),
        };
        if self.members.dismiss_if_removed(&self.ctx, &mut self.outbox, from, &message) {
            return;
        }
        if self.bootstrap.is_done()
            && !self.members.counts_toward_quorum(from)
            && validate::counts_toward_quorum(&message)
        {
            return ::log::debug!(
                "ignoring a response from replica {from}: its incarnation is not recorded yet"
            );
        }
        self.validate_and_step(from, message);
    }

    fn validate_and_step(&mut self, from: ReplicaId, message: Message) {
        if let Some(reason) = self.recovery.forbids(&message) {
            return ::log::debug!("ignoring a message from replica {from}: {reason}");
        }
        if !message.entries.is_empty()
            && message.get_msg_type() == MessageType::MsgAppend
            && self.persistence.is_full(self.ctx.now.monotonic)
        {
            return ::log::debug!("ignoring entries from replica {from}: the disk has stalled");
        }

        if late_votes::is_old_pre_vote(&self.ctx.raw.raft, &message)
            || late_votes::is_early_pre_vote(self.persistence.term_is_durable(), &message)
        {
            return;
        }

        self.learn_of_skip(&message);
        let writing = self.persistence.has_outstanding_jobs();
        let verdict = self.inbound.validate(&self.ctx, writing, from, &message);
        let is_late = self.campaign.is_late(&self.ctx.raw.raft, &message);
        match verdict {
            MessageVerdict::Step if writing && is_late => self.inbound.defer_vote(from, message),
            verdict => self.act_on_verdict(verdict, from, message),
        }
    }

    fn act_on_verdict(&mut self, verdict: MessageVerdict, from: ReplicaId, message: Message) {
        match verdict {
            MessageVerdict::Step => self.step_raft(message),
            MessageVerdict::Defer => self.inbound.defer_vote(from, message),
            MessageVerdict::Ignore(reason) => self.inbound.ignore(&self.ctx, from, reason),
            MessageVerdict::Fatal(reason) => self.outbox.fail(reason),
        }
    }

    pub(super) fn step_raft(&mut self, mut message: Message) {
        if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat) {
            self.failover.on_leader_message(message.term);
            if message.term >= self.ctx.raw.raft.term {
                self.patience = Patience::new(message.term);
            }
        }
        if message.get_msg_type() == MessageType::MsgRequestPreVote {
            self.detour.on_vote_request(&self.ctx, &mut self.outbox, ReplicaId(message.from));
        }
        self.coherence.peer_leases.on_message(&message, self.ctx.now.monotonic);
        self.context_serials.append_to_request(&self.ctx.raw.raft, &mut message);
        let Some(message) = self.early_commit.intercept(&self.ctx, message) else { return };
        self.campaign.before_step(&mut self.ctx.raw.raft, &message);
        probing::before_step(&mut self.ctx.raw.raft, &message);
        if let Err(error) = self.last_ack.step(&mut self.ctx.raw, message) {
            ::log::debug!("raft dropped a message: {error}");
        }
    }

    fn persisted(&mut self, number: u64) {
        let Some(number) = self.persistence.persisted(number) else { return };
        self.ctx.raw.on_persist_ready(number);
        if let Some(index) = self.persistence.take_restored()
            && index > self.ctx.raw.raft.raft_log.applied
        {
            self.ctx.raw.advance_apply_to(index);
        }
        self.evict();
        for (from, message) in self.inbound.take_deferred_votes() {
            self.validate_and_step(from, message);
        }
    }

    /// Evicts durable and applied entries from the log cache if it is full.
    pub(super) fn evict(&mut self) {
        let log = &self.ctx.raw.raft.raft_log;
        let done = log.persisted.min(log.applied);
        self.ctx.raw.mut_store().evict(done);
    }

    /// Compacts the log before `mark`. Keeps a tail, the entries that Raft has yet to hand out, and
    /// those needed by a follower that is receiving an older snapshot.
    fn snapshot_taken(&mut self, mark: SnapshotMark) {
        let receiving = self.ctx.raw.raft.prs().iter().filter_map(|(_, progress)| {
            let receives = progress.state == ProgressState::Snapshot && progress.recent_active;
            (receives && self.ctx.leadership.is_local).then_some(progress.pending_snapshot)
        });
        let keep = receiving.fold(self.ctx.raw.raft.raft_log.applied, u64::min);
        if let Some(index) = self.ctx.raw.mut_store().compact(mark, keep) {
            self.persistence.compact(index);
        }
    }

    fn snapshot_arrived(&mut self, from: ReplicaId, bytes: &[u8]) {
        match Message::parse_from_bytes(bytes) {
            Ok(message) if self.recovery.forbids(&message).is_some() => {}
            Ok(message) => {
                let verdict = self.inbound.validate_snapshot(&self.ctx, from, &message);
                self.act_on_verdict(verdict, from, message);
            }
            Err(error) => self.inbound.ignore(&self.ctx, from, &error.to_string()),
        }
    }

    /// Detects a leader change, resets per-leader state and schedules pending requests to be
    /// resent.
    pub(super) fn observe_leader(&mut self) {
        let now = self.ctx.now.monotonic;
        let previous = self.ctx.leadership;
        if !self.ctx.leadership.observe(&self.ctx.raw, now) {
            return;
        }
        self.reads.leader_changed();
        self.early_commit = Default::default();
        if self.ctx.leadership.leader.is_some() {
            self.campaign = Default::default();
        }
        if let Some(deposed) = self.failover.deposed_leader(&self.ctx, &self.inbound, previous) {
            self.coherence.on_peer_exited(deposed);
        }
        self.clients.leader_changed(self.ctx.leadership.leader.is_some());
        self.members.leader_changed();
        if self.ctx.leadership.is_local {
            self.sessions.elected(now);
        } else if previous.is_local {
            self.reads.drop_keep_alives();
            self.proposer.on_leadership_lost();
        }
    }

    /// Adds a client that has left another replica through [`Replica::depart`]. `tree` is this
    /// replica's tree.
    pub fn arrive(&mut self, now: Moment, id: ClientId, client: Client, tree: &Tree) {
        self.advance_clock(now);
        self.clients.resume(&self.ctx, &mut self.outbox, &mut self.coherence, id, client, tree);
    }

    /// Removes a client, with its pending requests, so that it can move to another replica with
    /// [`Replica::arrive`]. Returns `None` if the client is not attached.
    pub fn depart(&mut self, now: Moment, id: ClientId) -> Option<Client> {
        self.advance_clock(now);
        self.clients.detach(&self.ctx, &mut self.coherence, id)
    }

    /// Passes a keep-alive of local clients or observers to the leader, if there is one.
    pub(super) fn send_keep_alive(&mut self, sessions: Vec<SessionId>, sent: u64) {
        match self.ctx.leadership.leader {
            // These clients would never learn of a grant, so their sessions must expire.
            _ if self.health().cannot_apply => {}
            Some(leader) if leader == self.ctx.config.id => {
                self.on_keep_alive(leader, sessions, sent)
            }
            Some(leader) => self.outbox.send(leader, PeerMessage::KeepAlive { sessions, sent }),
            None => {}
        }
    }

    /// Passes a keep-alive acknowledgment to the sessions' clients and observers. `sent` is on
    /// this replica's clock.
    pub(super) fn on_keep_alive_ack(&mut self, sessions: &[SessionId], sent: u64) {
        self.clients.acknowledged(sessions, sent, self.ctx.now.monotonic);
        self.relay.forward_keep_alive_ack(&mut self.outbox, sessions, sent);
    }

    fn on_submit(&mut self, id: u64, session: SessionId, command: Command) {
        let admitted = if self.divergence.has_diverged() {
            Err(Failure::NoQuorum)
        } else {
            self.levels.check_command(&command)
        };
        if let Err(failure) = self.clients.submit(&self.ctx, id, session, command, admitted) {
            self.outbox.answer(id, Err(failure));
        }
    }

    fn on_barrier(&mut self, id: u64, is_lease: bool) {
        if self.clients.fails_fast(&self.ctx) {
            self.outbox.answer(id, Err(Failure::NoQuorum));
        } else {
            self.early_commit.start_barrier(&self.ctx, &mut self.reads, id, is_lease);
        }
    }

    /// Moves Raft to the term that rollback recovery has learned from the peers.
    pub(super) fn adopt_term(&mut self, recovered: RecoveredTerm) {
        let raft = &mut self.ctx.raw.raft;
        if raft.term < recovered.term {
            raft.become_follower(recovered.term, INVALID_ID);
        }
        if raft.vote == INVALID_ID && recovered.may_have_voted {
            // Treat the vote of this term as cast. Candidates retry in a later one.
            raft.vote = raft.id;
        }
    }

    /// Handles the exit of a peer's process, and starts a failover if it was the leader.
    fn on_peer_exited(&mut self, peer: ReplicaId) {
        self.inbound.mark_inactive(peer);
        self.coherence.on_peer_exited(peer);
        self.ctx.raw.report_unreachable(peer.0);
        if self.failover.start_if_leader(&self.ctx, peer) {
            self.tick_failover();
        }
    }
}
