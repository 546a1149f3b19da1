//! Decides whether a delivery has shrunk.
//!
//! The delivery before it may be another job's, or another part of the same script's. So it is
//! compared with an earlier one of the same names, and its night with earlier deliveries.
//!
//! A delivery's *night* is the distinct files in it and in the good ones of the twelve hours before
//! it. It has shrunk in these cases:
//!
//! - It has less than a tenth of its job's earlier delivery, unless all its files were opened with
//!   `>>`. That is the last good one with the same names. Otherwise the gate takes the deliveries
//!   over twelve hours old whose names differ only in dates, and compares with the smallest of
//!   their last 26 hours. A date is any number of two or more digits, or the English name of a day
//!   or a month.
//! - Its night has less than a tenth of each night, and of the largest delivery, in the 26 hours up
//!   to the last good one.
//! - For over twelve hours, all nights have had less than a tenth of an earlier delivery, and no
//!   good night since then has had more, nor a good delivery with the same names. Forgetting that
//!   earlier one can end the failure, as `accept` does.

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
    /// Whether a loss may only mean that the rest of the night is still to come.
    pub may_be_early: bool,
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
    archive_bytes: u64,
    /// Back to the last one that was accepted.
    earlier: &'a [Delivery],
}

impl<'a> NewDelivery<'a> {
    pub fn new(
        files: &DeliveredFiles,
        finished: Timestamp,
        archive_bytes: u64,
        earlier: &'a [Delivery],
    ) -> Self {
        let mut seen = SeenNames::default();
        let mut night_bytes = files.bytes;
        seen.add(files);

        let near = earlier.iter().take_while(|it| it.is_near(finished));
        for delivery in near.filter(|it| it.is_good()) {
            let more = delivery.files().map_or(delivery.bytes(), |it| seen.other_bytes(it));
            night_bytes = night_bytes.saturating_add(more);
            delivery.files().iter().for_each(|files| seen.add(files));
        }

        let accepted = earlier.iter().position(|it| it.manifest.is_accepted());
        let earlier = accepted.map_or(earlier, |at| &earlier[..=at]);
        let oldest = unmatched(earlier).last();
        let matched_before = oldest.map_or(0, |it| it.delivery.finished.as_second());

        let files = files.clone();
        let facts = DeliveryFacts { files, night_bytes, is_early: false, matched_before };
        NewDelivery { facts, finished, archive_bytes, earlier }
    }

    /// Returns a comparison that shows a loss, or else one that may deserve a warning.
    pub fn compare(&self) -> Option<Comparison> {
        let all = [self.with_own_job(), self.with_last_day(), self.with_former_size()];
        let all = all.into_iter().flatten().filter(|it| it.before >= BYTES_MIN);
        all.min_by_key(|it| it.loss().is_none())
    }

    /// Returns those that are good, or were only the small beginning of a good night.
    fn steps(&self) -> impl Iterator<Item = &'a Delivery> {
        let all = self.earlier;
        all.iter().enumerate().filter(|(at, _)| is_step(all, *at)).map(|(_, step)| step)
    }

    /// Compares it with an earlier delivery of the same files, unless it only appends.
    fn with_own_job(&self) -> Option<Comparison> {
        let own = Some(&self.facts.files).filter(|it| !it.are_appended())?;
        let same = self.steps().find(|it| it.has_names_of(own));

        // Numbers also tell the parts of one night apart, so only the smallest match counts.
        let with_other_dates = || {
            let old = self.steps().filter(|it| !it.is_near(self.finished));
            let alike = old.filter(|it| it.files().is_some_and(|it| it.undated == own.undated));
            last_day(alike).into_iter().min_by_key(|it| it.bytes())
        };

        let other = same.or_else(with_other_dates).or_else(|| self.before_inherited_failure())?;
        let now = comparable_size(own.bytes, self.archive_bytes, other);
        let since = other.manifest.name();
        Some(Comparison { now, before: other.bytes(), since, may_be_early: false })
    }

    /// Returns the baseline of a failure on the last day of an earlier release. That has recorded
    /// no names, so any unknown job may be the one that has failed.
    fn before_inherited_failure(&self) -> Option<&'a Delivery> {
        let all = self.earlier;
        let newest = all.iter().position(|it| it.facts.is_none())?;

        let count = last_day(all[newest..].iter()).len();
        let failed = (newest..newest + count).find(|at| !is_step(all, *at))?;
        all[failed..].iter().find(|it| it.is_good())
    }

    /// Compares its night so far with the smallest step of the last day. A night that has as much
    /// as the largest delivery has not shrunk, because a frequent job may have had a break.
    fn with_last_day(&self) -> Option<Comparison> {
        let steps = last_day(self.steps());

        let smallest = steps.iter().min_by_key(|it| it.night_bytes())?;
        let largest = steps.iter().map(|it| it.bytes()).max()?;
        Some(Comparison {
            now: comparable_size(self.facts.night_bytes, self.archive_bytes, smallest),
            before: smallest.night_bytes().min(largest),
            since: smallest.manifest.name(),
            // An earlier release has joined some steps into one delivery.
            may_be_early: self.facts.files.are_appended() || smallest.facts.is_none(),
        })
    }

    /// Compares its night with the last delivery that was much larger, if a whole small night has
    /// passed. This finds a missing dump that should have followed a small first step.
    fn with_former_size(&self) -> Option<Comparison> {
        let now = |other| comparable_size(self.facts.night_bytes, self.archive_bytes, other);
        let has_lasted =
            |it: &Unmatched<'_>| it.first_small.is_some_and(|it| !it.is_near(self.finished));

        let lasting = unmatched(self.earlier).filter(has_lasted);
        let other = lasting.map(|it| it.delivery).find(|it| has_shrunk(it.bytes(), now(*it)))?;
        let since = other.manifest.name();
        Some(Comparison { now: now(other), before: other.bytes(), since, may_be_early: true })
    }
}

