//! Who feeds whom, of the observers of this replica ([`crate::peers::tier`]).

use crate::peers::observing::Offer;
use crate::peers::tier::FAN_OUT;
use std::collections::{BTreeMap, BTreeSet};

/// Feeders that are offered at once.
const OFFERS_MAX: usize = 16;

/// Observers are known by the numbers of their clients.
#[derive(Default)]
pub struct Tiers {
    /// Where each listens, and whom it feeds.
    feeders: BTreeMap<u64, (String, BTreeSet<u64>)>,
    fed_by: BTreeMap<u64, u64>,
}

impl Tiers {
    pub fn feeds(&mut self, observer: u64, address: String) {
        self.feeders.entry(observer).or_default().0 = address;
    }

    /// Those through whom an observer is fed, its own feeder first.
    pub fn above(&self, observer: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(observer), |it| self.fed_by.get(it).copied()).skip(1)
    }

    /// Who could feed this one, of `all` observers; nobody while the replica sends to few. One that
    /// feeds some stays where it is while the replica sends to few such, so that tiers are flat.
    pub fn offers(&self, observer: u64, all: usize) -> Vec<Offer> {
        let first = self.feeders.keys().filter(|it| !self.fed_by.contains_key(it));
        let stays = first.take(FAN_OUT).any(|it| *it == observer);
        if stays || self.fed_by.contains_key(&observer) || all <= self.fed_by.len() + FAN_OUT {
            return Vec::new();
        }
        let free = self.feeders.iter().filter(|(feeder, _)| self.may_feed(**feeder, observer));
        let offers = free.map(|(&feeder, (address, fed))| {
            let (tier, load) = (self.above(feeder).count() as u32, fed.len() as u32);
            Offer { feeder, address: address.clone(), tier, load }
        });
        offers.take(OFFERS_MAX).collect()
    }

    fn may_feed(&self, feeder: u64, observer: u64) -> bool {
        let has_room = self.feeders.get(&feeder).is_some_and(|(_, fed)| fed.len() < FAN_OUT);
        has_room && feeder != observer && self.above(feeder).all(|above| above != observer)
    }

    /// An observer has chosen. If that feeder is full by now, the replica sends to it as before.
    pub fn choose(&mut self, observer: u64, feeder: u64) {
        self.wean(observer);
        if self.may_feed(feeder, observer) {
            self.feeders.entry(feeder).or_default().1.insert(observer);
            self.fed_by.insert(observer, feeder);
        }
    }

    /// The replica sends to those again whom it fed.
    pub fn leave(&mut self, observer: u64) {
        self.wean(observer);
        let (_, fed) = self.feeders.remove(&observer).unwrap_or_default();
        fed.into_iter().for_each(|other| self.wean(other));
    }

    /// The replica sends to it again.
    pub fn wean(&mut self, observer: u64) {
        let feeder = self.fed_by.remove(&observer);
        if let Some((_, fed)) = feeder.and_then(|feeder| self.feeders.get_mut(&feeder)) {
            fed.remove(&observer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_find_places_in_few_tiers_and_never_in_a_circle() {
        let mut tiers = Tiers::default();
        for observer in 0..1000 {
            tiers.feeds(observer, String::new());
            let offers = tiers.offers(observer, observer as usize + 1);
            if let Some(best) = offers.iter().min_by_key(|it| (it.tier, it.load)) {
                tiers.choose(observer, best.feeder);
            }
        }
        assert_eq!(tiers.fed_by.len(), 1000 - FAN_OUT);
        assert_eq!((0..1000).map(|it| tiers.above(it).count()).max(), Some(3));
        let top = tiers.above(999).last().unwrap();
        tiers.choose(top, 999);
        assert_eq!(tiers.above(top).next(), None);
        tiers.leave(top);
        assert_eq!(tiers.fed_by.len(), 1000 - 2 * FAN_OUT);
    }
}
