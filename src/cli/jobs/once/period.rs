//! The periods of `keepfs once`: calendar periods in the local time zone, or fixed durations.

use crate::config::Span;
use crate::error::Error;
use crate::util::units;
use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};
use std::str::FromStr;
use std::time::Duration;

/// A host whose clock is slightly ahead of the cluster's starts a job just before its period. A
/// start this close to the next period counts toward that period.
const EARLY_START_MAX: SignedDuration = SignedDuration::from_secs(5);
/// The tolerance for an early start is also at most `period / EARLY_START_DIVISOR`.
const EARLY_START_DIVISOR: i32 = 20;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
/// Days and months are counted from this date, and weeks from the Monday before it.
const EPOCH: Date = date(1970, 1, 1);
const EPOCH_MONDAY: Date = date(1969, 12, 29);
/// The longest period. The calendar ends with the year 9999.
const YEARS_MAX: u32 = 8000;

/// A period in which a job runs once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Period {
    /// An hour of the local clock.
    Hour,
    /// Days of the local calendar. Whole weeks begin on Monday.
    Days(i64),
    Months(i64),
    /// Consecutive intervals of this length since 1970-01-01T00:00:00Z.
    Every(Duration),
}

impl FromStr for Period {
    type Err = String;
    fn from_str(text: &str) -> Result<Period, String> {
        let too_long = || format!("the period must be at most {YEARS_MAX} years");
        match (months(text), text.parse::<Span>()) {
            (Some(months), _) if months > i64::from(YEARS_MAX * 12) => Err(too_long()),
            (Some(months), _) => Ok(Period::Months(months)),
            (_, Ok(Span(every))) if every > DAY * 365 * YEARS_MAX => Err(too_long()),
            (_, Ok(Span(every))) if every.as_secs() == 0 => {
                Err("the period must be at least one second".into())
            }
            (_, Ok(Span(HOUR))) => Ok(Period::Hour),
            (_, Ok(Span(every))) if every.as_nanos().is_multiple_of(DAY.as_nanos()) => {
                Ok(Period::Days((every.as_secs() / DAY.as_secs()) as i64))
            }
            (_, Ok(Span(every))) => Ok(Period::Every(every)),
            (_, Err(why)) => {
                Err(format!("the period must be hour, day, week, month or a duration: {why}"))
            }
        }
    }
}

/// Parses a positive number of months and years, and returns it in months. These units have no
/// fixed duration.
fn months(text: &str) -> Option<i64> {
    let span = units::span(text).ok()?;
    let months = i64::from(span.get_years()) * 12 + i64::from(span.get_months());
    (months > 0 && span.years(0).months(0).is_zero()).then_some(months)
}

/// Returns this host's time zone: UTC if it has none, and an error if it names an unknown one.
/// Hosts that silently fell back to UTC would disagree with the others on when a day begins.
pub fn local_zone() -> Result<TimeZone, Error> {
    let zone = crate::util::moment::now().time_zone().clone();
    if !zone.is_unknown() {
        return Ok(zone);
    }

    let source =
        std::env::var_os("TZ").map_or("/etc/localtime".into(), |name| format!("TZ={name:?}"));
    Err(Error::Other(format!("{source} is an unknown time zone; correct it, or install tzdata")))
}

impl Period {
    /// Returns the seconds in one period, with 31 days in each month.
    pub fn seconds(self) -> u64 {
        match self {
            Period::Hour => HOUR.as_secs(),
            Period::Days(days) => DAY.as_secs() * days.unsigned_abs(),
            Period::Months(months) => DAY.as_secs() * 31 * months.unsigned_abs(),
            Period::Every(length) => length.as_secs_f64().ceil() as u64,
        }
    }

    /// Returns the start and exclusive end of the period to which a job started at `time` belongs,
    /// allowing for a slightly early start.
    pub fn for_start_time(
        self,
        time: Timestamp,
        zone: &TimeZone,
    ) -> Result<(Timestamp, Timestamp), Error> {
        let (first, next) = self.containing(time, zone)?;
        let is_early_start = next.duration_since(time)
            <= EARLY_START_MAX.min(next.duration_since(first) / EARLY_START_DIVISOR);
        if is_early_start { self.containing(next, zone) } else { Ok((first, next)) }
    }

    /// Returns the start and exclusive end of the period that contains `time`.
    fn containing(self, time: Timestamp, zone: &TimeZone) -> Result<(Timestamp, Timestamp), Error> {
        self.bounds(time, zone)
            .map_err(|error| Error::Other(format!("cannot compute the period: {error}")))
    }

