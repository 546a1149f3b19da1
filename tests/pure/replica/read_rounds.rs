//! Which answers confirm a ReadIndex round.

use super::commands::run;
use super::world::{Packet, World};
use keepfs::tree::Ino;

fn play(world: &mut World, script: &str) {
    script.split("; ").for_each(|line| run(world, line));
}

/// Takes the messages in flight on a link off the wire.
fn hold(world: &mut World, link: &str) -> Vec<Packet> {
    run(world, &format!("keep {link}"));
    world.delayed.drain(..).collect()
}

fn is_answered(world: &World, id: u64) -> bool {
    world.out.contains(&format!("{id}: #{} ", world.submitted))
}

/// C1, C3: a follower repeats its round unchanged, as those of older releases do.
#[test]
fn a_late_answer_to_a_repeated_round_confirms_no_deposed_leader() {
    let mut world = World::new();
    play(&mut world, "cluster 3 sessions; campaign 1; run 3");

    // Replica 2 confirms its own round, but the response is lost.
    play(&mut world, "barrier 2; deliver 2->1; deliver 1->3");
    let late_answer = hold(&mut world, "3->1");
    play(&mut world, "deliver 1->2; deliver 2->1; drop 1->2; tick 2 4");
    let repetition = hold(&mut world, "2->1");

    run(&mut world, "cut 1");
    for _ in 0..40 {
        world.tick(&[2, 3]);
        world.stabilize();
    }
    play(&mut world, "create 2 new; stabilize");
    assert!(world.nodes[&2].tree.lookup(Ino::ROOT, b"new").is_ok(), "{}", world.out);

    play(&mut world, "barrier 1; stabilize; heal 2->1; heal 3->1");
    world.wire.extend(repetition.into_iter().chain(late_answer));
    world.stabilize();
    assert!(!is_answered(&world, 1), "{}", world.out);

    play(&mut world, "heal; run 5");
    assert!(is_answered(&world, 1), "{}", world.out);
    assert!(world.nodes[&1].tree.lookup(Ino::ROOT, b"new").is_ok());
}

#[test]
fn a_response_that_is_slower_than_the_retries_ends_the_round() {
    let mut world = World::new();
    play(&mut world, "cluster 3 sessions; campaign 1; run 3");

    play(&mut world, "barrier 2; deliver 2->1; deliver 1->3; deliver 3->1; keep 1->2");
    play(&mut world, "tick 2 4; cut 2->1; drop 2->1");
    assert!(!is_answered(&world, 2), "{}", world.out);

    play(&mut world, "give; stabilize");
    assert!(is_answered(&world, 2), "{}", world.out);
}
