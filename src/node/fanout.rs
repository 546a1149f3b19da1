//! The fan-out tree of this replica's observers.
//!
//! With many observers, the replica sends entries to only a few, which relay them to the others.
//! The replica offers relays, and each observer chooses one. The tree never contains a cycle.

use crate::peers::fanout::FAN_OUT;
use crate::peers::rpc::observer::Offer;
use std::collections::{BTreeMap, BTreeSet};

/// The largest number of relays in one offer.
const OFFERS_MAX: usize = 16;

/// The assignment of observers to relays. Both are identified by client id.
#[derive(Default)]
pub struct FanoutTree {
    /// Each relay's listen address and children.
    relays: BTreeMap<u64, (String, BTreeSet<u64>)>,
    parents: BTreeMap<u64, u64>,
}

impl FanoutTree {
    /// Records that an observer accepts children at `address`.
    pub fn add_relay(&mut self, observer: u64, address: String) {
        self.relays.entry(observer).or_default().0 = address;
    }

    /// Returns the relays between an observer and the replica, nearest first.
    pub fn ancestors(&self, observer: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(observer), |child| self.parents.get(child).copied()).skip(1)
    }

    /// Returns the relays that an observer may choose from.
    ///
    /// The list is empty if it already has one, or if the replica serves at most [`FAN_OUT`]
    /// observers directly. The first [`FAN_OUT`] top-level relays are never moved, which keeps the
    /// tree shallow.
    pub fn offers(&self, observer: u64, observer_count: usize) -> Vec<Offer> {
        let top_level = self.relays.keys().filter(|relay| !self.parents.contains_key(relay));
        if self.parents.contains_key(&observer)
            || observer_count <= self.parents.len() + FAN_OUT
            || top_level.take(FAN_OUT).any(|relay| *relay == observer)
        {
            return Vec::new();
        }
        let available = self.relays.iter().filter(|(feeder, _)| self.can_adopt(**feeder, observer));
        let offers = available.map(|(&feeder, (address, children))| {
            let (tier, load) = (self.ancestors(feeder).count() as u32, children.len() as u32);
            Offer { feeder, address: address.clone(), tier, load }
        });
        offers.take(OFFERS_MAX).collect()
    }

    /// Returns whether the relay has room for the observer, and adding it would not form a cycle.
    fn can_adopt(&self, relay: u64, observer: u64) -> bool {
        let has_room =
            self.relays.get(&relay).is_some_and(|(_, children)| children.len() < FAN_OUT);
        has_room && relay != observer && self.ancestors(relay).all(|ancestor| ancestor != observer)
    }

    /// Assigns an observer to the relay that it chose. If that relay cannot take it, the replica
    /// serves it directly.
    pub fn attach(&mut self, observer: u64, relay: u64) {
        self.detach(observer);
        if self.can_adopt(relay, observer) {
            self.relays.entry(relay).or_default().1.insert(observer);
            self.parents.insert(observer, relay);
        }
    }

    /// Removes an observer. The replica serves its children directly again.
    pub fn remove(&mut self, observer: u64) {
        self.detach(observer);
        let (_, children) = self.relays.remove(&observer).unwrap_or_default();
        children.into_iter().for_each(|child| self.detach(child));
    }

    /// Detaches an observer from its relay, so that the replica serves it directly.
    pub fn detach(&mut self, observer: u64) {
        let feeder = self.parents.remove(&observer);
        if let Some((_, children)) = feeder.and_then(|feeder| self.relays.get_mut(&feeder)) {
            children.remove(&observer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_observers_form_a_shallow_tree_without_cycles() {
        let mut fanout = FanoutTree::default();
        for observer in 0..1000 {
            fanout.add_relay(observer, String::new());
            let offers = fanout.offers(observer, observer as usize + 1);
            if let Some(best) = offers.iter().min_by_key(|offer| (offer.tier, offer.load)) {
                fanout.attach(observer, best.feeder);
            }
        }
        assert_eq!(fanout.parents.len(), 1000 - FAN_OUT);
        assert_eq!((0..1000).map(|id| fanout.ancestors(id).count()).max(), Some(3));
        let top = fanout.ancestors(999).last().unwrap();
        fanout.attach(top, 999);
        assert_eq!(fanout.ancestors(top).next(), None);
        fanout.remove(top);
        assert_eq!(fanout.parents.len(), 1000 - 2 * FAN_OUT);
    }
}
