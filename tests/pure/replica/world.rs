//! A single-threaded cluster of replicas with in-memory disks, one network and one clock. It
//! advances only when a test drives it.

use super::disk::{Disk, Reader};
use keepfs::replica::Notice;
use keepfs::replica::*;
use keepfs::session::Client;
use keepfs::tree::{Command, LEVEL, Member, NameKey, Program, ReplicaId, Reply, Tree, TreeLimits};
use raft::eraftpb::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};

pub const HEARTBEAT: u64 = 100_000_000;
pub const SECOND: u64 = 1_000_000_000;
/// The initial wall-clock time, in nanoseconds since the Unix epoch.
pub const EPOCH: u64 = 1_700_000_000 * SECOND;

pub struct Node {
    pub config: ReplicaConfig,
    /// `None` after a crash.
    pub replica: Option<Replica>,
    pub tree: Tree,
    pub disk: Arc<Mutex<Disk>>,
    /// Disk writes that are not yet durable.
    pub jobs: VecDeque<Persist>,
    /// Whether disk writes wait for [`World::persist`].
    pub slow: bool,
    /// Whether completed disk writes stay unreported until [`World::report`].
    pub silent: bool,
    durable: u64,
    starts: u64,
}

pub struct Packet {
    pub from: u64,
    pub to: u64,
    pub message: PeerMessage,
    /// The serialized tree, if the message is a snapshot.
    tree: Vec<u8>,
}

pub struct World {
    pub now: u64,
    pub nodes: BTreeMap<u64, Node>,
    pub wire: VecDeque<Packet>,
    /// Delayed packets. They survive a crash of their sender or receiver.
    pub delayed: VecDeque<Packet>,
    /// The links, as `(from, to)`, that drop all packets.
    pub cut: BTreeSet<(u64, u64)>,
    /// Seconds by which a replica's wall clock is ahead.
    pub clocks: BTreeMap<u64, u64>,
    /// Whether `out` includes messages and disk writes.
    pub trace: bool,
    pub out: String,
    leaders: BTreeMap<u64, (Option<ReplicaId>, u64)>,
    pub submitted: u64,
    /// Requests whose successful replies are not printed.
    pub quiet: BTreeSet<u64>,
    /// Commands that wait for a session, by request id.
    awaiting: BTreeMap<u64, Command>,
    /// Clients that have left one replica and not yet reached the next.
    pub migrating: BTreeMap<ClientId, Client>,
    /// What the replicas have told their observers.
    pub notices: Vec<(ClientId, Notice)>,
}

pub fn member(id: u64) -> Member {
    let (name, address) = (format!("n{id}"), format!("h{id}:1"));
    Member { id: ReplicaId(id), name, address, learner: false, incarnation: 1 }
}

fn config(id: u64, voters: Option<u64>) -> ReplicaConfig {
    let limits = TreeLimits { file_bytes: 1 << 20, tree_bytes: 1 << 30, inodes: 1 << 20 };
    ReplicaConfig {
        id: ReplicaId(id),
        incarnation: 1,
        program: Program::default(),
        name: format!("n{id}"),
        heartbeat: HEARTBEAT,
        election_timeout: SECOND,
        session_timeout: 9 * SECOND,
        op_timeout: 10 * SECOND,
        visibility_timeout: SECOND / 5,
        log: LogBounds { window_entries: 16, tail_entries: 8, ..LogBounds::default() },
        seed: id,
        with_session: false,
        doubtful: false,
        found: voters
            .map(|count| (7, (1..=count).map(member).collect(), limits, NameKey::new([1; 16]))),
    }
}

impl World {
    pub fn new() -> World {
        World {
            now: SECOND,
            nodes: BTreeMap::new(),
            wire: VecDeque::new(),
            delayed: VecDeque::new(),
            cut: BTreeSet::new(),
            clocks: BTreeMap::new(),
            trace: false,
            out: String::new(),
            leaders: BTreeMap::new(),
            submitted: 0,
            quiet: BTreeSet::new(),
            awaiting: BTreeMap::new(),
            migrating: BTreeMap::new(),
            notices: Vec::new(),
        }
    }

