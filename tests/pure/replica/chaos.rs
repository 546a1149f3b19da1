//! Tests clusters under random faults, and replicas that receive invalid messages. Every run is
//! determined by a seed, which a failure prints.

use super::world::World;
use crate::support::seeds;
use keepfs::replica::{ClientId, Input, PeerMessage, ReplicaStatus};
use keepfs::tree::{Command, Create, Ino, NewNode, ReplicaId, SessionId};
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::BTreeMap;

/// A linear congruential generator.
struct Lcg(u64);

impl Lcg {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

fn create(name: String) -> Command {
    Command::Create(Create {
        parent: Ino::ROOT,
        name: name.into_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}

/// Performs one random event.
fn random_event(world: &mut World, dice: &mut Lcg) {
    let id = dice.roll(3) + 1;
    let running = world.nodes[&id].replica.is_some();
    let in_flight = world.wire.len() as u64;
    match dice.roll(200) {
        0..60 => world.tick(&[1, 2, 3]),
        60..120 => (0..=dice.roll(in_flight + 2)).for_each(|_| deliver_any(world, dice)),
        120..150 => world.stabilize(),
        150..170 if running => {
            world.submitted += 1;
            let command = create(format!("f{}", world.submitted));
            world.submit(id, world.submitted, command);
        }
        170..175 => {
            let packet = world.wire.remove(dice.roll(in_flight + 1) as usize);
            packet.into_iter().for_each(|packet| world.lose(packet));
        }
        175..178 => world.nodes.get_mut(&id).unwrap().slow = true,
        178..186 => {
            world.nodes.get_mut(&id).unwrap().slow = false;
            world.persist(id);
        }
        186 if running => world.crash(id),
        187..192 if !running => world.start(id),
        192 | 193 if running => world.snapshot(id),
        195 => drop(world.cut.insert((id, dice.roll(3) + 1))),
        196 => (1..=3).for_each(|other| world.cut.extend([(id, other), (other, id)])),
        197 => world.cut.clear(),
        _ => {}
    }
}

/// Picks a random link that has packets in flight, and delivers its oldest one.
fn deliver_any(world: &mut World, dice: &mut Lcg) {
    let index = dice.roll(world.wire.len().max(1) as u64) as usize;
    let link = world.wire.get(index).map(|packet| (packet.from, packet.to));
    world.deliver_one(|packet| Some((packet.from, packet.to)) == link);
}

/// Asserts that all replicas have the same state hash at the same index.
fn check_state_hashes(world: &World, digests: &mut BTreeMap<u64, u64>, seed: u64) {
    for node in world.nodes.values().filter(|node| node.replica.is_some()) {
        let (zxid, digest) = (node.tree.zxid(), node.tree.digest());
        let known = *digests.entry(zxid).or_insert(digest);
        assert_eq!(known, digest, "seed {seed}: trees differ at {zxid}");
    }
}

/// Asserts that no replica holds a lease on a session that the log has ended. That session's locks
/// may already belong to another.
fn check_session_leases(world: &World, seed: u64) {
    let running = || world.nodes.values().filter(|node| node.replica.is_some());
    for session in running().filter_map(|node| node.replica.as_ref()?.session(ClientId::OWN)) {
        for node in running().filter(|node| node.tree.zxid() >= session.0) {
            let alive = node.tree.session(session).is_some();
            assert!(alive, "seed {seed}: {session} has a valid lease but has ended in the log");
        }
    }
}

/// Returns the names whose creation was acknowledged in the trace `out`.
fn acknowledged(out: &str) -> Vec<String> {
    let created = out.lines().filter(|line| line.contains("Created"));
    let caller = |line: &str| line.split(['#', ' ']).nth(2).unwrap_or_default().to_owned();
    created.map(|line| format!("f{}", caller(line))).collect()
}

/// Runs `events` random events, heals the cluster, checks it, and returns the trace.
fn history(seed: u64, events: u64) -> String {
    let (mut world, mut dice) = (World::new(), Lcg(seed));
    (1..=3).for_each(|id| world.add(id, Some(3), true));
    let mut digests = BTreeMap::new();
    for _ in 0..25 {
        world.tick(&[1, 2, 3]);
        world.stabilize();
    }
    for _ in 0..events {
        random_event(&mut world, &mut dice);
        check_state_hashes(&world, &mut digests, seed);
        check_session_leases(&world, seed);
    }
    world.cut.clear();
    for id in 1..=3 {
        world.nodes.get_mut(&id).unwrap().slow = false;
        if world.nodes[&id].replica.is_none() {
            world.start(id);
        }
        world.persist(id);
    }
    for _ in 0..150 {
        world.tick(&[1, 2, 3]);
        world.stabilize();
        check_state_hashes(&world, &mut digests, seed);
    }
    let names = acknowledged(&world.out);
    for (id, node) in &world.nodes {
        assert!(node.replica.is_some(), "seed {seed}: replica {id} stopped:\n{}", world.out);
        assert_eq!(node.tree.zxid(), world.nodes[&1].tree.zxid(), "seed {seed}: {id} lags");
        for name in &names {
            let found = node.tree.lookup(Ino::ROOT, name.as_bytes());
            assert!(found.is_ok(), "seed {seed}: {name} was acknowledged but is missing on {id}");
        }
    }
    world.out
}

#[test]
fn random_faults_cause_no_loss_and_no_divergence() {
    let count = seeds::variable("SEEDS").unwrap_or(10);
    let counts = seeds::each(1..=count, |seed| acknowledged(&history(seed, 1500)).len());
    let acknowledged: usize = counts.iter().sum();
    assert!(acknowledged as u64 >= count * 10, "too few writes were acknowledged: {acknowledged}");
}

#[test]
fn a_seed_replays_the_same_history() {
    seeds::each([7], |seed| assert_eq!(history(seed, 800), history(seed, 800)));
}

const TYPES: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Returns a message of a random type with mostly invalid fields.
fn random_message(dice: &mut Lcg, from: u64, to: u64) -> Message {
    let number = |dice: &mut Lcg| match dice.roll(8) {
        0 => u64::MAX - dice.roll(3),
        1 => 0,
        _ => dice.roll(14),
    };
    let mut message = Message::default();
    message.set_msg_type(TYPES[dice.roll(19) as usize]);
    (message.from, message.to) = (from, to);
    message.term = 2 + dice.roll(4) * dice.roll(2);
    (message.log_term, message.index) = (number(dice), number(dice));
    (message.commit, message.commit_term) = (number(dice), number(dice));
    (message.reject_hint, message.request_snapshot) = (number(dice), number(dice));
    message.reject = dice.roll(2) == 0;
    for offset in 0..dice.roll(3) {
        let mut entry = Entry::default();
        let follows = dice.roll(4) > 0;
        entry.index = if follows { message.index.wrapping_add(offset + 1) } else { number(dice) };
        entry.term = if follows { message.term } else { number(dice) };
        message.mut_entries().push(entry);
    }
    message
}

/// Moves a message's numbers close to its receiver's, which few random messages are.
fn make_plausible(message: &mut Message, dice: &mut Lcg, receiver: &ReplicaStatus) {
    if dice.roll(4) == 0 {
        message.set_msg_type(MessageType::MsgAppend);
    }
    message.term = receiver.term + dice.roll(2);
    message.log_term = 1 + dice.roll(message.term);
    message.index = receiver.log_last.saturating_sub(dice.roll(2));
    message.commit = (receiver.commit + dice.roll(3)).saturating_sub(1);
    (message.reject_hint, message.request_snapshot) = (dice.roll(receiver.log_last + 1), 0);
    let (term, index) = (message.term, message.index);
    for (entry, index) in message.mut_entries().iter_mut().zip(index + 1..) {
        (entry.term, entry.index) = (term, index);
    }
}

/// How often a message changed its receiver's Raft state, and so got past the checks before it.
#[derive(Debug, Default)]
struct Accepted {
    terms: u32,
    appends: u32,
    commits: u32,
}

#[test]
fn random_peer_messages_cause_no_panic() {
    let all = seeds::each(0..300, send_random_messages);
    let sum = |count: fn(&Accepted) -> u32| all.iter().map(count).sum::<u32>();
    let sums = [sum(|it| it.terms), sum(|it| it.appends), sum(|it| it.commits)];
    assert!(sums.iter().all(|sum| *sum >= 10), "too few random messages reach Raft: {sums:?}");
}

fn send_random_messages(seed: u64) -> Accepted {
    let status = |world: &World, id| world.nodes[&id].replica.as_ref().map(|it| it.status());
    let mut accepted = Accepted::default();
    let (mut world, mut dice) = (World::new(), Lcg(seed));
    (1..=3).for_each(|id| world.add(id, Some(3), true));
    for _ in 0..25 {
        world.tick(&[1, 2, 3]);
        world.stabilize();
    }
    for _ in 0..60 {
        let (from, to) = (dice.roll(4) + 1, dice.roll(3) + 1);
        let (mut message, before) = (random_message(&mut dice, from, to), status(&world, to));
        if let Some(receiver) = before.as_ref().filter(|_| dice.roll(2) == 0) {
            make_plausible(&mut message, &mut dice, receiver);
        }
        let bytes = message.write_to_bytes().unwrap();
        let message = match dice.roll(12) {
            0 => PeerMessage::Raft(bytes[..bytes.len() / 2].to_vec()),
            1 => PeerMessage::KeepAliveAck { sessions: vec![SessionId(6)], sent: u64::MAX },
            2 => PeerMessage::Visible { zxid: u64::MAX },
            3 => PeerMessage::Leave { id: 1, member: ReplicaId(dice.roll(9)) },
            _ => PeerMessage::Raft(bytes.clone()),
        };
        let from = ReplicaId(from);
        if dice.roll(10) == 0 {
            world.step(to, Input::SnapshotArrived { from, message: bytes });
        } else {
            world.step(to, Input::Received { from, message });
        }
        if let (Some(before), Some(after)) = (before, status(&world, to)) {
            accepted.terms += u32::from(after.term != before.term);
            accepted.appends += u32::from(after.log_last != before.log_last);
            accepted.commits += u32::from(after.commit != before.commit);
        }
        if dice.roll(4) == 0 {
            world.tick(&[1, 2, 3]);
        }
    }
    accepted
}

/// Calls `deliver` with every message type, with each numeric field in turn set to a value that no
/// cluster can reach.
fn for_each_out_of_range(from: u64, to: u64, mut deliver: impl FnMut(Message)) {
    let fields: [fn(&mut Message, u64); 6] = [
        |message, number| message.term = number,
        |message, number| message.log_term = number,
        |message, number| message.index = number,
        |message, number| message.commit = number,
        |message, number| message.reject_hint = number,
        |message, number| message.mut_snapshot().mut_metadata().index = number,
    ];
    for kind in TYPES {
        for (power, set) in (41..64).flat_map(|power| fields.map(|set| (power, set))) {
            let mut message = Message::default();
            message.set_msg_type(kind);
            (message.from, message.to) = (from, to);
            (message.term, message.log_term, message.index) = (2, 2, 9);
            let metadata = message.mut_snapshot().mut_metadata();
            (metadata.index, metadata.term) = (9, 2);
            metadata.mut_conf_state().set_voters(vec![1, 2, 3]);
            set(&mut message, 1 << power);
            deliver(message);
        }
    }
}

#[test]
fn out_of_range_terms_and_indexes_are_ignored() {
    let mut world = World::new();
    (1..=3).for_each(|id| world.add(id, Some(3), true));
    let run = |world: &mut World| {
        for _ in 0..40 {
            world.tick(&[1, 2, 3]);
            world.stabilize();
        }
    };
    run(&mut world);
    for (from, to) in [(3, 1), (3, 2), (1, 2), (1, 3), (2, 1), (2, 3)] {
        for_each_out_of_range(from, to, |message| {
            let bytes = message.write_to_bytes().unwrap();
            let from = ReplicaId(from);
            let input = match message.get_msg_type() {
                MessageType::MsgSnapshot => Input::SnapshotArrived { from, message: bytes },
                _ => Input::Received { from, message: PeerMessage::Raft(bytes) },
            };
            world.step(to, input);
        });
    }
    run(&mut world);
    world.submit(1, 1, create("f1".to_owned()));
    run(&mut world);
    assert_eq!(acknowledged(&world.out), ["f1"], "{}", world.out);
    for (id, node) in &world.nodes {
        let status = node.replica.as_ref().expect("the replica is running").status();
        assert!(status.term < 100 && status.log_last < 100, "{id}: {status:?}");
    }
}
