//! The `period` and `drill` settings: schedules, and the jitter added to them.

use super::cron::Cron;
use crate::backup::file_id::FileId;
use crate::util::units;
use jiff::civil::{Time, Weekday, date};
use jiff::{Span, ToSpan, Zoned};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A schedule in the local time of the node's host, such as `30m`, `1d at 02:00`, `1w at sun 02:00`
/// or `0 2 * * 1-5`.
#[derive(Clone, Debug)]
pub struct Period {
    text: String,
    schedule: Schedule,
}

#[derive(Clone, Debug)]
enum Schedule {
    Every(Span),
    At(Span, Option<Weekday>, Time),
    Cron(Cron),
}

impl Period {
    /// Returns when the next run is due after one that started at `last`.
    pub fn after(&self, last: &Zoned) -> Result<Zoned, jiff::Error> {
        let (every, weekday, time) = match &self.schedule {
            Schedule::Every(every) => return last.checked_add(*every),
            Schedule::Cron(cron) => return cron.after(last),
            Schedule::At(every, weekday, time) => (*every, *weekday, *time),
        };
        // Search from one step before the interval ends, so that a late run does not push the next
        // one past its usual time.
        let step = if weekday.is_some() { 1.week() } else { 1.day() };
        // On the wall clock, 24 hours are one day also when summer time begins or ends.
        let from = last.datetime().checked_add(every)?.checked_sub(step)?;
        let mut day = from.date();
        loop {
            let due = day.to_datetime(time).to_zoned(last.time_zone().clone())?;
            let is_later = day.to_datetime(time) > from && due > *last;
            if is_later && weekday.is_none_or(|weekday| day.weekday() == weekday) {
                return Ok(due);
            }
            day = day.tomorrow()?;
        }
    }

    /// Returns whether the schedule names a time of day. If so, even the first run waits for it.
    pub fn has_hour(&self) -> bool {
        !matches!(self.schedule, Schedule::Every(_))
    }
}

impl FromStr for Period {
    type Err = String;

    fn from_str(text: &str) -> Result<Period, String> {
        if Cron::looks_like_cron(text) {
            return Ok(Period {
                text: text.to_owned(),
                schedule: Schedule::Cron(Cron::parse(text)?),
            });
        }
        let why = |cause: String| {
            let examples = "30m, daily at 2am, 1w at sun 02:00 or, as in crontab, 0 2 * * 1-5";
            format!("period: {cause} (a period is like {examples})")
        };
        let (every, at) = interval_and_time(text).map_err(why)?;
        let minimum = match at {
            None => 1.minute(),
            Some((None, _)) => 1.day(),
            Some((Some(_), _)) => 1.week(),
        };
        // Any Monday at noon.
        let from = date(2024, 1, 1).at(12, 0, 0, 0);
        let end_of = |span: Span| from.checked_add(span).map_err(|_| why("it is too long".into()));
        if end_of(every)? < end_of(minimum)? {
            return Err(match at {
                None => "period must be at least a minute".to_owned(),
                Some(_) => format!("period names a time that comes less often than {every:#}"),
            });
        }
        let schedule = match at {
            None => Schedule::Every(every),
            Some((weekday, time)) => Schedule::At(every, weekday, time),
        };
        Ok(Period { text: text.to_owned(), schedule })
    }
}

/// A time of day, on one weekday or on any.
type TimeInWeek = (Option<Weekday>, Time);