    pub fn add(&mut self, id: u64, voters: Option<u64>, with_session: bool) {
        let node = Node {
            config: ReplicaConfig { with_session, ..config(id, voters) },
            replica: None,
            tree: Tree::new(),
            disk: Arc::default(),
            jobs: VecDeque::new(),
            slow: false,
            silent: false,
            durable: 0,
            starts: 0,
        };
        self.nodes.insert(id, node);
        self.start(id);
    }

    fn moment(&self, id: u64) -> Moment {
        let ahead = self.clocks.get(&id).map_or(0, |secs| *secs) * SECOND;
        Moment { monotonic: self.now, wall: EPOCH + ahead + self.now }
    }

    /// Starts a replica from its disk, with the last four log entries cached in memory.
    pub fn start(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("the replica exists");
        node.starts += 1;
        node.config.seed = id + 1000 * node.starts;
        let mut disk = node.disk.lock().unwrap();
        disk.discard_conflicting_log();
        let recovered = Recovered {
            hard_state: disk.hard_state.clone(),
            snapshot: disk.snapshot.clone(),
            first: disk.entries.first().map_or(1, |entry| entry.index),
            last: disk.entries.last().map_or(0, |entry| entry.index),
            tail: disk.entries.iter().rev().take(4).rev().cloned().collect(),
        };
        node.tree = match disk.trees.get(&disk.snapshot.index) {
            Some(bytes) => Tree::read_snapshot(&mut bytes.as_slice(), LEVEL).unwrap(),
            None => Tree::new(),
        };
        drop(disk);
        let reader = Box::new(Reader(node.disk.clone()));
        match Replica::new(node.config.clone(), recovered, reader) {
            Ok(mut replica) => {
                replica.restored(&node.tree);
                node.replica = Some(replica);
            }
            Err(error) => writeln!(self.out, "{id}: does not start: {error}").unwrap(),
        }
        self.settle(id);
    }

    /// Crashes a replica, discarding its pending disk writes and its packets in flight.
    pub fn crash(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("the replica exists");
        (node.replica, node.slow, node.silent) = (None, false, false);
        node.jobs.clear();
        self.leaders.remove(&id);
        let in_flight = std::mem::take(&mut self.wire);
        let concerns = |packet: &Packet| packet.from == id || packet.to == id;
        let (lost, left): (Vec<_>, Vec<_>) = in_flight.into_iter().partition(concerns);
        self.wire = left.into();
        lost.into_iter().for_each(|packet| self.lose(packet));
    }

    /// Drops a packet. The sender of a snapshot is notified, as its own connection would fail.
    pub fn lose(&mut self, packet: Packet) {
        if let PeerMessage::Snapshot { .. } = packet.message {
            let to = ReplicaId(packet.to);
            self.step(packet.from, Input::SnapshotSent { to, ok: false });
        }
    }

    pub fn step(&mut self, id: u64, input: Input) {
        let now = self.moment(id);
        let node = self.nodes.get_mut(&id).expect("the replica exists");
        if let Some(replica) = &mut node.replica {
            replica.step(now, input);
            self.settle(id);
        }
    }

    /// Submits a command in the replica's own session, waiting for one if there is none.
    pub fn submit(&mut self, id: u64, caller: u64, command: Command) {
        self.submit_by(id, ClientId::OWN, caller, command);
    }

    /// Like [`World::submit`], in the session of `client`.
    pub fn submit_by(&mut self, id: u64, client: ClientId, caller: u64, command: Command) {
        let replica = self.nodes[&id].replica.as_ref();
        match replica.and_then(|replica| replica.session(client)) {
            Some(session) => self.step(id, Input::Submit { id: caller, session, command }),
            None => {
                self.awaiting.insert(caller, command);
                self.step(id, Input::AwaitSession { client, id: caller });
            }
        }
    }

