//! Decides whether a delivery has shrunk.
//!
//! The delivery before it may be another job's, or another part of the same script's. So it is
//! compared with an earlier one of the same names, and its night with earlier deliveries.
//!
//! A delivery's *night* is what a restore would give: its files, and those of the good deliveries
//! that [belong with it](crate::backup::model::night). It has shrunk in these cases:
//!
//! - It has less than a tenth of its job's earlier delivery, unless all its files were opened with
//!   `>>`. That is the last good one with the same names. Otherwise the gate takes the deliveries
//!   over twelve hours old whose names differ only in dates, and compares with the smallest of
//!   their last 26 hours. A date is any number of two or more digits, or the English name of a day
//!   or a month.
//! - Its night has less than a tenth of each night, and of the largest delivery, in the 26 hours up
//!   to the last good one. This is also checked with the files that a restore leaves out.
//! - For over twelve hours, all nights have had less than a tenth of an earlier delivery, and no
//!   good night since then has had more, nor a good delivery with the same names. Forgetting that
//!   earlier one can end the failure, as `accept` does.

use crate::backup::model::delivery::{Delivery, DeliveryFacts};
use crate::backup::model::night::{self, ReadListing, Role};
use crate::backup::model::shrinkage::{BYTES_MIN, has_shrunk, shrinkage};
use crate::backup::model::walk_notes::Extent;
use crate::backup_api::delivered_files::SeenNames;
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
    restored_bytes: u64,
    /// The newest delivery with other files that its night lacks, because that is replaced.
    pub left_out: Option<&'a Delivery>,
    /// Back to the last one that was accepted.
    earlier: &'a [Delivery],
}

impl<'a> NewDelivery<'a> {
    /// `new` must have the facts of a delivery that follows no other.
    pub fn new(new: Delivery, earlier: &'a [Delivery], read: ReadListing<'_>) -> Self {
        let neighbors = night::select(&new, earlier, read);
        let mut replaced =
            neighbors.iter().filter(|it| it.role == Role::Replaced).map(|it| it.delivery);
        let left_out = replaced.find(|it| it.files().is_none_or(|files| !new.has_names_of(files)));

        let parts = night::parts(&neighbors);
        let sizes = parts.into_iter().filter(|it| it.is_good()).map(Delivery::bytes);
        let restored_bytes = sizes.fold(new.bytes(), u64::saturating_add);

        let night_bytes = distinct_bytes(&new, earlier);

        let accepted = earlier.iter().position(|it| it.manifest.is_accepted());
        let earlier = accepted.map_or(earlier, |at| &earlier[..=at]);
        let oldest = unmatched(earlier).last();
        let matched_before = oldest.map_or(0, |it| it.delivery.finished.as_second());

        let alone = new.manifest.delivery.expect("a new delivery lists its files");
        let facts = DeliveryFacts {
            night_bytes,
            restored_bytes: Some(restored_bytes),
            matched_before,
            ..alone
        };
        NewDelivery {
            facts,
            finished: new.finished,
            archive_bytes: new.manifest.bytes,
            restored_bytes,
            left_out,
            earlier,
        }
    }

    /// Returns a comparison that shows a loss, or else one that may deserve a warning.
    pub fn compare(&self) -> Option<Comparison> {
        let all = [
            self.with_own_job(),
            self.with_last_day(self.restored_bytes, Delivery::restored_bytes),
            // Beside a small job that replaces the others, only this shows that they have stopped.
            self.with_last_day(self.facts.night_bytes, Delivery::night_bytes),
            self.with_former_size(),
        ];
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
        let newest = all.iter().position(|it| it.facts().is_none())?;

        let count = last_day(all[newest..].iter()).len();
        let failed = (newest..newest + count).find(|at| !is_step(all, *at))?;
        all[failed..].iter().find(|it| it.is_good())
    }

