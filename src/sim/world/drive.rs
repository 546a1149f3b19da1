//! The simulated driver: steps a host's replica and turns its effects into events.

use super::coherence::LEASE_REQUEST;
use super::observer_links::FIRST_BARRIER;
use super::stops::CLOSE_REQUEST;
use super::{Event, FIRST_DIRECT_REQUEST, Packet, World};
use crate::replica::{
    Answer, Batch, ClientId, Effects, IncarnationCheck, Input, PeerMessage, SessionEvent,
};
use crate::sim::env::bandwidth::{self, Route};
use crate::sim::env::disk::Snapshot;
use crate::sim::env::network::Delivery;
use crate::sim::host::Host;
use crate::sim::workload::Workload;
use crate::sim::workload::context::{Action, ClientContext, Request};
use crate::sim::workload::migrants::FIRST_MIGRANT_REQUEST;
use crate::sim::{MICROSECOND, MILLISECOND, WORK_IN_ONE_ENTRY};
use crate::tree::{Change, ReplicaId, Reply, Tree, Zxid};
use protobuf::Message as _;
use raft::eraftpb::Message;
use std::io::ErrorKind;

/// The trace gives only the size of a larger message.
const TRACED_BYTES_MAX: usize = 16 << 10;

impl World {
    /// Gives a replica one input, executes its effects, and starts a snapshot if one is due.
    pub fn step(&mut self, host: usize, input: Input) {
        if let Input::Barrier { id } = input {
            self.note_barrier(host, id);
        }

        let moment = self.hosts[host].read_clock(self.now);
        let Some(running) = &mut self.hosts[host].running else { return };
        running.ticker.is_busy |= !matches!(input, Input::Received { .. });
        running.replica.step(moment, input);
        self.drain_effects(host);
        if let Some(running) = &self.hosts[host].running
            && running.replica.doubt().is_none()
        {
            self.hosts[host].recovering = false;
        }
        if let Some(snapshot) = self.hosts[host].take_snapshot(self.settings.snapshot_every) {
            let boot = self.hosts[host].boot;
            let delay = self.rng.between(MILLISECOND, 300 * MILLISECOND);
            self.schedule(delay, Event::SnapshotWritten { host, boot, snapshot });
        }
    }

    /// Starts the barrier `id`. Returns whether its success gives the client a read lease.
    pub fn request_read_lease(&mut self, host: usize, client: ClientId, id: u64) -> bool {
        self.note_barrier(host, id);

        let moment = self.hosts[host].read_clock(self.now);
        let running = self.hosts[host].running.as_mut().expect("the replica runs");
        running.ticker.is_busy = true;
        running.replica.step(moment, Input::ReadLease { client, id });
        running.replica.grants_read_lease(client)
    }

    /// Ticks a replica if that is due, and executes its effects until it has no more.
    pub fn drain_effects(&mut self, host: usize) {
        let moment = self.hosts[host].read_clock(self.now);
        self.tick_if_due(host);

        loop {
            self.count_answers(host);
            let Some(running) = &mut self.hosts[host].running else { return };
            let Some(effects) = running.replica.ready(moment) else { break };
            running.ticker.is_busy |= effects.persist.is_some() || !effects.committed.is_empty();
            self.execute(host, effects);
        }

        self.close_superseded_links(host);
        self.note_session_lease(host);
        self.schedule_wake(host);
        self.schedule_tick(host);
    }

    /// Executes the effects in field order, as [`Effects`] requires.
    fn execute(&mut self, host: usize, effects: Effects) {
        for event in effects.events {
            self.session_event(host, event);
        }
        self.note_session_lease(host);
        for (to, message) in effects.send {
            self.send(host, to, message);
        }
        if let Some(job) = effects.persist {
            self.persist(host, job);
        }
        if let Some(mark) = effects.restore {
            self.restore(host, mark.index);
        }
        if !effects.committed.is_empty() {
            self.check_durability(host, &effects.committed);
            self.checker.committed(self.now, host, &effects.committed);
            self.observers.record(&effects.committed);
            let Some(running) = &mut self.hosts[host].running else { return };
            let batch =
                running.replica.apply(&mut running.tree, effects.committed, &|tree, proposal| {
                    self.zookeeper.before_apply(host, tree, proposal);
                });
            self.session_events(host);
            self.applied(host, batch);
        }
        for (id, answer) in effects.answers {
            self.answer(host, id, answer);
        }
        for (client, notice) in effects.notices {
            self.notify_observer(client, notice);
        }
        for (id, answer) in effects.members {
            self.trace.record(self.now, format_args!("h{host} answers {id}: {answer:?}"));
        }
        if let Some(reason) = effects.fatal {
            self.on_fatal(host, &reason.to_string());
        }
    }

