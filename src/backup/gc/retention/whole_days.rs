//! Keeps the deliveries that belong with those that a policy selects.
//!
//! One script or one night can make several snapshots of a `backup` directory, each with other
//! files. All indexes here are into a list that is ordered newest first.

use crate::backup::model::delivery::WINDOW;
use crate::backup::model::rank::Rank;
use crate::backup::model::shrinkage::has_shrunk;
use crate::cluster::delivered_files::{DeliveredFiles, SeenNames};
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