    /// Compares its night so far with the smallest step of the last day. A night that has as much
    /// as the largest delivery has not shrunk, because a frequent job may have had a break.
    fn with_last_day(&self, own_night: u64, night: fn(&Delivery) -> u64) -> Option<Comparison> {
        let steps = last_day(self.steps());

        let smallest = steps.iter().min_by_key(|it| night(it))?;
        let largest = steps.iter().map(|it| it.bytes()).max()?;
        Some(Comparison {
            now: comparable_size(own_night, self.archive_bytes, smallest),
            before: night(smallest).min(largest),
            since: smallest.manifest.name(),
            // An earlier release has joined some steps into one delivery.
            may_be_early: self.facts.files.are_appended() || smallest.facts().is_none(),
        })
    }

    /// Compares its night with the last delivery that was much larger, if a whole small night has
    /// passed. This finds a missing dump that should have followed a small first step.
    fn with_former_size(&self) -> Option<Comparison> {
        let now = |other| comparable_size(self.restored_bytes, self.archive_bytes, other);
        let has_lasted =
            |it: &Unmatched<'_>| it.first_small.is_some_and(|it| !it.is_near(self.finished));

        let lasting = unmatched(self.earlier).filter(has_lasted);
        let other = lasting.map(|it| it.delivery).find(|it| has_shrunk(it.bytes(), now(*it)))?;
        let since = other.manifest.name();
        Some(Comparison { now: now(other), before: other.bytes(), since, may_be_early: true })
    }
}

/// Returns [`DeliveryFacts::night_bytes`].
fn distinct_bytes(new: &Delivery, earlier: &[Delivery]) -> u64 {
    let mut seen = SeenNames::default();
    let mut bytes = new.bytes();
    new.files().iter().for_each(|files| seen.add(files));

    let near = earlier.iter().take_while(|it| it.is_near(new.finished));
    for delivery in near.filter(|it| it.is_good()) {
        let more = delivery.files().map_or(delivery.bytes(), |it| seen.other_bytes(it));
        bytes = bytes.saturating_add(more);
        delivery.files().iter().for_each(|files| seen.add(files));
    }
    bytes
}

