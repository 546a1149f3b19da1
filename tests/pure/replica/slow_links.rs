//! Replicas on long and on slow links: how many message hops a change takes, when a follower may
//! commit before its leader, and how often large data is sent.

use super::commands::run;
use super::world::World;
use keepfs::replica::{ClientId, Input, Notice, PeerMessage};
use keepfs::tree::{Command, Ino, ReplicaId, Write, WritePosition, Zxid};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::collections::VecDeque;

/// The one-way latency in nanoseconds.
const HOP: u64 = 10_000_000;
const LARGE: usize = 20_000;

fn script(world: &mut World, lines: &[&str]) {
    lines.iter().for_each(|line| run(world, line));
}

/// Advances time by one hop and delivers the messages now in flight.
fn hop(world: &mut World) {
    world.now += HOP;
    for _ in 0..world.wire.len() {
        world.deliver_one(|_| true);
    }
}

/// Returns a cluster with one file. Replica 1 leads and has measured the round-trip time.
fn distant_cluster(voters: u64) -> World {
    let mut world = World::new();
    script(&mut world, &[&format!("cluster {voters} sessions"), "campaign 1", "run 3"]);
    run(&mut world, "create 1 file");
    while !world.wire.is_empty() {
        hop(&mut world);
    }
    assert!(is_answered(&world, 1, world.submitted), "{}", world.out);
    world
}

fn is_answered(world: &World, id: u64, request: u64) -> bool {
    let answer = format!("{id}: #{request} ");
    let line = world.out.lines().find(|line| line.starts_with(&answer));
    assert!(line.is_none_or(|line| !line.contains("fails")), "{line:?}");
    line.is_some()
}

fn applied(world: &World, id: u64) -> Zxid {
    world.nodes[&id].tree.zxid()
}

/// Appends `length` bytes to the file through replica `id`, and returns the request id.
fn write(world: &mut World, id: u64, length: usize) -> u64 {
    let ino = world.nodes[&id].tree.lookup(Ino::ROOT, b"file").unwrap();
    let data = vec![7; length].into();
    let write = Write { ino, place: WritePosition::End, data, clear_set_id: false };
    world.submitted += 1;
    world.submit(id, world.submitted, Command::Write(write));
    world.submitted
}

/// Counts the hops of a write while each replica has a reader that is one round trip away, as an
/// observer is.
fn hops_of_a_write(voters: u64, writer: u64) -> usize {
    let (mut world, client) = (distant_cluster(voters), ClientId(9));
    for id in world.ids() {
        world.step(id, Input::Watches { client, watches: true });
    }
    let request = write(&mut world, writer, 8);
    let mut history: VecDeque<Vec<Zxid>> = VecDeque::new();
    for hops in 1..20 {
        hop(&mut world);
        history.push_back(world.ids().into_iter().map(|id| applied(&world, id)).collect());
        if history.len() > 2 {
            for (id, zxid) in (1..).zip(history.pop_front().unwrap()) {
                world.step(id, Input::Visible { client, zxid });
            }
        }
        if is_answered(&world, writer, request) {
            return hops;
        }
    }
    panic!("no answer:\n{}", world.out);
}

#[test]
fn a_write_that_observers_read_takes_two_round_trips_on_the_leader_and_three_on_a_follower() {
    assert_eq!([hops_of_a_write(3, 1), hops_of_a_write(3, 2)], [4, 6]);
}

#[test]
fn with_five_voters_followers_wait_for_the_leaders_commit() {
    assert_eq!([hops_of_a_write(5, 1), hops_of_a_write(5, 2)], [6, 7]);
}

#[test]
fn a_follower_commits_early_only_when_both_disks_have_the_entry() {
    for slow in [1, 2] {
        let mut world = distant_cluster(3);
        let before = applied(&world, 2);
        script(&mut world, &[&format!("slow {slow}"), "create 1 new", "deliver 1->2"]);
        assert_eq!(world.nodes[&2].replica.as_ref().unwrap().status().commit, before);
        script(&mut world, &[&format!("persist {slow}"), "deliver 1->2"]);
        assert_eq!([applied(&world, 1), applied(&world, 2)], [before, before + 1]);
    }
}

/// Returns a cluster in which replica 2 has applied an entry that the leader does not know to be
/// committed, and that replica 3 lacks. The entry is durable on the leader.
fn with_a_follower_ahead() -> World {
    let mut world = distant_cluster(3);
    script(&mut world, &["create 1 new", "deliver 1->2", "drop 1->3", "cut 2"]);
    assert!(applied(&world, 2) > applied(&world, 1));
    world
}

/// C3: a barrier covers entries that only a follower knows to be committed.
#[test]
fn a_barrier_waits_for_what_a_follower_has_committed_early() {
    for caller in [1, 3] {
        let mut world = with_a_follower_ahead();
        script(&mut world, &["slow 3", &format!("barrier {caller}"), "run 2"]);
        let barrier = world.submitted;
        assert!(!is_answered(&world, caller, barrier), "{}", world.out);
        script(&mut world, &["fast 3", "persist 3", "stabilize"]);
        assert!(is_answered(&world, caller, barrier), "{}", world.out);
        assert_eq!(applied(&world, caller), applied(&world, 2));
    }
}