/// Parses `[every] [DURATION] [on WEEKDAY] [at TIME]`; `on` and `at` are optional too.
fn interval_and_time(text: &str) -> Result<(Span, Option<TimeInWeek>), String> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    if words.first().is_some_and(|word| word.eq_ignore_ascii_case("every")) {
        words.remove(0);
    }
    let no_interval = match units::span(&words.join(" ")) {
        Ok(every) => return Ok((every, None)),
        Err(why) => why,
    };
    let is_filler =
        |word: &str| ["at", "on"].iter().any(|filler| word.eq_ignore_ascii_case(filler));
    let weekday = |word: &str| units::weekday(word.trim_end_matches(','));
    let begins_time = |index: &usize| {
        let (word, pair) = (words[*index], &words[*index..words.len().min(index + 2)]);
        is_filler(word)
            || weekday(word).is_some()
            || [word, pair.join(" ").as_str()]
                .iter()
                .any(|candidate| units::time_of_day(candidate).is_ok())
    };
    let (interval, rest) = words.split_at((0..words.len()).find(begins_time).ok_or(no_interval)?);
    let rest = rest.iter().copied().filter(|word| !is_filler(word));
    let (days, time): (Vec<&str>, Vec<&str>) = rest.partition(|word| weekday(word).is_some());
    if days.len() > 1 {
        return Err("several weekdays need a cron expression, such as 0 2 * * mon,thu".into());
    }
    let day = days.first().and_then(|word| weekday(word));
    let time = match time.is_empty() && day.is_some() {
        true => Time::midnight(),
        false => units::time_of_day(&time.join(" "))?,
    };
    let every = match (interval, day) {
        ([], Some(_)) => 1.week(),
        ([], None) => 1.day(),
        _ => units::span(interval.join(" ").trim_end_matches(','))?,
    };
    Ok((every, Some((day, time))))
}

impl PartialEq for Period {
    fn eq(&self, other: &Period) -> bool {
        self.text == other.text
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns a delay below `jitter` for the run that is due at `due`. It is derived from `key` and
/// `due`, so it is stable across calls and differs between keys.
pub fn jitter_delay(key: &str, due: &Zoned, jitter: Duration) -> Duration {
    let FileId(hash) = FileId::of(format!("{key}\0{}", due.timestamp()).as_bytes());
    let random = u64::from_le_bytes(hash[..8].try_into().expect("a hash has eight bytes"));
    let seconds = jitter.as_secs();
    Duration::from_secs(if seconds == 0 { 0 } else { random % seconds })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(period: &str, last: &str) -> String {
        let period: Period = period.parse().unwrap();
        let last: Zoned = last.parse().unwrap();
        period.after(&last).unwrap().datetime().to_string()
    }

    #[test]
    fn periods_and_hours() {
        let monday = "2024-01-01T14:00[Europe/Berlin]";
        assert_eq!(next("30m", monday), "2024-01-01T14:30:00");
        assert_eq!(next("1d at 02:00", monday), "2024-01-02T02:00:00");
        assert_eq!(next("1d at 02:00", "2024-01-02T02:00:01[UTC]"), "2024-01-03T02:00:00");
        assert_eq!(next("2d at 02:00", "2024-01-02T02:00:01[UTC]"), "2024-01-04T02:00:00");
        assert_eq!(next("1w at sun 03:30", monday), "2024-01-07T03:30:00");
        assert_eq!(next("1mo at 02:00", monday), "2024-02-01T02:00:00");
        assert_eq!(next("30 4 1,15 * *", monday), "2024-01-15T04:30:00");
        // 02:30 does not exist on that day, but the run still happens once.
        assert_eq!(next("1d at 02:30", "2024-03-30T02:30[Europe/Berlin]"), "2024-03-31T03:30:00");
    }

    #[test]
    fn rejects_invalid_periods() {
        for invalid in
            ["", "5s", "-1d", "1h at 02:00", "1d at sun 02:00", "1d at 25:00", "1d at 2h"]
        {
            assert!(invalid.parse::<Period>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn jitter_is_stable_and_within_its_bound() {
        let due: Zoned = "2024-01-01T02:00[UTC]".parse().unwrap();
        let jitter = Duration::from_secs(1800);
        let delays: Vec<_> =
            (0..20).map(|n| jitter_delay(&format!("web{n}"), &due, jitter)).collect();
        assert!(delays.iter().all(|delay| *delay < jitter));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
        assert_eq!(jitter_delay("web3", &due, jitter), delays[3]);
        assert_eq!(jitter_delay("web3", &due, Duration::ZERO), Duration::ZERO);
    }
}
