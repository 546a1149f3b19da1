//! Spreads the observers evenly over the replicas, as after the restart of one.
//!
//! Every replica knows from the log how many sessions each has. One that has too many asks some of
//! its observers, in turn, to move. An observer may decline, and the next round asks others.

use super::observers::{Notice, Relay};
use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::replica::session_table::SessionTable;
use crate::tree::{ReplicaId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// The nanoseconds between two rounds. The moves of one are in the log before the next.
const ROUND_INTERVAL: u64 = 2_000_000_000;
/// The most observers that a replica asks in one round. Each move takes a log entry.
const MOVES_MAX: usize = 64;
/// Loads count as even if they differ by this many sessions, or by a tenth of their mean.
const TOLERANCE_MIN: usize = 4;

#[derive(Default)]
pub(crate) struct Balancer {
    next_round_at: u64,
    /// The peers that worked in the last round.
    working: BTreeSet<ReplicaId>,
    last_asked: Option<SessionId>,
}

impl Balancer {
    pub(crate) fn is_due(&self, ctx: &Context) -> bool {
        ctx.now.monotonic >= self.next_round_at
    }

    /// Asks observers to move to those `working` peers that worked in the last round too.
    pub(crate) fn run_round(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        working: BTreeSet<ReplicaId>,
        sessions: &SessionTable,
        relay: &Relay,
    ) {
        let own = ctx.config.id;
        let steady = working.intersection(&self.working).chain([&own]);
        let loads = steady.map(|id| (*id, sessions.count_on(*id))).collect();
        self.working = working;
        self.next_round_at = ctx.now.monotonic + ROUND_INTERVAL;

        let last_asked = self.last_asked;
        let here = relay.by_session().iter().filter(|(it, _)| sessions.replica(**it) == Some(own));
        let later = here.clone().filter(|(session, _)| Some(**session) > last_asked);
        let earlier = here.filter(|(session, _)| Some(**session) <= last_asked);

        for (to, (session, client)) in plan(own, loads).into_iter().zip(later.chain(earlier)) {
            outbox.notify(*client, Notice::MoveTo(to));
            self.last_asked = Some(*session);
        }
    }
}

/// Returns the destination of each observer that replica `own` should pass on now.
fn plan(own: ReplicaId, mut loads: BTreeMap<ReplicaId, usize>) -> Vec<ReplicaId> {
    let mean = loads.values().sum::<usize>().div_ceil(loads.len());
    let least = loads.values().copied().fold(mean, usize::min);
    let most = loads.values().copied().fold(mean, usize::max);
    if most - least <= TOLERANCE_MIN.max(mean / 10) {
        return Vec::new();
    }

    let excess = loads[&own].saturating_sub(mean).min(MOVES_MAX);
    let add_to_emptiest = |_| {
        let (id, load) = loads.iter_mut().min_by_key(|(_, load)| **load).expect("it has `own`");
        *load += 1;
        *id
    };
    (0..excess).map(add_to_emptiest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets all replicas plan at once until none does. Returns the loads and the number of rounds.
    fn settle(start: &[usize]) -> (Vec<usize>, usize) {
        let mut loads = BTreeMap::from_iter((1..).map(ReplicaId).zip(start.iter().copied()));
        for round in 0..100 {
            let before = loads.clone();
            for from in before.keys() {
                for to in plan(*from, before.clone()) {
                    *loads.get_mut(from).unwrap() -= 1;
                    *loads.get_mut(&to).unwrap() += 1;
                }
            }

            if loads == before {
                return (loads.into_values().collect(), round);
            }
        }
        panic!("observers keep moving: {loads:?}");
    }

    #[test]
    fn loads_become_even_and_then_nobody_moves() {
        assert_eq!(settle(&[40, 0, 60]), (vec![34, 32, 34], 1));
        assert_eq!(settle(&[2500, 2500, 0]), (vec![1668, 1668, 1664], 13));
        assert_eq!(settle(&[100, 0, 0, 0, 0]), (vec![20; 5], 2));
        assert_eq!(settle(&[5, 1, 1]), (vec![5, 1, 1], 0));
        assert_eq!(settle(&[345, 320, 335]), (vec![345, 320, 335], 0));
    }
}
