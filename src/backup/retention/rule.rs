//! Which snapshots go: a rule, what there is, and nothing else. Whoever's clock is wrong changes
//! nothing here: ages are between snapshots, by the times at which the log took them.
//!
//! - What a rule keeps is restic's `forget`, with the snapshots of each strategy and its paths for
//!   themselves, in UTC.
//! - One that is not complete counts for nothing: no complete one goes because of it. It is kept
//!   itself as long as it would be if it were complete.
//! - The newest one stays, and the newest complete one, whatever a rule says.

use crate::backup::strategy::{Keep, Per};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};

/// A snapshot, as far as that matters to a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Under the node's `snapshots/`.
    pub name: String,
    /// What it is one of: the snapshots that take each other's place.
    pub of: String,
    /// When the log took it, by the cluster's time; of a rebuilt one, when it was made.
    pub at: Timestamp,
    pub is_complete: bool,
    /// Why it stays in any case.
    pub held: Option<&'static str>,
}

/// A snapshot, and why it is kept: for no reason, it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fate {
    pub name: String,
    pub kept: Vec<&'static str>,
}

/// What becomes of the snapshots of one strategy and its paths, the newest first; `candidates`
/// begins with the oldest. Without a rule, nothing goes.
pub fn fates(keep: Option<&Keep>, mut candidates: Vec<Candidate>) -> Vec<Fate> {
    candidates.reverse();
    let all: Vec<usize> = (0..candidates.len()).collect();
    let complete: Vec<usize> =
        all.iter().copied().filter(|number| candidates[*number].is_complete).collect();
    let mut kept = vec![Vec::new(); candidates.len()];
    let mut say = |number: Option<&usize>, why| {
        if let Some(number) = number {
            kept[*number].push(why);
        }
    };
    say(all.first(), "newest");
    say(complete.first().filter(|first| all.first() != Some(first)), "newest complete");
    for number in &all {
        if let Some(why) = candidates[*number].held {
            say(Some(number), why);
        }
    }
    match keep {
        None => all.iter().for_each(|number| say(Some(number), "no rule")),
        Some(keep) => {
            for (number, why) in by_rule(keep, &candidates, &complete) {
                say(Some(&number), why);
            }
            for (number, why) in by_rule(keep, &candidates, &all) {
                say(Some(&number).filter(|number| !candidates[**number].is_complete), why);
            }
        }
    }
    let named = candidates.into_iter().zip(kept);
    named.map(|(candidate, kept)| Fate { name: candidate.name, kept }).collect()
}

/// Those of `numbers`, the newest first, that a rule keeps, and by which word.
fn by_rule(keep: &Keep, candidates: &[Candidate], numbers: &[usize]) -> Vec<(usize, &'static str)> {
    let time = |number: &usize| candidates[*number].at.to_zoned(TimeZone::UTC);
    let mut kept = Vec::new();
    for (per, count) in &keep.counts {
        let (mut left, mut last) = (*count, None);
        for (place, number) in numbers.iter().enumerate() {
            let of = period(*per, place, &time(number));
            // What is left of the count is the oldest one's: it stands for all before it.
            let is_oldest = place + 1 == numbers.len();
            if left > 0 && (last.as_ref() != Some(&of) || is_oldest) {
                kept.push((*number, per.name()));
                (left, last) = (left - 1, Some(of));
            }
        }
    }
    let since = numbers.first().and_then(|newest| keep.since(&time(newest)));
    let recent =
        numbers.iter().filter(|number| since.is_some_and(|at| candidates[**number].at > at));
    kept.extend(recent.map(|number| (*number, "within")));
    kept
}

