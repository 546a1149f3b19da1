//! Which orders of events prove that no write is missing.

use super::fixture::voters;
use crate::zookeeper::follow::cut_over::observe::{Observation, Presence};
use crate::zookeeper::follow::cut_over::witness::Witness;
use crate::zookeeper::follow::learner::Event;
use crate::zookeeper::follow::learner::tests::leader::{EPOCH, transaction, zxid};
use std::time::{Duration, Instant};

/// Plays a story about `count` running voters, one step each millisecond. `-2` and `+2` stop and
/// start server.2, `L2` and `M2` make it the leader of an epoch and of the next, and `?` is the
/// first leader's answer to a question from just before. `!` is its answer to the first question.
fn play(count: u64, story: &str) -> Witness {
    let mut witness = Witness::new(&voters(count), &[]);
    let start = Instant::now();
    let starts = (1..=count).map(|id| format!("+{id}"));
    for (time, step) in starts.chain(story.split(' ').map(String::from)).enumerate() {
        let at = start + Duration::from_millis(time as u64);
        let index = step[1..].parse::<usize>().map_or(0, |id| id - 1);
        witness.note(match &step[..1] {
            "+" => Observation::Member { index, presence: Presence::Running, at },
            "-" => Observation::Member { index, presence: Presence::Stopped, at },
            "L" => Observation::Connected { leader: index, epoch: EPOCH, after: zxid(5) },
            "M" => Observation::Connected { leader: index, epoch: EPOCH + 1, after: zxid(5) },
            "?" => Observation::Event { epoch: EPOCH, event: Event::Echo { asked: at } },
            "!" => Observation::Event { epoch: EPOCH, event: Event::Echo { asked: start } },
            _ => panic!("unknown step {step}"),
        });
    }
    witness
}

#[test]
fn the_voters_that_are_not_accounted_for_must_be_no_quorum() {
    let stories: [(u64, &str, &[u64], bool); 14] = [
        (3, "L1 ? -2 -3 ? -1", &[], true),
        (3, "L1 ? -2 -3 ! -1", &[], false),
        (3, "L1 ? -2 ? -3 -1", &[], false),
        (3, "L1 ? -2 ? -3 -1", &[1], true),
        (3, "L1 ? -2 ? -3 -1", &[2], false),
        // The followers can commit what the leader has not logged yet.
        (3, "L1 ? -1 -2 -3", &[1], false),
        (3, "L1 ? -1 -2 -3", &[1, 3], true),
        // A member that was started again, a successor, and ports that a firewall closes.
        (3, "L1 ? -2 -3 ? +2 -2 -1", &[], false),
        (3, "L1 ? M2 L1 -2 -3 ? -1", &[], false),
        (3, "-2 -3 L1 ? ? -1", &[], false),
        (4, "L1 ? -2 -3 ? -4 -1", &[], true),
        (5, "L1 ? -2 -3 ? -4 -5 -1", &[], false),
        (5, "L1 ? -2 -3 -4 ? -5 -1", &[], true),
        (1, "L1 ? -1", &[], false),
    ];
    for (count, story, logged, is_complete) in stories {
        let outcome = play(count, story).check_complete(zxid(5), logged);
        assert_eq!(outcome.is_ok(), is_complete, "{story} with the logs of {logged:?}");
    }
}

#[test]
fn the_quorum_is_lost_with_the_stop_of_the_majority() {
    let witness = play(5, "-4 -2 -5 -1 -3");
    let until_last = witness.last_stop().unwrap() - witness.quorum_lost().unwrap();
    assert_eq!(until_last, Duration::from_millis(2));
    assert_eq!(play(5, "-4 -2").quorum_lost(), None);
}

#[test]
fn the_stream_counts_only_for_a_tree_that_it_continues() {
    let mut witness = play(3, "L1 ? -2 -3 ? -1");
    for counter in 6..=8 {
        let event = Event::Transaction(transaction(zxid(counter)));
        witness.note(Observation::Event { epoch: EPOCH, event });
    }
    witness.forget(zxid(6));

    let missing = Vec::from_iter(witness.after(zxid(7)).unwrap().map(|it| it.zxid));
    assert_eq!(missing, [zxid(8)]);
    for (tree, is_complete) in [(zxid(5), false), (zxid(6), true), (zxid(6) + (1 << 32), false)] {
        assert_eq!(witness.check_complete(tree, &[]).is_ok(), is_complete, "{tree:#x}");
    }
}

#[test]
fn a_leader_that_commits_has_a_quorum_whatever_the_operator_says() {
    let mut witness = Witness::new(&voters(3), &[2, 3]);
    let at = Instant::now();
    let event = |event| Observation::Event { epoch: EPOCH, event };
    (0..3).for_each(|index| {
        witness.note(Observation::Member { index, presence: Presence::Running, at })
    });
    witness.note(Observation::Connected { leader: 0, epoch: EPOCH, after: zxid(5) });
    witness.note(event(Event::Echo { asked: at }));

    for index in [1, 2] {
        witness.note(Observation::Member {
            index,
            presence: Presence::Unreachable("no route".into()),
            at,
        });
    }
    witness.note(event(Event::Transaction(transaction(zxid(6)))));
    witness.note(event(Event::Echo { asked: at + Duration::from_secs(3) }));
    assert!(witness.check_claims().is_ok() && witness.awaits_step_down());

    witness.note(event(Event::Transaction(transaction(zxid(7)))));
    assert!(witness.check_claims().is_err());
    assert!(!play(3, "L1 ? -2 -3 ?").awaits_step_down());
}

#[test]
fn a_leader_that_is_stopped_before_it_steps_down_proves_nothing_of_a_dead_quorum() {
    for (ran_on, is_proven) in [(Duration::ZERO, false), (Duration::from_secs(60), true)] {
        let mut witness = Witness::new(&voters(3), &[2, 3]);
        let at = Instant::now();
        witness.note(Observation::Member { index: 0, presence: Presence::Running, at });
        witness.note(Observation::Connected { leader: 0, epoch: EPOCH, after: zxid(5) });
        for index in [1, 2] {
            let presence = Presence::Unreachable("no route".into());
            witness.note(Observation::Member { index, presence, at });
        }

        witness.note(Observation::Disconnected { epoch: EPOCH });
        witness.note(Observation::Member {
            index: 0,
            presence: Presence::Stopped,
            at: at + ran_on,
        });
        assert_eq!(witness.check_stepped_down().is_ok(), is_proven);
    }
}
