//! Keeps the deliveries that belong with those that a policy selects.
//!
//! One script or one night can make several snapshots of a `backup` directory, each with other
//! files. All indexes here are into a list that is ordered newest first.

use crate::backup::model::delivery::WINDOW;
use crate::backup::model::rank::Rank;
use crate::backup::model::shrinkage::has_shrunk;
use crate::backup_api::delivered_files::{DeliveredFiles, SeenNames};
use jiff::Timestamp;
use jiff::civil::Date;
use std::collections::{BTreeMap, BTreeSet};

/// A snapshot of a `backup` directory.
pub(super) struct Part<'a> {
    pub at: Timestamp,
    /// In the policy's time zone.
    pub day: Date,
    pub rank: Rank,
    pub is_accepted: bool,
    /// Its size with that of the deliveries shortly before it.
    pub night_bytes: u64,
    /// `None` if its manifest does not say. Then it repeats none, and none repeats it.
    pub files: Option<&'a DeliveredFiles>,
}

/// The deliveries of one series, by their index.
pub(super) struct Parts<'a>(pub BTreeMap<usize, Part<'a>>);

impl Parts<'_> {
    /// Returns the deliveries that must stay on the days of those that are `selected`.
    pub fn of_days(&self, selected: &BTreeSet<usize>) -> Vec<usize> {
        let selected = selected.iter().filter_map(|index| self.0.get(index));
        let days = BTreeSet::from_iter(selected.map(|it| it.day));

        let of_day = |day| unrepeated(self.0.iter().filter(move |(_, it)| it.day == day));
        days.into_iter().flat_map(of_day).collect()
    }

    /// Returns the deliveries that a restore reads if the one at `index` is the newest, and those
    /// that it names because it leaves some of their files out.
    pub fn of_window(&self, index: usize) -> Vec<usize> {
        let Some(last) = self.0.get(&index) else { return Vec::new() };
        let earlier = self.0.range(index..);
        unrepeated(earlier.take_while(|(_, it)| last.at.duration_since(it.at) <= WINDOW))
    }

    /// Returns those of `indexes` that `last` counts. A run of deliveries counts once, until one
    /// replaces a file of another, or [`WINDOW`] has passed.
    pub fn last_of_runs(&self, indexes: &[usize]) -> Vec<usize> {
        let mut counted = Vec::new();
        let mut end: Option<Timestamp> = None;
        let mut names = BTreeSet::new();

        for index in indexes {
            let part = self.0.get(index).and_then(|it| Some((it.at, it.files?)));
            let replaced = part.iter().flat_map(|(_, it)| &it.listed).filter(|it| !it.is_appended);
            let own = BTreeSet::from_iter(replaced.map(|it| it.name));

            let at = part.map(|(at, _)| at);
            let is_near = end.zip(at).is_some_and(|(end, at)| end.duration_since(at) <= WINDOW);
            if !is_near || !own.is_disjoint(&names) {
                counted.push(*index);
                end = at;
                names.clear();
            }
            names.extend(own);
        }
        counted
    }

    /// Returns the good deliveries whose night is drastically larger than all later ones, back to
    /// one that was accepted. Whatever the gate has let pass, logs thus displace no last dump.
    pub fn last_of_their_size(&self) -> Vec<usize> {
        let mut found = Vec::new();
        let mut largest = None;

        for (index, part) in self.0.iter().filter(|(_, it)| it.rank < Rank::Doubtful) {
            found.extend(
                largest.is_some_and(|it| has_shrunk(part.night_bytes, it)).then_some(*index),
            );
            largest = largest.max(Some(part.night_bytes));
            if part.is_accepted {
                break;
            }
        }
        found
    }

    /// Returns the newest accepted delivery, unless it is the oldest. The gate does not look behind
    /// it, and would otherwise compare with the earlier ones again.
    pub fn last_accepted(&self) -> Option<usize> {
        let (index, _) = self.0.iter().find(|(_, it)| it.is_accepted)?;
        self.0.range(index + 1..).next().map(|_| *index)
    }

    /// Returns the deliveries beside which another has failed for good. They must not displace the
    /// last nights that have its files.
    pub fn beside_failures(&self) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        for (index, failed) in self.0.iter().filter(|(_, it)| it.rank == Rank::Doubtful) {
            let is_near = |(_, it): &(&usize, &Part<'_>)| {
                it.day == failed.day || it.at.duration_since(failed.at).abs() <= WINDOW
            };
            let later = self.0.range(..index).rev().take_while(is_near);
            let earlier = self.0.range(index..).take_while(is_near);

            let mut repeated = SeenNames::default();
            let good = later.clone().filter(|(_, it)| it.rank < Rank::Doubtful);
            good.filter_map(|(_, it)| it.files).for_each(|files| repeated.add(files));

            if !failed.files.is_some_and(|it| it.count > 0 && repeated.cover(it)) {
                found.extend(later.chain(earlier).map(|(index, _)| *index));
            }
        }
        found
    }
}

