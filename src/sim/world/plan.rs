//! The faults of one run. Most seeds choose only a few kinds, which then meet each other often, and
//! are not ended early by the others.

use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, SECOND};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::sim) enum Fault {
    Kill,
    PowerCut,
    Partition,
    Heal,
    Hold,
    Slow,
    Loss,
    Pause,
    ClockJump,
    FalseExit,
    DiskLoss,
    Rollback,
    Upgrade,
    Membership,
    Stop,
    Transfer,
    /// The clients do nothing for a while, so that the replicas rest.
    Lull,
    /// Comes on top of another fault, so that the two overlap.
    SickDisk,
}

const WEIGHTS: [(Fault, usize); 18] = [
    (Fault::Kill, 3),
    (Fault::PowerCut, 2),
    (Fault::Partition, 2),
    (Fault::Heal, 2),
    (Fault::Hold, 4),
    (Fault::Slow, 2),
    (Fault::Loss, 1),
    (Fault::Pause, 1),
    (Fault::ClockJump, 1),
    (Fault::FalseExit, 1),
    (Fault::DiskLoss, 1),
    (Fault::Rollback, 3),
    (Fault::Upgrade, 1),
    (Fault::Membership, 3),
    (Fault::Stop, 2),
    (Fault::Transfer, 1),
    (Fault::Lull, 1),
    (Fault::SickDisk, 1),
];

#[derive(Debug)]
pub(in crate::sim) struct Plan {
    /// Each kind appears as often as its weight.
    faults: Vec<Fault>,
    /// The longest time between two faults, in nanoseconds.
    gap_max: u64,
    /// Whether the run ends with one lasting fault instead.
    pub ends_lasting: bool,
}

impl Plan {
    pub fn draw(rng: &mut Rng) -> Plan {
        let permille = rng.one_of([250, 500, 1000]);
        let chosen =
            WEIGHTS.iter().filter(|(fault, _)| *fault == Fault::Heal || rng.chance(permille));
        let faults = chosen.flat_map(|(fault, weight)| vec![*fault; *weight]).collect();

        let gap_max = rng.one_of([SECOND / 2, SECOND, 2 * SECOND]);
        Plan { faults, gap_max, ends_lasting: rng.chance(400) }
    }

    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    pub fn next_fault(&self, rng: &mut Rng) -> Fault {
        *rng.pick(&self.faults).expect("every plan heals partitions")
    }

    pub fn next_gap(&self, rng: &mut Rng) -> u64 {
        rng.between(50 * MILLISECOND, self.gap_max)
    }
}