/// What tells one hour, day ... from another.
fn period(per: Per, place: usize, at: &Zoned) -> (i64, i64, i64, i64) {
    let (year, month, day) = (at.year().into(), at.month().into(), at.day().into());
    match per {
        Per::Snapshot => (place as i64, 0, 0, 0),
        Per::Hour => (year, month, day, at.hour().into()),
        Per::Day => (year, month, day, 0),
        Per::Week => {
            let week = at.date().iso_week_date();
            (week.year().into(), week.week().into(), 0, 0)
        }
        Per::Month => (year, month, 0, 0),
        Per::Year => (year, 0, 0, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `2024-03-01T12` is complete, `~2024-03-01T12` is not, `!2024-03-01T12` is held.
    fn candidate(text: &str) -> Candidate {
        let time = text.trim_start_matches(['~', '!']);
        Candidate {
            name: text.to_owned(),
            of: "x".to_owned(),
            at: format!("{time}:00:00Z").parse().unwrap(),
            is_complete: !text.starts_with('~'),
            held: text.starts_with('!').then_some("held"),
        }
    }

    /// What stays, the newest first.
    fn kept(rule: &str, snapshots: &[&str]) -> Vec<String> {
        let candidates = snapshots.iter().map(|text| candidate(text)).collect();
        let fates = fates(Some(&rule.parse().unwrap()), candidates);
        fates.into_iter().filter(|fate| !fate.kept.is_empty()).map(|fate| fate.name).collect()
    }

    #[test]
    fn each_word_keeps_the_last_of_its_period() {
        let all = [
            "2022-06-01T00",
            "2023-01-01T00",
            "2023-12-31T23",
            "2024-01-01T00",
            "2024-01-07T22",
            "2024-01-07T23",
            "2024-01-08T00",
            "2024-01-08T01",
        ];
        for (rule, left) in [
            ("last 1", &["2024-01-08T01"][..]),
            ("last 3", &["2024-01-08T01", "2024-01-08T00", "2024-01-07T23"]),
            ("hourly 2", &["2024-01-08T01", "2024-01-08T00"]),
            ("daily 2", &["2024-01-08T01", "2024-01-07T23"]),
            // A week begins on Monday, also the first of a year.
            ("weekly 3", &["2024-01-08T01", "2024-01-07T23", "2023-12-31T23"]),
            ("monthly 2", &["2024-01-08T01", "2023-12-31T23"]),
            ("yearly 2", &["2024-01-08T01", "2023-12-31T23"]),
            // The oldest one stands for what was before it.
            ("yearly 9", &["2024-01-08T01", "2023-12-31T23", "2022-06-01T00"]),
            ("within 2h", &["2024-01-08T01", "2024-01-08T00"]),
            (
                "within 1d last 1",
                &["2024-01-08T01", "2024-01-08T00", "2024-01-07T23", "2024-01-07T22"],
            ),
        ] {
            assert_eq!(kept(rule, &all), left, "{rule}");
        }
        assert_eq!(kept("within 19000y", &all).len(), all.len());
        assert!(
            fates(None, all.iter().map(|text| candidate(text)).collect())
                .iter()
                .all(|fate| !fate.kept.is_empty())
        );
    }

    #[test]
    fn what_is_not_complete_counts_for_nothing() {
        let all = ["2024-01-01T00", "2024-01-02T00", "~2024-01-02T09", "~2024-01-03T00"];
        // The complete one of the day stays beside the other, and so does that.
        assert_eq!(
            kept("daily 2", &all),
            ["~2024-01-03T00", "~2024-01-02T09", "2024-01-02T00", "2024-01-01T00"]
        );
        assert_eq!(kept("last 1", &all), ["~2024-01-03T00", "2024-01-02T00"]);
        let later = ["2024-01-01T00", "~2024-01-02T00", "2024-01-03T00", "2024-01-04T00"];
        assert_eq!(kept("last 2", &later), ["2024-01-04T00", "2024-01-03T00"]);
        assert_eq!(kept("last 1", &["~2024-01-01T00", "~2024-01-02T00"]), ["~2024-01-02T00"]);
    }

    #[test]
    fn the_newest_stay_whatever_time_it_is() {
        // Nobody's clock is asked: a backup that stopped years ago loses nothing more.
        let all = ["2004-01-01T00", "!2004-01-02T00", "2004-01-09T00", "2004-01-09T01"];
        assert_eq!(kept("within 1h", &all), ["2004-01-09T01", "!2004-01-02T00"]);
        // One from a clock that was ahead displaces by count, not by age.
        let ahead = ["2024-01-01T00", "2024-01-02T00", "2034-01-01T00"];
        assert_eq!(kept("daily 3", &ahead).len(), 3);
        // Nor does it stay the newest when the clock is right again.
        assert_eq!(kept("last 1", &["2034-01-01T00", "2024-01-03T00"]), ["2024-01-03T00"]);
    }
}