    /// Passes an answer to whoever has made request `id`.
    fn answer(&mut self, host: usize, id: u64, answer: Answer) {
        self.trace.record(self.now, format_args!("h{host} answers {id}: {answer:?}"));
        self.check_barrier(host, id, &answer);

        match id {
            LEASE_REQUEST => return self.on_lease_answer(host, &answer),
            CLOSE_REQUEST => return self.on_session_closed(host),
            _ if self.zookeeper.take_answer(host, id, &answer) => return,
            FIRST_BARRIER.. => return self.answer_observer(host, id, &answer),
            FIRST_MIGRANT_REQUEST.. => return self.on_migrant_reply(id, &answer),
            _ => {}
        }

        if let Some(command) = self.awaiting.remove(&id)
            && let Ok(Reply::Session { session }) = answer
        {
            let request = Request::Change(Some(session), command);
            let boot = self.hosts[host].boot;
            return self.schedule(0, Event::Request { host, boot, id, request });
        }

        if id >= FIRST_DIRECT_REQUEST {
            self.answers.insert(id, answer);
            return;
        }

        self.counts.answered += u64::from(answer.is_ok());
        self.with_clients(host, |workload, context| workload.on_reply(id, answer, context));
        self.check_visibility(host);
    }

    fn applied(&mut self, host: usize, batch: Batch) {
        let Some(running) = &self.hosts[host].running else { return };
        let (zxid, digest) = (running.tree.zxid(), running.tree.digest());
        let (delay, boot) = (running.mount.delay, self.hosts[host].boot);
        self.trace.record(self.now, format_args!("h{host} applied {} {digest:016x}", batch.last));
        let max_level = self.hosts[host].program.level;
        self.checker.check_supported(self.now, host, max_level, zxid);
        self.counts.sessions_ended += self.checker.applied(self.now, host, zxid, digest, &batch);
        for change in batch.applied.iter().flat_map(|applied| &applied.changes) {
            if let Change::SessionMoved { session } = change {
                self.expiry.record_sign(*session, self.now);
            }
        }
        self.with_clients(host, |workload, context| workload.applied(&batch, context));
        self.start_new_members(host);
        let delay = self.rng.between(delay / 10, delay);
        self.schedule(delay, Event::Visible { host, boot, zxid: batch.last });
    }

    /// Delivers the session events caused by applied entries.
    fn session_events(&mut self, host: usize) {
        let Some(running) = &mut self.hosts[host].running else { return };
        for event in running.replica.take_session_events() {
            self.session_event(host, event);
        }
        self.note_session_lease(host);
    }

    fn session_event(&mut self, host: usize, event: SessionEvent) {
        self.trace.record(self.now, format_args!("h{host} session {event:?}"));
        let Some(running) = &mut self.hosts[host].running else { return };
        match event {
            SessionEvent::Opened(client, _) | SessionEvent::Lost(client, _)
                if client != ClientId::OWN => {}
            _ if !running.is_mounted => {}
            // The session has outlasted its lease.
            SessionEvent::Opened(_, session) if running.session == Some(session) => {}
            SessionEvent::Opened(_, session) => {
                running.session = Some(session);
                let kept = self.hosts[host].kept.take();
                self.note_session_lease(host);

                if kept.is_some_and(|kept| kept.session == session) {
                    self.trace.record(self.now, format_args!("h{host} has resumed its session"));
                    self.with_clients(host, |workload, context| workload.resume(context));
                } else {
                    self.with_clients(host, |workload, context| workload.session_changed(context));
                }
            }
            SessionEvent::Lost(_, session) => {
                if running.session == Some(session) {
                    running.session = None;
                }
                self.checker.locks.release_host(host);
                self.with_clients(host, |workload, context| workload.session_changed(context));
            }
        }
    }

