//! Counts the heartbeats for which a frozen leader delays a write.

use super::commands::run;
use super::world::{HEARTBEAT, SECOND, World};

/// The `election_timeout` of a [`World`], in heartbeats.
const ELECTION_TIMEOUT: u64 = SECOND / HEARTBEAT;

/// Returns a cluster that replica 1 leads in term 2. Each restart draws other random timeouts.
fn cluster(size: u64, restarts: u64) -> World {
    let mut world = World::new();
    run(&mut world, &format!("cluster {size} sessions"));
    for id in (0..restarts).flat_map(|_| 1..=size) {
        world.crash(id);
        world.start(id);
    }

    for line in ["campaign 1", "run 12", "mount 1 on"] {
        run(&mut world, line);
    }
    world
}

fn tick_followers(world: &mut World) {
    world.tick(&world.ids()[1..]);
    world.stabilize();
}

fn term(world: &World) -> u64 {
    world.nodes[&2].replica.as_ref().unwrap().status().term
}

#[test]
fn a_frozen_leader_costs_one_election_timeout_and_one_term() {
    for size in [3, 5] {
        let wait = |restarts| {
            let mut world = cluster(size, restarts);
            run(&mut world, "cut 1");
            run(&mut world, &format!("create {} file", 2 + restarts % 2));
            let heartbeats = (1..100).find(|_| {
                tick_followers(&mut world);
                world.out.contains("#1 Created")
            });
            (heartbeats.expect("the write returns"), term(&world))
        };

        assert_eq!(Vec::from_iter((0..10).map(wait)), [(ELECTION_TIMEOUT, 3); 10], "of {size}");
    }
}

#[test]
fn a_shorter_silence_or_a_pause_of_all_replicas_causes_no_election() {
    let mut world = cluster(3, 0);
    run(&mut world, "cut 1");
    (1..ELECTION_TIMEOUT).for_each(|_| tick_followers(&mut world));
    for line in ["heal", "run 3", "pass 30", "cut 1"] {
        run(&mut world, line);
    }

    tick_followers(&mut world);
    assert_eq!(term(&world), 2, "{}", world.out);
}

/// C1: one follower's broken link deposes nobody, so its writes still wait for the leader's mount.
#[test]
fn a_leader_that_only_one_follower_misses_stays_in_sync() {
    let mut world = cluster(3, 0);
    run(&mut world, "cut 1->2");
    run(&mut world, "run 30");

    let status = world.nodes[&2].replica.as_ref().unwrap().status();
    assert_eq!((status.term, status.attentive.len()), (2, 2), "{}", world.out);
}
