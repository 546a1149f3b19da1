//! Decides whether a delivery has shrunk.
//!
//! The delivery before it may be another job's, or another part of the same script's. So it is
//! compared with the last one of the same names, and its night with earlier nights.

use crate::backup::model::delivery::{Delivery, DeliveryFacts};
use crate::backup::model::shrinkage::{BYTES_MIN, has_shrunk, shrinkage};
use crate::backup::model::walk_notes::Extent;
use crate::cluster::delivered_files::{DeliveredFiles, SeenNames};
use jiff::{SignedDuration, Timestamp};

/// This time up to the last good delivery includes each step of a daily routine.
const ROUTINE: SignedDuration = SignedDuration::from_hours(26);

/// A size now, and the size that it had in an earlier snapshot.
pub(super) struct Comparison {
    pub now: u64,
    pub before: u64,
    pub since: String,
}

impl Comparison {
    /// Describes the change if the source has become drastically smaller.
    pub fn loss(&self) -> Option<String> {
        let extent = |bytes| Extent { entries: 0, bytes };
        let change = shrinkage(extent(self.before), extent(self.now))?;
        Some(format!("the source has shrunk from {change} since {}", self.since))
    }
}

/// A new delivery, and the `earlier` ones of its node, newest first.
pub(super) struct NewDelivery<'a> {
    pub facts: DeliveryFacts,
    finished: Timestamp,
    earlier: &'a [Delivery],
}

impl<'a> NewDelivery<'a> {
    pub fn new(files: &DeliveredFiles, finished: Timestamp, earlier: &'a [Delivery]) -> Self {
        let mut seen = SeenNames::default();
        let mut night_bytes = files.bytes;
        seen.add(files);

        let near = earlier.iter().take_while(|it| it.is_near(finished));
        for delivery in near.filter(|it| it.is_good()) {
            let more = delivery.files().map_or(delivery.manifest.bytes, |it| seen.other_bytes(it));
            night_bytes = night_bytes.saturating_add(more);
            delivery.files().iter().for_each(|files| seen.add(files));
        }

        NewDelivery {
            facts: DeliveryFacts { files: files.clone(), night_bytes },
            finished,
            earlier,
        }
    }

    /// Returns a comparison that shows a loss, or else one that may deserve a warning.
    pub fn compare(&self) -> Option<Comparison> {
        let all = [self.with_same_names(), self.with_last_day(), self.with_former_size()];
        let all = all.into_iter().flatten().filter(|it| it.before >= BYTES_MIN);
        all.min_by_key(|it| it.loss().is_none())
    }

    /// Returns the good deliveries with their positions, back to the last one that was accepted.
    fn baselines(&self) -> impl Iterator<Item = (usize, &'a Delivery)> {
        let accepted = self.earlier.iter().position(|it| it.manifest.is_accepted());
        let all = self.earlier.iter().enumerate().take(accepted.map_or(usize::MAX, |at| at + 1));
        all.filter(|(_, it)| it.is_good())
    }

    /// Compares it with the last delivery of exactly the same names, unless it only appends.
    fn with_same_names(&self) -> Option<Comparison> {
        let own = Some(&self.facts.files).filter(|it| !it.are_appended())?;
        let (_, last) = self.baselines().find(|(_, it)| it.has_names_of(own))?;
        Some(Comparison {
            now: own.bytes,
            before: last.files()?.bytes,
            since: last.manifest.name(),
        })
    }

    /// Compares its night so far with the smallest step of the last day.
    fn with_last_day(&self) -> Option<Comparison> {
        let end = self.baselines().next()?.1.finished;
        let all = self.baselines().map(|(_, it)| it);

        let day = all.take_while(|it| end.duration_since(it.finished) <= ROUTINE);
        day.min_by_key(|it| it.night_bytes()).map(|it| self.with_night_of(it))
    }

    /// Compares its night with the last one that was much larger, if a whole small one has passed.
    /// This finds a missing dump that should have followed a small first step.
    fn with_former_size(&self) -> Option<Comparison> {
        let mut largest = self.facts.night_bytes;
        for (at, delivery) in self.baselines() {
            if has_shrunk(delivery.night_bytes(), largest) {
                let has_lasted = !self.earlier[..at].last()?.is_near(self.finished);
                return has_lasted.then(|| self.with_night_of(delivery));
            }
            largest = largest.max(delivery.night_bytes());
        }
        None
    }

    fn with_night_of(&self, other: &Delivery) -> Comparison {
        let since = other.manifest.name();
        Comparison { now: self.facts.night_bytes, before: other.night_bytes(), since }
    }
}