    /// Runs `f` on the workload with a host's context, then schedules the clients' actions.
    pub fn with_clients(
        &mut self,
        host: usize,
        f: impl FnOnce(&mut Workload, &mut ClientContext<'_>),
    ) {
        let mut actions = Vec::new();
        if let Some(running) = self.hosts[host].running.as_ref().filter(|it| it.is_mounted) {
            let mut context = ClientContext {
                now: self.now,
                host,
                tree: &running.tree,
                session: running.session,
                leaving: self.hosts[host].leaving,
                rng: &mut self.rng,
                checker: &mut self.checker,
                actions: &mut actions,
            };
            f(&mut self.workload, &mut context);
        }
        for action in actions {
            self.do_action(host, action);
        }
    }

    fn do_action(&mut self, host: usize, action: Action) {
        match action {
            Action::Wake { client, turn, after } => {
                self.schedule(after, Event::Turn { client, turn })
            }
            Action::Submit { id, request } => {
                let boot = self.hosts[host].boot;
                let delay = self.rng.between(0, 100 * MICROSECOND);
                self.schedule(delay, Event::Request { host, boot, id, request });
            }
        }
    }

    pub fn submit_request(&mut self, host: usize, id: u64, request: Request) {
        self.counts.asked += 1;
        self.trace.record(self.now, format_args!("h{host} asks {id}: {request:?}"));
        match request {
            Request::Change(Some(session), command) => {
                self.step(host, Input::Submit { id, session, command });
            }
            Request::Change(None, command) => {
                self.awaiting.insert(id, command);
                self.step(host, Input::AwaitSession { client: ClientId::OWN, id });
            }
            Request::Barrier => self.step(host, Input::Barrier { id }),
        }
    }

    pub fn send(&mut self, from: usize, to: ReplicaId, message: PeerMessage) {
        self.check_departure(from, to, &message);
        let Some(to) = self.hosts.iter().position(|host| host.id == to) else { return };
        if let PeerMessage::Snapshot { index, message, .. } = message {
            return self.send_snapshot(from, to, index, message);
        }
        if let Some(links) = &mut self.bandwidth {
            let route = Route { from, to, is_urgent: message.is_urgent() };
            let bytes = message.weight() as u64;
            if links.send(route, bytes, Packet { from, to, sent_at: self.now, message }) {
                self.schedule(bandwidth::STEP, Event::Transmit);
            }
            return;
        }

        match self.network.delivery(&mut self.rng, self.now, from, to) {
            Delivery::Arrives(delays) => {
                for delay in delays {
                    let packet = Packet { from, to, sent_at: self.now, message: message.clone() };
                    self.schedule(delay, Event::Deliver(packet));
                }
            }
            Delivery::Lost => {}
            Delivery::Refused => {
                let boot = self.hosts[from].boot;
                self.schedule(0, Event::Refused { host: from, boot, peer: to });
            }
        }
    }

    pub fn transmit(&mut self) {
        let links = self.bandwidth.as_mut().expect("only they schedule this");
        let latency = links.latency;
        let sent = links.step();

        if !links.is_idle() {
            self.schedule(bandwidth::STEP, Event::Transmit);
        }
        sent.into_iter().for_each(|packet| self.schedule(latency, Event::Deliver(packet)));
    }

    pub fn deliver(&mut self, packet: Packet) {
        let Packet { from, to, .. } = packet;
        let raft = decode(&packet.message);
        let summary = match (&raft, packet.message.weight()) {
            (Some(raft), _) => summarize(raft),
            (None, bytes) if bytes > TRACED_BYTES_MAX => format!("{bytes} bytes"),
            (None, _) => format!("{:?}", packet.message),
        };
        self.trace.record(self.now, format_args!("h{from} > h{to} {summary}"));
        if !self.handshake(from, to) {
            return;
        }

        self.note_arrival(&packet, raft.as_ref());
        let message = packet.message;
        if let PeerMessage::KeepAlive { sessions, .. } = &message
            && self.is_newest_leader(to)
            && self.lists_member(to, from)
        {
            // A late one, from the replica that a session has left, renews nothing.
            let tree = &self.hosts[to].running.as_ref().expect("the leader runs").tree;
            let sender = self.hosts[from].id;
            for &session in sessions {
                if tree.session(session).is_some_and(|view| view.replica == sender) {
                    self.checker.record_keep_alive(self.now, session);
                }
            }
        }
        let from = self.hosts[from].id;
        self.step(to, Input::Received { from, message });
    }

    /// Returns whether `other` is in `host`'s member list. Keep-alives from removed replicas are
    /// ignored.
    fn lists_member(&self, host: usize, other: usize) -> bool {
        let running = self.hosts[host].running.as_ref();
        let id = self.hosts[other].id;
        running.is_some_and(|running| running.tree.members().iter().any(|m| m.id == id))
    }

    /// Simulates the handshake's incarnation checks. Returns whether `to` accepts messages from
    /// `from`.
    pub fn handshake(&mut self, from: usize, to: usize) -> bool {
        let (id, claimed) = (self.hosts[from].id, self.hosts[from].incarnation);
        if self.check_incarnation(to, from) == IncarnationCheck::Stranger
            || self.hosts[to].running.is_none()
        {
            return false;
        }
        match self.check_incarnation(from, to) {
            IncarnationCheck::Known => true,
            IncarnationCheck::First => {
                self.hosts[to].seen_incarnations.insert(id, claimed);
                self.step(to, Input::Met { peer: id, incarnation: claimed });
                true
            }
            IncarnationCheck::Stranger => false,
        }
    }

    /// Returns the result of host `to` checking the incarnation of `peer`.
    fn check_incarnation(&self, peer: usize, to: usize) -> IncarnationCheck {
        let (peer, to) = (&self.hosts[peer], &self.hosts[to]);
        let members = to.running.as_ref().map_or(&[][..], |running| running.tree.members());
        let listed =
            members.iter().find(|member| member.id == peer.id).map_or(0, |m| m.incarnation);
        let met = to.seen_incarnations.get(&peer.id).copied().unwrap_or_default();
        IncarnationCheck::of(if listed != 0 { listed } else { met }, peer.incarnation)
    }

    /// Returns whether `host` is the leader of the highest term on any running host.
    pub(super) fn is_newest_leader(&self, host: usize) -> bool {
        let status = |host: &Host| host.running.as_ref().map(|running| running.replica.status());
        let newest = self.hosts.iter().filter_map(status).map(|status| status.term).max();
        status(&self.hosts[host])
            .is_some_and(|status| status.role == "leader" && Some(status.term) == newest)
    }

    pub fn snapshot_written(&mut self, host: usize, snapshot: Snapshot) {
        let mark = snapshot.mark.clone();
        self.trace.record(self.now, format_args!("h{host} has a snapshot at {}", mark.index));
        self.counts.snapshots_taken += 1;
        self.hosts[host].disk.keep_snapshot(snapshot);
        if let Some(running) = &mut self.hosts[host].running {
            running.snapshotting = false;
        }
        self.step(host, Input::SnapshotTaken { mark });
    }

    fn send_snapshot(&mut self, from: usize, to: usize, index: Zxid, message: Vec<u8>) {
        let snapshot = self.hosts[from].disk.snapshot(index);
        let fate = self.network.delivery(&mut self.rng, self.now, from, to);
        let snapshot = snapshot.filter(|_| matches!(fate, Delivery::Arrives(_)));
        let delay = self.rng.between(10 * MILLISECOND, 500 * MILLISECOND);
        self.schedule(delay, Event::SnapshotSent { from, to, message, snapshot });
    }

    pub fn snapshot_sent(
        &mut self,
        from: usize,
        to: usize,
        message: Vec<u8>,
        snapshot: Option<Snapshot>,
    ) {
        let snapshot = snapshot.filter(|_| self.hosts[to].running.is_some());
        let ok = snapshot.is_some();
        self.trace.record(self.now, format_args!("h{from} > h{to} snapshot, whole: {ok}"));
        if let Some(snapshot) = snapshot {
            let (host, boot) = (to, self.hosts[to].boot);
            let delay = self.rng.between(MILLISECOND, 100 * MILLISECOND);
            self.schedule(delay, Event::SnapshotStored { host, boot, from, message, snapshot });
        }
        let to = self.hosts[to].id;
        self.step(from, Input::SnapshotSent { to, ok });
    }

    fn restore(&mut self, host: usize, index: Zxid) {
        self.trace.record(self.now, format_args!("h{host} goes on from the snapshot at {index}"));
        self.counts.snapshots_restored += 1;
        let found = self.hosts[host].disk.snapshot(index);
        let Some(snapshot) = found else {
            let message = format!("h{host} restores a snapshot at {index}, which it does not have");
            return self.checker.violation(self.now, message);
        };
        let tree = Tree::read_snapshot(&mut &*snapshot.bytes, self.hosts[host].program.level);
        let Some(running) = &mut self.hosts[host].running else { return };
        match tree {
            Ok(tree) => {
                running.tree = tree;
                running.tree.limit_work(WORK_IN_ONE_ENTRY);
            }
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return self.on_fatal(host, &error.to_string());
            }
            Err(error) => {
                return self.checker.violation(self.now, format!("snapshot at {index}: {error}"));
            }
        }
        running.replica.restored(&running.tree);
        running.snapshot = index;
        self.session_events(host);
        let Some(running) = &self.hosts[host].running else { return };
        let (zxid, digest) = (running.tree.zxid(), running.tree.digest());
        self.checker.compare_digest(self.now, host, zxid, digest);
        self.with_clients(host, |workload, context| workload.restored(context));
    }
}

/// Returns `None` for a message that is not Raft's.
pub(super) fn decode(message: &PeerMessage) -> Option<Message> {
    let PeerMessage::Raft(bytes) = message else { return None };
    Some(Message::parse_from_bytes(bytes).expect("a replica encoded it"))
}

/// Returns a short description of a message for the trace.
fn summarize(raft: &Message) -> String {
    format!(
        "{:?} t{} i{} lt{} c{} e{}{}",
        raft.get_msg_type(),
        raft.term,
        raft.index,
        raft.log_term,
        raft.commit,
        raft.entries.len(),
        if raft.reject { " reject" } else { "" }
    )
}