/// Returns the size to compare with `other`. An earlier release has recorded only the size of its
/// archive, which for small files is many times that of their contents.
fn comparable_size(file_bytes: u64, archive_bytes: u64, other: &Delivery) -> u64 {
    if other.facts.is_some() { file_bytes } else { file_bytes.max(archive_bytes) }
}

/// A good delivery that is drastically larger than all good nights after its own, and than all good
/// deliveries that have replaced it.
struct Unmatched<'a> {
    delivery: &'a Delivery,
    /// The first delivery after its own night, if there is one.
    first_small: Option<&'a Delivery>,
}

/// Returns the unmatched deliveries. Both are ordered newest first. Of an earlier release, only the
/// last good one counts: its prunes have left no record of the others' matches.
fn unmatched(all: &[Delivery]) -> impl Iterator<Item = Unmatched<'_>> {
    let newest = all.iter().find_map(|it| it.facts.as_ref());
    let from = newest.map_or(0, |it| it.matched_before);
    let inherited = all.iter().position(|it| it.is_good() && it.facts.is_none());

    let open = all.iter().take_while(move |it| it.finished.as_second() >= from).enumerate();
    let open =
        open.filter(move |(at, it)| it.is_good() && it.facts.is_some() || inherited == Some(*at));

    open.filter_map(|(at, delivery)| {
        let later = &all[..at];
        let is_matched = later.iter().any(|it| is_match(delivery, it));
        let first_small = later.iter().rfind(|it| !it.is_near(delivery.finished));
        (!is_matched).then_some(Unmatched { delivery, first_small })
    })
}

fn is_match(earlier: &Delivery, later: &Delivery) -> bool {
    let size = match later.is_near(earlier.finished) {
        // Its night can include the earlier one, so it counts only if it replaces that.
        true => earlier.files().filter(|it| later.has_names_of(it)).map(|_| later.bytes()),
        false => Some(comparable_size(later.night_bytes(), later.manifest.bytes, earlier)),
    };
    later.is_good() && size.is_some_and(|it| !has_shrunk(earlier.bytes(), it))
}

/// Returns whether the delivery `at` is good, or was only the small beginning of a good night.
fn is_step(all: &[Delivery], at: usize) -> bool {
    let step = &all[at];
    let mut rest = all[..at].iter().rev().take_while(|it| it.is_near(step.finished));

    step.is_good() || step.may_be_early() && rest.any(Delivery::is_good)
}

/// Returns the newest of `all`, and those of the [`ROUTINE`] before it.
fn last_day<'a>(mut all: impl Iterator<Item = &'a Delivery>) -> Vec<&'a Delivery> {
    let Some(newest) = all.next() else { return Vec::new() };
    let rest = all.take_while(|it| newest.finished.duration_since(it.finished) <= ROUTINE);

    [newest].into_iter().chain(rest).collect()
}
