//! Tests clusters in which some disks complete no write.

use super::commands::run;
use super::world::World;
use keepfs::replica::ReplicaStatus;
use keepfs::tree::{Command, Ino, ReplicaId, Write, WritePosition};

/// Returns a cluster of three, led by replica 1 in term 2, with a file whose inode is 16.
fn cluster() -> World {
    let mut world = World::new();
    play(&mut world, "cluster 3 sessions; campaign 1; run 3; create 1 f; run 2");
    world
}

fn play(world: &mut World, script: &str) {
    script.split(';').for_each(|line| run(world, line));
}

fn status(world: &World, id: u64) -> ReplicaStatus {
    world.nodes[&id].replica.as_ref().unwrap().status()
}

/// Asserts that a request on replica `id` succeeds while the clock stands still.
fn assert_answered_at_once(world: &mut World, verb: &str, id: u64) {
    world.out.clear();
    play(world, &format!("{verb} {id} 16; stabilize"));

    let answer = format!("{id}: #{} ", world.submitted);
    assert!(world.out.contains(&answer) && !world.out.contains("fails"), "{answer}{}", world.out);
}

/// F1, C1: a write waits for the disks of a majority only, and is visible on all replicas.
#[test]
fn no_request_waits_for_one_disk_of_three() {
    for (sick, writer) in [(1, 1), (1, 2), (3, 1), (3, 2), (3, 3)] {
        let mut world = cluster();
        play(&mut world, &format!("slow {sick}"));

        // More than Raft's window of unacknowledged appends.
        for _ in 0..600 {
            assert_answered_at_once(&mut world, "write", writer);
            assert_eq!(status(&world, sick).applied, status(&world, writer).applied);
        }
        assert_answered_at_once(&mut world, "barrier", writer);
    }
}

#[test]
fn a_lost_append_is_repaired_without_the_followers_disk() {
    let mut world = cluster();
    play(&mut world, "slow 3; write 1 16; stabilize; cut 1->3; write 1 16; stabilize; heal");
    play(&mut world, "write 1 16; stabilize; run 1");

    assert_eq!(status(&world, 3).applied, status(&world, 1).applied);
    assert_answered_at_once(&mut world, "write", 3);
}

#[test]
fn a_stalled_leader_hands_over_loses_its_session_and_rejoins() {
    let mut world = cluster();
    let sessions = [1, 2, 3].map(|id| status(&world, id).session.unwrap());

    play(&mut world, "slow 1; write 2 16; run 22");
    assert!(matches!(status(&world, 2).leader, Some(ReplicaId(2 | 3))), "{}", world.out);

    play(&mut world, "write 2 16; run 120");
    assert!(!status(&world, 1).quorum);
    let is_open = sessions.map(|session| world.nodes[&2].tree.session(session).is_some());
    assert_eq!(is_open, [false, true, true]);
    assert_answered_at_once(&mut world, "write", 2);

    play(&mut world, "fast 1; run 20");
    assert!(status(&world, 1).quorum);
    assert_eq!(status(&world, 1).term, 3);
    assert_answered_at_once(&mut world, "write", 1);
}

#[test]
fn disks_that_stall_and_resume_at_about_the_same_time_change_nothing() {
    let mut world = cluster();
    world.out.clear();

    play(&mut world, "slow 1; write 2 16; run 12; slow 2; slow 3; write 3 16; run 300");
    play(&mut world, "fast 2; fast 3; run 4; fast 1; run 30");

    assert!(!world.out.contains("session") && !world.out.contains("term"), "{}", world.out);
    assert_answered_at_once(&mut world, "write", 3);
}

#[test]
fn a_stalled_follower_buffers_a_bounded_backlog_and_then_drops_out() {
    let mut world = cluster();
    play(&mut world, "slow 3; write 1 16; run 11");

    let data = vec![7; 1 << 20].into();
    let write = Write { ino: Ino(16), place: WritePosition::Replace(0), data, clear_set_id: false };
    for caller in 1000..1080 {
        world.submit(1, caller, Command::Write(write.clone()));
        play(&mut world, "run 1");
    }
    let queued = world.nodes[&3].jobs.iter().flat_map(|job| &job.entries);
    assert_eq!(queued.map(|entry| entry.data.len()).sum::<usize>() >> 20, 64);
    assert!(!status(&world, 3).quorum);

    play(&mut world, "fast 3; run 5");
    assert_answered_at_once(&mut world, "write", 3);
}

#[test]
fn a_replica_recovers_from_a_snapshot_that_is_ahead_of_its_log() {
    for end in ["crash 3; start 3", "fast 3"] {
        let mut world = cluster();
        play(&mut world, "slow 3; fill 1 40; snapshot 3; write 1 16; stabilize");
        assert!(status(&world, 3).snapshot > 40);

        play(&mut world, &format!("{end}; run 10; digests 1"));
        assert!(world.out.contains("all trees equal"), "{}", world.out);
        assert_answered_at_once(&mut world, "write", 3);
    }
}

#[test]
fn a_lost_acknowledgment_is_repeated_although_commit_notices_get_none() {
    let mut world = cluster();
    play(&mut world, "cut 3->1; write 1 16; stabilize; heal; run 1");

    let leader = status(&world, 1);
    assert!(leader.matched.iter().all(|(_, index)| *index == leader.log_last), "{leader:?}");
}