/// Returns the size to compare with `other`. An earlier release has recorded only the size of its
/// archive, which for small files is many times that of their contents.
fn comparable_size(file_bytes: u64, archive_bytes: u64, other: &Delivery) -> u64 {
    if other.facts().is_some() { file_bytes } else { file_bytes.max(archive_bytes) }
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
    let newest = all.iter().find_map(|it| it.facts());
    let from = newest.map_or(0, |it| it.matched_before);
    let inherited = all.iter().position(|it| it.is_good() && it.facts().is_none());

    let open = all.iter().take_while(move |it| it.finished.as_second() >= from).enumerate();
    let open =
        open.filter(move |(at, it)| it.is_good() && it.facts().is_some() || inherited == Some(*at));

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
        false => Some(comparable_size(later.restored_bytes(), later.manifest.bytes, earlier)),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::delivery::examples::{self, Example};
    use crate::backup::model::manifest::State;

    /// Passes each delivery through the check, oldest first, and returns the verdicts: `.` for
    /// good, `!` for shrunk, and `?` if the rest of the night may still make up for it.
    fn verdicts(history: &str) -> String {
        let all = Vec::from_iter(history.split("; ").map(Example::parse));
        let mut earlier = Vec::new();
        let mut verdicts = String::new();

        for example in &all {
            let mut delivery = example.delivery();
            let mut verdict = if delivery.is_good() { '.' } else { '!' };

            if !example.is_old {
                let read = &mut |it: &Delivery| examples::listing(&all, it);
                let new = NewDelivery::new(example.delivery(), &earlier, read);
                let loss = new.compare().filter(|it| it.loss().is_some());
                let is_early = loss.as_ref().is_some_and(|it| it.may_be_early);

                if loss.is_some() && !delivery.manifest.is_accepted() {
                    delivery.manifest.state = State::Suspect;
                    verdict = if is_early { '?' } else { '!' };
                }
                delivery.manifest.delivery = Some(DeliveryFacts { is_early, ..new.facts });
            }

            verdicts.push(verdict);
            earlier.insert(0, delivery);
        }
        verdicts
    }

    fn check(table: &[(&str, &str, &str)]) {
        for (situation, history, expected) in table {
            assert_eq!(verdicts(history), *expected, "{situation}");
        }
    }

    #[test]
    fn a_delivery_is_compared_with_its_own_job() {
        check(&[
            ("a tenth is left", "2 db=400; 26 db=40", ".."),
            ("less is left", "2 db=400; 26 db=39", ".!"),
            ("it stays small", "2 db=400; 26 db=1; 50 db=1", ".!!"),
            ("it was too small to judge", "2 db=9; 26 db=0", ".."),
            ("it declines gradually", "2 db=400; 26 db=100; 50 db=25", "..."),
            ("beside another job", "2 www=400; 3 db=400; 26 www=400; 27 db=1", "...!"),
            ("with dates", "2 www=400; 3 db-01=400; 26 www=400; 27 db-02=1", "...!"),
            ("with weekdays", "2 www=400; 3 db.Mon=400; 26 www=400; 27 db.Tue=1", "...!"),
            ("numbered parts of a night", "2 db-11=400; 3 db-12=1", ".."),
            ("and of the next", "2 db-11-01=400; 3 db-12-01=1; 26 db-11-02; 27 db-12-02=1", "...."),
            (
                "dumps beside logs",
                "1 www=9000; 2 t*260 >>l*260=0; 25 www=9000; 26 t*260=0 >>l*260=0",
                "...!",
            ),
            ("a log", "2 db=400; 3 >>log=400; 26 db=400; 27 >>log=1", "...."),
            ("after an accept", "2 db=400; 26 accepted db=1; 50 db=1", "..."),
            ("a failed copy is no baseline", "2 db=20; 26 suspect db=400; 50 db=20", ".!."),
        ]);
    }

    #[test]
    fn a_night_is_compared_with_the_last_day() {
        check(&[
            ("other names, and little data", "2 db=400; 26 error=1", ".!"),
            ("a small step after a large one", "2 db=400; 3 conf=1", ".."),
            ("a known small first step", "2 conf=1; 3 db=400; 26 conf=1; 27 db=400", "...."),
            ("a new small first step", "2 db=400; 26 conf=1; 27 db=400", ".!."),
            ("a new log", "2 db=400; 26 >>log=1; 27 db=400; 50 >>log=1", ".?.."),
            ("a frequent job has had a break", "1 a; 2 b; 3 c; 20 d=11", "...."),
            ("an hourly copy is emptied", "2 f*20 keep=0; 3 f*20 keep=0; 4 keep=0", "..!"),
            (
                "a dump stops beside a small job",
                "1 db=400 x=0; 2 accepted c=20 x=0; 3 db=400 x=0; 16 c=20 x=0",
                "...!",
            ),
            ("a large one is emptied", "2 f*9000 keep=0; 3 keep=0", ".!"),
            ("a large one has lost its dump", "2 db=400; 3 f*9000=0 db=0", ".!"),
            ("a script rewrites a status file", "2 db=400 status=0; 3 status=0", ".!"),
        ]);
    }

    #[test]
    fn retention_is_told_of_the_files_that_a_restore_leaves_out() {
        let earlier = [Example::parse("2 crm=300 stamp=1").delivery()];
        let new = Example::parse("3 shop=200 stamp=1").delivery();

        let facts = NewDelivery::new(new, &earlier, &mut |_| None).facts;
        assert_eq!((facts.night_bytes, facts.restored_bytes), (501 << 10, Some(201 << 10)));
    }

    #[test]
    fn a_missing_dump_is_found_once_a_small_night_has_passed() {
        check(&[
            ("only the log comes", "2 >>log=1; 3 db=400; 26 >>log=1; 50 >>log=1", "...?"),
            ("the dump comes too", "2 >>log=1; 3 db; 26 >>log=1; 27 db; 50 >>log=1", "....."),
            ("accepted", "2 >>log=1; 3 db; 26 >>log=1; 50 accepted >>log=1; 74 >>log=1", "....."),
        ]);
    }

    #[test]
    fn deliveries_without_a_list_are_compared_by_their_archives() {
        check(&[
            ("empty files", "2 old f*60=0; 26 f*60=0", ".."),
            ("a first step that was joined", "2 old conf=1 db=400; 26 conf=1; 27 db=400", ".?."),
            ("a failure goes on", "2 old db=400; 26 old suspect db=1; 50 www=400; 51 db=1", ".!.!"),
        ]);
    }
}
