//! The simulated network, which delays, drops, duplicates and reorders messages, and partitions
//! hosts.

use super::connection::Delay;
use crate::sim::rng::Rng;
use crate::sim::{MICROSECOND, MILLISECOND};
use std::collections::{BTreeMap, BTreeSet};

/// The outcome of sending one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// One copy arrives after each of these delays, in nanoseconds.
    Arrives(Vec<u64>),
    Lost,
    /// The connection is refused, which the sender notices.
    Refused,
}

/// The current network conditions. The `Debug` output is part of the trace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    loss_permille: u64,
    repeat_permille: u64,
    delay_min: u64,
    /// The usual maximum delay. One message in 20 takes up to ten times as long, which reorders
    /// them.
    delay_usual: u64,
    /// The blocked (sender, receiver) pairs. A partition can be one-way.
    parted: BTreeSet<(usize, usize)>,
    /// The pairs whose connection is, or was, held or slow.
    delayed: BTreeMap<(usize, usize), Delay>,
}

impl Network {
    /// Returns a network that neither drops nor duplicates messages.
    pub fn reliable() -> Network {
        Network {
            delay_min: 50 * MICROSECOND,
            delay_usual: 500 * MICROSECOND,
            ..Network::default()
        }
    }

    pub fn unreliable(rng: &mut Rng) -> Network {
        Network {
            loss_permille: [0, 5, 50][rng.below(3)],
            repeat_permille: [0, 5, 50][rng.below(3)],
            delay_min: 50 * MICROSECOND,
            delay_usual: [MILLISECOND, 5 * MILLISECOND, 40 * MILLISECOND][rng.below(3)],
            ..Network::default()
        }
    }

    /// Adopts the loss and delay settings of `other`. Partitions and held or slow connections
    /// remain.
    pub fn set_conditions(&mut self, other: Network) {
        let parted = std::mem::take(&mut self.parted);
        let delayed = std::mem::take(&mut self.delayed);
        *self = Network { parted, delayed, ..other };
    }

    pub fn set_delay(&mut self, from: usize, to: usize, delay: Delay) {
        self.delayed.insert((from, to), delay);
    }

    pub fn delivery(&self, rng: &mut Rng, now: u64, from: usize, to: usize) -> Delivery {
        if self.parted.contains(&(from, to)) {
            return if rng.chance(300) { Delivery::Refused } else { Delivery::Lost };
        }
        if let Some(at) = self.delayed.get(&(from, to)).and_then(|delay| delay.arrival(now)) {
            return Delivery::Arrives(vec![at - now]);
        }
        if rng.chance(self.loss_permille) {
            return Delivery::Lost;
        }
        let copies = if rng.chance(self.repeat_permille) { 2 } else { 1 };
        Delivery::Arrives((0..copies).map(|_| self.delay(rng)).collect())
    }

    fn delay(&self, rng: &mut Rng) -> u64 {
        let most = if rng.chance(50) { 10 * self.delay_usual } else { self.delay_usual };
        rng.between(self.delay_min, self.delay_min + most)
    }

    /// Partitions a random group of hosts from the rest, in one or both directions.
    pub fn partition(&mut self, rng: &mut Rng, hosts: usize) {
        let inside: Vec<bool> = (0..hosts).map(|_| rng.chance(500)).collect();
        let one_way = rng.chance(300);
        for from in 0..hosts {
            for to in 0..hosts {
                if inside[from] != inside[to] && !(one_way && inside[to]) {
                    self.parted.insert((from, to));
                }
            }
        }
    }

    /// Cuts one host off from all others.
    pub fn isolate(&mut self, host: usize, hosts: usize) {
        let others = (0..hosts).filter(|other| *other != host);
        self.parted.extend(others.flat_map(|other| [(host, other), (other, host)]));
    }

    pub fn heal(&mut self) {
        self.parted.clear();
    }
}