/// Returns those of `parts` that have a name which no later one of at least their rank has.
fn unrepeated<'a, 'b: 'a>(parts: impl Iterator<Item = (&'a usize, &'a Part<'b>)>) -> Vec<usize> {
    let mut in_good = SeenNames::default();
    let mut in_any = SeenNames::default();
    let mut kept = Vec::new();

    for (index, part) in parts {
        let is_good = part.rank < Rank::Doubtful;
        let seen = if is_good { &in_good } else { &in_any };
        if part.files.is_some_and(|files| seen.cover(files)) {
            continue;
        }

        kept.push(*index);
        part.files.iter().for_each(|files| in_any.add(files));
        part.files.iter().filter(|_| is_good).for_each(|files| in_good.add(files));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::delivery::examples::Example;
    use jiff::tz::TimeZone;

    fn part(example: &Example) -> Part<'_> {
        let at = example.manifest.finished_at().unwrap();
        Part {
            at,
            day: at.to_zoned(TimeZone::UTC).date(),
            rank: example.manifest.rank(),
            is_accepted: example.manifest.is_accepted(),
            night_bytes: example.files.bytes,
            files: (!example.is_old).then_some(&example.files),
        }
    }

    /// Compares the hours of the deliveries that `select` returns with those of each row.
    fn check(select: fn(&Parts<'_>) -> Vec<usize>, table: &[(&str, &str, &str)]) {
        for (situation, history, expected) in table {
            let all = Vec::from_iter(history.rsplit("; ").map(Example::parse));
            let parts = Parts(all.iter().map(part).enumerate().collect());

            let selected = BTreeSet::from_iter(select(&parts));
            let hour = |index: &usize| (parts.0[index].at.as_second() / 3600).to_string();
            let hours = Vec::from_iter(selected.iter().rev().map(hour));
            assert_eq!(hours.join(" "), *expected, "{situation}");
        }
    }

    #[test]
    fn a_selected_day_keeps_the_last_copy_of_each_file() {
        let table = [
            ("two jobs, and the day before", "23 a; 26 b; 47 c", "26 47"),
            ("a job runs twice", "26 a; 27 a", "27"),
            ("its second run fails", "26 a; 27 suspect a", "26 27"),
            ("its first run fails", "26 suspect a; 27 a", "27"),
            ("both fail", "26 suspect a; 27 suspect a", "27"),
            ("the first has no list", "26 old a; 27 a", "26 27"),
            ("the second has no list", "26 a; 27 old a", "26 27"),
        ];
        check(|parts| parts.of_days(&BTreeSet::from([0])), &table);
    }

    #[test]
    fn a_delivery_keeps_those_that_are_restored_with_it() {
        let table = [
            ("twelve hours before it", "11 a; 12 b; 24 c; 99 d", "12 24"),
            ("it has replaced one", "2 a; 3 a; 99 d", "3"),
            ("only a later one has replaced it", "2 a; 3 b; 4 a", "2 3"),
        ];
        check(|parts| parts.of_window(1), &table);
    }

    #[test]
    fn a_stream_keeps_no_delivery() {
        let example = Example::parse("2 a");
        let parts = Parts(BTreeMap::from([(1, part(&example))]));

        assert!(parts.of_window(0).is_empty());
        assert!(parts.of_days(&BTreeSet::from([0])).is_empty());
    }

    #[test]
    fn last_counts_a_run_of_deliveries_once() {
        let table = [
            ("two steps of a script", "2 a; 14 b", "14"),
            ("over twelve hours apart", "2 a; 15 b", "2 15"),
            ("steps that never pause", "1 a; 10 b; 20 c", "1 20"),
            ("a file is written again", "2 a; 3 a", "2 3"),
            ("a script runs twice", "2 a; 3 b; 4 a; 5 b", "3 5"),
            ("a log is continued", "2 >>log; 3 >>log", "3"),
            ("the first has no list", "2 old a; 3 b", "2 3"),
            ("the second has no list", "2 a; 3 old b", "2 3"),
        ];
        check(|parts| parts.last_of_runs(&Vec::from_iter(0..parts.0.len())), &table);
    }

    #[test]
    fn small_nights_do_not_displace_the_last_large_one() {
        let table = [
            ("only the log still comes", "2 db=400; 26 db=400; 50 log=1", "26"),
            ("a tenth is left", "2 db=400; 26 db=40", ""),
            ("the dump has come again", "2 db=400; 26 log=1; 50 db=400", ""),
            ("the last dump has failed", "2 db=400; 26 suspect db=400; 50 log=1", "2"),
            ("the small size is accepted", "2 db=400; 26 accepted db=1; 50 db=1", ""),
            ("the large size was accepted", "2 accepted db=400; 26 log=1", "2"),
        ];
        check(|parts| parts.last_of_their_size(), &table);
    }

    #[test]
    fn the_last_accepted_delivery_stays_while_it_hides_earlier_ones() {
        let table = [
            ("none is accepted", "2 a; 26 a", ""),
            ("two are accepted", "2 a; 26 accepted a; 50 accepted a; 74 a", "50"),
            ("the earlier ones are pruned", "26 accepted a; 50 a", ""),
        ];
        check(|parts| Vec::from_iter(parts.last_accepted()), &table);
    }

    #[test]
    fn a_failure_lowers_its_neighbors_until_its_files_come_again() {
        let table = [
            ("nothing fails", "2 a; 3 b", ""),
            ("another job of its day", "1 a; 22 suspect b", "1 22"),
            ("another job before midnight", "23 a; 25 suspect b", "23 25"),
            ("another job after it", "2 suspect a; 3 b", "2 3"),
            ("the nights before and after", "2 a; 26 suspect a; 50 a", "26"),
            ("a second try succeeds", "1 b; 2 suspect a; 3 a", ""),
            ("a second try fails", "13 b; 23 suspect a; 34 suspect a", "13 23 34"),
            ("it has delivered no file", "2 suspect; 3 a", "2 3"),
            ("it has no list", "2 suspect old a; 3 a", "2 3"),
        ];
        check(|parts| Vec::from_iter(parts.beside_failures()), &table);
    }
}