    fn bounds(
        self,
        time: Timestamp,
        zone: &TimeZone,
    ) -> Result<(Timestamp, Timestamp), jiff::Error> {
        let local = time.to_zoned(zone.clone());
        // Use calendar arithmetic: with daylight saving time, a day is not always 24 hours.
        let between = |first: Date, length: jiff::Span| -> Result<_, jiff::Error> {
            let start = |day: Date| day.to_zoned(zone.clone())?.start_of_day();
            Ok((start(first)?.timestamp(), start(first.checked_add(length)?)?.timestamp()))
        };
        match self {
            Period::Hour => {
                let past = i64::from(local.minute()) * 60 + i64::from(local.second());
                let first = Timestamp::from_second(time.as_second() - past)?;
                Ok((first, first.checked_add(SignedDuration::from_hours(1))?))
            }
            Period::Days(days) => {
                let epoch = if days % 7 == 0 { EPOCH_MONDAY } else { EPOCH };
                let past = i64::from(local.date().since(epoch)?.get_days()).rem_euclid(days);
                between(local.date().checked_sub(past.days())?, days.days())
            }
            Period::Months(months) => {
                let years = i64::from(local.year() - EPOCH.year());
                let past = (years * 12 + i64::from(local.month()) - 1).rem_euclid(months);
                between(local.date().first_of_month().checked_sub(past.months())?, months.months())
            }
            Period::Every(every) => {
                let every = every.as_millis() as i64;
                let first = time.as_millisecond().div_euclid(every) * every;
                Ok((
                    Timestamp::from_millisecond(first)?,
                    Timestamp::from_millisecond(first + every)?,
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn around(period: &str, time: &str, zone: &str) -> (String, String) {
        let zone = TimeZone::posix(zone).unwrap();
        let period: Period = period.parse().unwrap();
        let (first, next) = period.containing(time.parse().unwrap(), &zone).unwrap();
        (first.to_string(), next.to_string())
    }

    fn pair(first: &str, next: &str) -> (String, String) {
        (first.into(), next.into())
    }

    /// The POSIX time zone rule of Berlin.
    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

    #[test]
    fn a_day_follows_daylight_saving_time() {
        let day = |time| around("day", time, BERLIN);
        let spring = pair("2026-03-28T23:00:00Z", "2026-03-29T22:00:00Z");
        assert_eq!(day("2026-03-28T23:00:00Z"), spring);
        assert_eq!(day("2026-03-29T21:59:59Z"), spring, "23 hours");
        let autumn = pair("2026-10-24T22:00:00Z", "2026-10-25T23:00:00Z");
        assert_eq!(day("2026-10-25T22:59:59Z"), autumn, "25 hours");
    }

    #[test]
    fn a_repeated_hour_is_two_periods() {
        let hour = |time| around("hour", time, BERLIN);
        let first = pair("2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z");
        assert_eq!(hour("2026-10-25T00:30:00Z"), first);
        assert_eq!(hour("2026-10-25T01:30:00Z").0, first.1);
        assert_eq!(around("hour", "2026-01-01T00:10:00Z", "IST-5:30").0, "2025-12-31T23:30:00Z");
    }

    #[test]
    fn weeks_start_on_monday_and_durations_align_to_the_epoch() {
        let week = pair("2026-10-18T22:00:00Z", "2026-10-25T23:00:00Z");
        assert_eq!(around("week", "2026-10-25T12:00:00Z", BERLIN), week);
        let quarter = pair("2026-10-25T12:15:00Z", "2026-10-25T12:30:00Z");
        assert_eq!(around("15m", "2026-10-25T12:20:00Z", BERLIN), quarter);
        assert_eq!(around("1s", "1969-12-31T23:59:59.5Z", BERLIN).0, "1969-12-31T23:59:59Z");
    }

    #[test]
    fn every_spelling_of_whole_days_weeks_and_months_follows_the_calendar() {
        let time = "2026-10-25T12:00:00Z";
        for (spellings, first, next) in [
            (&["day", "1d", "24h", "86400s"][..], "2026-10-24T22:00:00Z", "2026-10-25T23:00:00Z"),
            (&["2d", "48h"], "2026-10-23T22:00:00Z", "2026-10-25T23:00:00Z"),
            (&["week", " weekly ", "7d", "168h"], "2026-10-18T22:00:00Z", "2026-10-25T23:00:00Z"),
            (&["14d"], "2026-10-18T22:00:00Z", "2026-11-01T23:00:00Z"),
            (&["month", "1mo", "1 month"], "2026-09-30T22:00:00Z", "2026-10-31T23:00:00Z"),
            (&["3months"], "2026-09-30T22:00:00Z", "2026-12-31T23:00:00Z"),
            (
                &["year", "Yearly", "annually", "12mo"],
                "2025-12-31T23:00:00Z",
                "2026-12-31T23:00:00Z",
            ),
        ] {
            for spelling in spellings {
                assert_eq!(around(spelling, time, BERLIN), pair(first, next), "{spelling}");
            }
        }
        assert_eq!("60m".parse(), Ok(Period::Hour));
    }

    #[test]
    fn a_day_without_a_midnight_begins_when_the_clocks_are_put_forward() {
        let havana = "CST5CDT,M3.2.0/0,M11.1.0/1";
        let day = pair("2026-03-08T05:00:00Z", "2026-03-09T04:00:00Z");
        assert_eq!(around("24h", "2026-03-08T12:00:00Z", havana), day);
        assert_eq!(around("24h", "2026-03-07T12:00:00Z", havana).1, day.0);
    }

    #[test]
    fn invalid_periods_are_rejected() {
        for text in ["", "0mo", "-1mo", "1mo 1d", "9000y", "3000000d", "0s", "10ms", "-1d", "5"] {
            assert!(text.parse::<Period>().is_err(), "{text}");
        }
    }
}
