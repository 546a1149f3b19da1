//! Tells the snapshots from the middle of a script from those of its end.
//!
//! Without `keepfs backup store`, a `backup` directory gets a snapshot at each pause. The one at
//! the end of a run stays the newest for much longer than those before it.

use jiff::{SignedDuration, Timestamp};
use std::collections::VecDeque;

/// A snapshot is compared with those of this time after it.
const WINDOW: SignedDuration = SignedDuration::from_hours(12);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    End,
    /// One of the next twelve hours has stayed the newest for over twice as long.
    Step,
    /// It is of the newest twelve hours, so it cannot be judged yet.
    Recent,
}

/// Judges the snapshots of one series by their `times`, which are ordered newest first.
pub(super) fn places(times: &[Timestamp]) -> Vec<Place> {
    // The later snapshots of the window that no earlier one has outlasted, the longest first.
    let mut rivals = VecDeque::<(Timestamp, SignedDuration)>::new();
    let mut places = Vec::new();

    for (position, &at) in times.iter().enumerate() {
        let is_far = |later: Timestamp| later.duration_since(at) > WINDOW;
        let lasted = times[position.saturating_sub(1)].duration_since(at);
        while rivals.pop_front_if(|(later, _)| is_far(*later)).is_some() {}

        places.push(match rivals.front() {
            _ if !is_far(times[0]) => Place::Recent,
            Some((_, longest)) if *longest > lasted * 2 => Place::Step,
            _ => Place::End,
        });

        while rivals.pop_back_if(|(_, other)| *other <= lasted).is_some() {}
        rivals.push_back((at, lasted));
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    /// B61
    #[test]
    fn a_snapshot_is_a_step_if_a_near_one_lasts_over_twice_as_long() {
        for (situation, hours, expected) in [
            ("one a night", "2 26 50", "EER"),
            ("three a night", "1 2 3 25 26 27", "SSERRR"),
            ("two jobs, far apart", "2 14 26 38 50", "EEERR"),
            ("every hour", "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15", "EERRRRRRRRRRRRR"),
            ("exactly twice as long", "0 8 24", "EER"),
            ("the longer one is too late", "0 13 60", "EER"),
        ] {
            let time = |hour: &str| Timestamp::from_second(hour.parse::<i64>().unwrap() * 3600);
            let times = Vec::from_iter(hours.rsplit(' ').map(|it| time(it).unwrap()));

            let letters = places(&times).into_iter().rev().map(|it| format!("{it:?}").remove(0));
            assert_eq!(String::from_iter(letters), expected, "{situation}");
        }
    }
}