#[test]
fn an_early_commit_survives_the_loss_of_either_copy() {
    for (lost, lines) in [(1, &["crash 1", "heal"][..]), (2, &["crash 2", "crash 1", "start 1"])] {
        let mut world = with_a_follower_ahead();
        script(&mut world, lines);
        run(&mut world, "run 60");
        assert!(world.nodes[&3].tree.lookup(Ino::ROOT, b"new").is_ok(), "without {lost}");
    }
}

#[test]
fn a_new_session_is_applied_on_the_leader_first() {
    let mut world = distant_cluster(3);
    let before = applied(&world, 2);
    script(&mut world, &["attach 2 5", "tick 2 1", "deliver 2->1", "create 1 new", "deliver 1->2"]);
    assert_eq!(world.nodes[&2].replica.as_ref().unwrap().status().log_last, before + 2);
    assert_eq!(applied(&world, 2), before);
}

fn is_urgent(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft(bytes) => matches!(
            Message::parse_from_bytes(bytes).unwrap().get_msg_type(),
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
        ),
        other => matches!(other, PeerMessage::KeepAlive { .. } | PeerMessage::KeepAliveAck { .. }),
    }
}

/// Lets heartbeats pass while only urgent messages get from one replica to the other. Then delivers
/// the rest, and returns the number of large messages among them.
fn copies_on_a_stalled_link(world: &mut World, from: u64, to: u64) -> usize {
    for _ in 0..25 {
        world.tick(&world.ids());
        while let Some(next) = world.wire.front() {
            if (next.from, next.to) == (from, to) && !is_urgent(&next.message) {
                world.delayed.extend(world.wire.pop_front());
            } else {
                world.deliver_one(|_| true);
            }
        }
    }
    world.wire.append(&mut world.delayed);
    let mut copies = 0;
    while let Some(next) = world.wire.front() {
        copies += usize::from((next.from, next.to) == (from, to) && next.message.weight() > LARGE);
        world.deliver_one(|_| true);
    }
    copies
}

#[test]
fn a_large_entry_is_sent_once_to_a_follower_that_is_being_probed() {
    let mut world = distant_cluster(3);
    world.step(1, Input::Unreachable { peer: ReplicaId(2) });
    write(&mut world, 1, LARGE);
    assert_eq!(copies_on_a_stalled_link(&mut world, 1, 2), 1);
    assert_eq!(applied(&world, 2), applied(&world, 1));
}

#[test]
fn a_large_proposal_is_forwarded_once_whichever_direction_is_slow() {
    for (from, to) in [(2, 1), (1, 2)] {
        let mut world = distant_cluster(3);
        let request = write(&mut world, 2, LARGE);
        assert_eq!(copies_on_a_stalled_link(&mut world, from, to), 1, "from {from}");
        assert!(is_answered(&world, 2, request), "{}", world.out);
    }
}

#[test]
fn a_large_proposal_that_was_lost_is_forwarded_again() {
    let mut world = distant_cluster(3);
    let request = write(&mut world, 2, LARGE);
    script(&mut world, &["drop 2->1", "run 9"]);
    assert!(!is_answered(&world, 2, request));
    run(&mut world, "run 2");
    assert!(is_answered(&world, 2, request), "{}", world.out);
    let tree = &world.nodes[&1].tree;
    let file = tree.lookup(Ino::ROOT, b"file").unwrap();
    assert_eq!(tree.attributes(file).unwrap().size, LARGE as u64);
}

#[test]
fn a_lost_proposal_is_applied_once_as_soon_as_the_connection_is_back() {
    for (length, is_lost) in [(8, true), (8, false), (LARGE, true), (LARGE, false)] {
        let mut world = distant_cluster(3);
        let observer = ClientId(9);
        world.step(2, Input::ObserverCame { client: observer, session: None, zxid: None });
        let request = write(&mut world, 2, length);

        if is_lost {
            run(&mut world, "drop 2->1");
            world.step(2, Input::Connected { peer: ReplicaId(3) });
            world.stabilize();
            assert!(!is_answered(&world, 2, request));
        }
        world.step(2, Input::Connected { peer: ReplicaId(1) });
        world.stabilize();

        let tree = &world.nodes[&1].tree;
        let file = tree.lookup(Ino::ROOT, b"file").unwrap();
        assert_eq!(tree.attributes(file).unwrap().size, length as u64);
        assert!(world.notices.contains(&(observer, Notice::PeerUp(ReplicaId(1)))));
    }
}

#[test]
fn progress_lengthens_no_wait_of_a_replica_that_is_not_heard() {
    let mut world = distant_cluster(3);
    script(&mut world, &["cut 2->1", "cut 2->3"]);

    // The first request is made under a lease, and the second after its end.
    for (id, request) in [
        (1001, Input::Barrier { id: 1001 }),
        (1002, Input::AwaitSession { client: ClientId::OWN, id: 1002 }),
    ] {
        world.step(2, request);

        let until = world.now + 10_300_000_000;
        while world.now < until {
            world.step(2, Input::Progress { is_uploading: true, can_commit: true });
            world.tick(&[1, 2, 3]);
            world.stabilize();
        }
        assert!(world.out.contains(&format!("2: #{id} fails")), "{}", world.out);
        script(&mut world, &["run 20"]);
    }
}
