//! The kinds of fault, and the sequence of them that a seed gives.

use crate::faults::history::Host;
use crate::support::dice::Rng;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// SIGKILL, and a restart.
    Kill,
    /// SIGTERM, and a restart.
    Terminate,
    /// SIGTERM for a host with a persistent mount, and a start as soon as it has exited.
    Restart,
    /// SIGSTOP of the daemon. Its clients and jobs keep running.
    Pause,
    /// The victim neither sends nor receives.
    Isolate,
    /// The victim sends, and receives nothing.
    DropInbound,
    /// The victim receives, and sends nothing.
    DropOutbound,
    /// The victim and one other replica cannot reach each other.
    CutLink,
    /// The victim reaches no replica. Observers still reach it.
    CutFromReplicas,
    /// No replica reaches another.
    SplitReplicas,
    /// No host reaches another.
    CutAll,
    /// The victim loses a tenth of the packets that it is sent.
    LosePackets,
    /// The victim's link carries 2 Mbit/s.
    SlowLink,
    /// The leader transfers leadership to the next replica.
    Transfer,
    /// SIGKILL of all replicas at once, and a restart.
    KillReplicas,
    /// SIGKILL of all replicas and observers at once, and a restart.
    KillAll,
    /// Writes to one replica's disk block.
    HangDisk,
    /// Writes to one replica's disk take up to half a second.
    SlowDisk,
    /// One replica's disk returns EIO and loses what was not synced. The replica is then restarted.
    FailDisk,
    HangAllDisks,
    SlowAllDisks,
    FailAllDisks,
}

impl Kind {
    /// Each kind, as often as it occurs in one cycle of a run.
    pub const MIX: &[Kind] = &[
        Kind::Kill,
        Kind::Kill,
        Kind::Kill,
        Kind::Terminate,
        Kind::Restart,
        Kind::Restart,
        Kind::Pause,
        Kind::Pause,
        Kind::Pause,
        Kind::Isolate,
        Kind::Isolate,
        Kind::DropInbound,
        Kind::DropOutbound,
        Kind::CutLink,
        Kind::CutFromReplicas,
        Kind::SplitReplicas,
        Kind::CutAll,
        Kind::LosePackets,
        Kind::SlowLink,
        Kind::Transfer,
        Kind::KillReplicas,
        Kind::KillAll,
        Kind::HangDisk,
        Kind::HangDisk,
        Kind::HangDisk,
        Kind::SlowDisk,
        Kind::FailDisk,
        Kind::HangAllDisks,
        Kind::SlowAllDisks,
        Kind::FailAllDisks,
    ];

    /// Whether it needs every replica's process to be running, and so cannot overlap another fault.
    fn is_exclusive(self) -> bool {
        matches!(self, Kind::Restart | Kind::Transfer | Kind::KillReplicas | Kind::KillAll)
            || self.hits_all_disks()
    }

    pub fn hits_one_disk(self) -> bool {
        matches!(self, Kind::HangDisk | Kind::SlowDisk | Kind::FailDisk)
    }

    pub fn hits_all_disks(self) -> bool {
        matches!(self, Kind::HangAllDisks | Kind::SlowAllDisks | Kind::FailAllDisks)
    }

    /// Returns how many of the hosts, from the first, it can hit.
    pub fn victims(self) -> usize {
        if self.hits_one_disk() { Host::REPLICAS } else { Host::COUNT }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The replica that leads when the round begins.
    Leader,
    Host(Host),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub target: Target,
    /// The time until the round's next fault is added, or all are healed.
    pub duration: Duration,
}

/// A time without faults, and then one fault or two that overlap.
#[derive(Debug, PartialEq, Eq)]
pub struct Round {
    pub calm: Duration,
    pub faults: Vec<Fault>,
}

/// Draws the kinds from a shuffled deck, so that a short run has all of them.
pub struct Plan {
    dice: Rng,
    kinds: Vec<Kind>,
    deck: Vec<Kind>,
}

impl Plan {
    pub fn new(seed: u64, kinds: &[Kind]) -> Plan {
        Plan { dice: Rng(seed), kinds: kinds.to_vec(), deck: Vec::new() }
    }

    pub fn next_round(&mut self) -> Round {
        let calm = self.millis(400, 1400);
        let first = self.draw();
        let mut faults = vec![first];
        let next_may_overlap = self.deck.last().is_some_and(|next| !next.is_exclusive());
        if !first.kind.is_exclusive() && next_may_overlap && self.dice.below(4) == 0 {
            faults.push(self.draw());
        }
        Round { calm, faults }
    }

    fn draw(&mut self) -> Fault {
        if self.deck.is_empty() {
            for kind in &self.kinds {
                self.deck.insert(self.dice.below(self.deck.len() as u64 + 1) as usize, *kind);
            }
        }
        let kind = self.deck.pop().expect("at least one kind of fault");
        let target = match self.dice.below(3) {
            0 => Target::Leader,
            _ => Target::Host(Host(self.dice.below(kind.victims() as u64) as usize)),
        };
        // Shorter than an election timeout; longer; and longer than the session timeout.
        // A hung disk has its effects only after a second.
        let is_hang = matches!(kind, Kind::HangDisk | Kind::HangAllDisks);
        let duration = match self.dice.below(10) {
            _ if matches!(kind, Kind::Restart | Kind::Transfer) => Duration::ZERO,
            0..=6 if is_hang => self.millis(500, 5000),
            _ if is_hang => self.millis(12_000, 15_000),
            0..=3 => self.millis(50, 500),
            4..=8 => self.millis(500, 2500),
            _ => self.millis(10_500, 13_000),
        };
        Fault { kind, target, duration }
    }

    fn millis(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(least + self.dice.below(most - least))
    }
}

#[test]
fn a_seed_gives_one_plan_with_every_kind() {
    let rounds = |seed| {
        let mut plan = Plan::new(seed, Kind::MIX);
        Vec::from_iter(Kind::MIX.iter().map(|_| plan.next_round()))
    };
    assert_eq!(rounds(1), rounds(1));
    assert_ne!(rounds(1), rounds(2));
    let faults: Vec<Fault> = rounds(3).into_iter().flat_map(|round| round.faults).collect();
    assert!(Kind::MIX.iter().all(|kind| faults.iter().any(|fault| fault.kind == *kind)));
}