    /// Detaches a client so that it can migrate to another replica.
    pub fn depart(&mut self, id: u64, client: ClientId) -> Option<Client> {
        let now = self.moment(id);
        let departed = self.nodes.get_mut(&id)?.replica.as_mut()?.depart(now, client);
        self.settle(id);
        departed
    }

    /// Attaches a migrating client to replica `id`.
    pub fn arrive(&mut self, id: u64, at: ClientId, client: Client) {
        let now = self.moment(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(replica) = node.replica.as_mut() else { return };
        replica.arrive(now, at, client, &node.tree);
        self.settle(id);
    }

    /// Executes the replica's effects until it has none left.
    fn settle(&mut self, id: u64) {
        let now = self.moment(id);
        while let Some(node) = self.nodes.get_mut(&id)
            && let Some(replica) = &mut node.replica
            && let Some(effects) = replica.ready(now)
        {
            self.execute(id, effects);
        }
        let node = &self.nodes[&id];
        if !node.slow && !node.jobs.is_empty() {
            self.persist(id);
        }
        self.show_leader_change(id);
    }

    fn execute(&mut self, id: u64, effects: Effects) {
        let Effects {
            events,
            send,
            persist,
            restore,
            committed,
            wants_snapshot,
            answers,
            notices,
            members,
            fatal,
        } = effects;
        self.notices.extend(notices);
        self.show_events(id, events);
        self.send(id, send);
        if let Some(job) = persist {
            if self.trace {
                writeln!(self.out, "{id}: persist {}", super::format::job(&job)).unwrap();
            }
            self.nodes.get_mut(&id).expect("running").jobs.push_back(job);
        }
        if let Some(mark) = restore {
            self.restore(id, mark);
        }
        self.apply(id, committed);
        if wants_snapshot {
            writeln!(self.out, "{id}: wants a snapshot").unwrap();
        }
        for (caller, answer) in answers {
            if let Some(command) = self.awaiting.remove(&caller)
                && let Ok(Reply::Session { session }) = answer
            {
                self.step(id, Input::Submit { id: caller, session, command });
                continue;
            }
            if self.quiet.contains(&caller) && answer.is_ok() {
                continue;
            }
            writeln!(self.out, "{id}: #{caller} {}", super::format::answer(&answer)).unwrap();
        }
        for (caller, answer) in members {
            writeln!(self.out, "{id}: #{caller} {}", super::format::members(&answer)).unwrap();
        }
        if let Some(why) = fatal {
            writeln!(self.out, "{id}: stops: {why}").unwrap();
            self.crash(id);
        }
    }

    fn restore(&mut self, id: u64, mark: SnapshotMark) {
        let node = self.nodes.get_mut(&id).expect("running");
        let bytes = node.disk.lock().unwrap().trees[&mark.index].clone();
        node.tree = Tree::read_snapshot(&mut bytes.as_slice(), LEVEL).unwrap();
        node.replica.as_mut().expect("running").restored(&node.tree);
        writeln!(self.out, "{id}: restores the tree at {}", mark.index).unwrap();
        self.show_session(id);
    }

    /// Prints the session events that applied entries caused.
    fn show_session(&mut self, id: u64) {
        let replica = self.nodes.get_mut(&id).and_then(|node| node.replica.as_mut());
        let events = replica.expect("running").take_session_events();
        self.show_events(id, events);
    }

    fn show_events(&mut self, id: u64, events: Vec<SessionEvent>) {
        for event in events {
            writeln!(self.out, "{id}: {}", super::format::session(event)).unwrap();
        }
    }

    fn apply(&mut self, id: u64, committed: Vec<Entry>) {
        let node = self.nodes.get_mut(&id).expect("running");
        let shown: Vec<String> = committed.iter().map(super::format::entry).collect();
        let replica = node.replica.as_mut().expect("running");
        let batch = replica.apply(&mut node.tree, committed, &|_, _| {});
        if self.trace && !shown.is_empty() {
            writeln!(self.out, "{id}: apply {} to {}", shown.join(" "), batch.last).unwrap();
        }
        self.show_session(id);
    }

    pub fn send(&mut self, from: u64, messages: Vec<(ReplicaId, PeerMessage)>) {
        for (ReplicaId(to), message) in messages {
            if self.trace
                && !matches!(message, PeerMessage::Visible { .. } | PeerMessage::Clock { .. })
            {
                writeln!(self.out, "{from}->{to} {}", super::format::message(&message)).unwrap();
            }
            let tree = match &message {
                PeerMessage::Snapshot { index, .. } => {
                    self.nodes[&from].disk.lock().unwrap().trees[index].clone()
                }
                _ => Vec::new(),
            };
            self.wire.push_back(Packet { from, to, message, tree });
        }
    }

    /// Completes all pending disk writes.
    pub fn persist(&mut self, id: u64) {
        let jobs = std::mem::take(&mut self.nodes.get_mut(&id).expect("the replica exists").jobs);
        let Some(number) = jobs.back().map(|job| job.number) else { return };
        for job in jobs {
            self.nodes[&id].disk.lock().unwrap().write(&job);
            self.send(id, job.after);
        }
        let node = self.nodes.get_mut(&id).expect("the replica exists");
        node.durable = number;
        if !node.silent {
            self.step(id, Input::Persisted { number });
        }
    }

    /// Reports the disk writes that completed while the disk was silent.
    pub fn report(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("the replica exists");
        node.silent = false;
        let number = node.durable;
        self.step(id, Input::Persisted { number });
    }

    /// Delivers the oldest packet that matches `filter`. Returns `false` if there is none.
    pub fn deliver_one(&mut self, filter: impl Fn(&Packet) -> bool) -> bool {
        let Some(at) = self.wire.iter().position(filter) else { return false };
        let Packet { from, to, message, tree } = self.wire.remove(at).expect("a valid index");
        let reachable = self.nodes.get(&to).is_some_and(|node| node.replica.is_some());
        let passes = reachable && !self.cut.contains(&(from, to));
        match message {
            PeerMessage::Snapshot { index, message, .. } => {
                if passes {
                    self.nodes[&to].disk.lock().unwrap().trees.insert(index, tree);
                    self.step(to, Input::SnapshotArrived { from: ReplicaId(from), message });
                }
                self.step(from, Input::SnapshotSent { to: ReplicaId(to), ok: passes });
            }
            message if passes => self.step(to, Input::Received { from: ReplicaId(from), message }),
            _ => {}
        }
        true
    }

    /// Delivers packets until none is in flight.
    pub fn stabilize(&mut self) {
        while self.deliver_one(|_| true) {}
    }

    /// Advances time by one heartbeat and ticks the replicas `ids`.
    pub fn tick(&mut self, ids: &[u64]) {
        self.now += HEARTBEAT;
        for id in ids {
            self.step(*id, Input::Tick);
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Takes a durable snapshot of the replica's tree.
    pub fn snapshot(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let mark = node.replica.as_ref().expect("the replica is running").applied();
        let mut bytes = Vec::new();
        node.tree.write_snapshot(&mut bytes).unwrap();
        let mut disk = node.disk.lock().unwrap();
        disk.trees.insert(mark.index, bytes);
        disk.snapshot = mark.clone();
        drop(disk);
        self.step(id, Input::SnapshotTaken { mark });
    }

    fn show_leader_change(&mut self, id: u64) {
        let Some(replica) = &self.nodes[&id].replica else { return };
        let status = replica.status();
        let current = (status.leader, status.term);
        let old = self.leaders.insert(id, current);
        if old.map(|old| old.0) == Some(current.0) && (old == Some(current) || current.0.is_none())
        {
            return;
        }
        match current.0 {
            Some(leader) if leader.0 == id => {
                writeln!(self.out, "{id}: leads term {}", status.term).unwrap()
            }
            Some(leader) => {
                writeln!(self.out, "{id}: follows {leader} in term {}", status.term).unwrap()
            }
            None if old.is_some() => writeln!(self.out, "{id}: knows no leader").unwrap(),
            None => {}
        }
    }
}
