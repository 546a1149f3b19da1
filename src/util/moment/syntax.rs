//! The syntax of times: ISO 8601, clock times, the outputs of `date` in English, and ages.

use crate::util::units;
use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time, Weekday};
use jiff::tz::Offset;
use std::time::Duration;

/// The longest time, in bytes.
const LENGTH_MAX: usize = 100;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A time as its text states it, before the clock and the zone are known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Written {
    Instant(Timestamp),
    Age(Duration),
    Calendar(Calendar),
}

/// A date, a time of day, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Calendar {
    pub(super) day: Day,
    pub(super) weekday: Option<Weekday>,
    pub(super) time: Option<Time>,
    /// The smallest field that is written.
    pub(super) unit: Unit,
    pub(super) zone: Option<Zone>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Day {
    Unstated,
    Today,
    Yesterday,
    Date(Date),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Zone {
    Offset(Offset),
    /// `z`, `utc` or `gmt`.
    Universal(&'static str),
    /// A name such as `cet`.
    Abbreviation(String),
}

impl Written {
    /// Returns `None` if `text` is not a time.
    pub fn parse(text: &str) -> Option<Written> {
        if text.len() > LENGTH_MAX {
            return None;
        }
        let words = Vec::from_iter(text.split_whitespace());
        let lower = words.join(" ").to_lowercase();

        match lower.as_str() {
            "now" => return Some(Written::Age(Duration::ZERO)),
            // As for date(1) and git.
            "yesterday" => return Some(Written::Age(DAY)),
            _ => {}
        }
        if let Some(seconds) = lower.strip_prefix('@') {
            return unix_time(seconds).map(Written::Instant);
        }

        let calendar = numeric(&lower).or_else(|| in_words(&lower));
        calendar.map(Written::Calendar).or_else(|| compact(text)).or_else(|| age(text))
    }
}

fn unix_time(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    Timestamp::new(number(seconds, 1..=12)?, nanoseconds(fraction)?).ok()
}

/// Parses the rarer forms of ISO 8601 and RFC 9557, such as `20261224T173000Z`.
fn compact(text: &str) -> Option<Written> {
    if let Ok(instant) = text.parse() {
        return Some(Written::Instant(instant));
    }

    // A zone in brackets would be ignored, and a bare number is a zxid or an id.
    let is_local = !text.contains('[') && text.contains(['T', 't', '-']);
    let clock: DateTime = text.parse().ok().filter(|_| is_local)?;
    Some(Written::Calendar(Calendar {
        day: Day::Date(clock.date()),
        weekday: None,
        time: Some(clock.time()),
        unit: Unit::Second,
        zone: None,
    }))
}

/// Parses `10m` or `2 hours ago`. With a colon it is a time of day, never an age.
fn age(text: &str) -> Option<Written> {
    let length = text.trim().trim_end_matches(" ago");
    units::duration(length).ok().filter(|_| !text.contains(':')).map(Written::Age)
}

/// Parses the fields from the year down, such as `2026-12` or `2026-12-24 17:30:05.25 +01:00`.
fn numeric(text: &str) -> Option<Calendar> {
    let (text, zone) = split_zone(text.trim_end_matches(['-', 't']))?;
    let (text, fraction) =
        text.split_once(['.', ',']).map_or((text, None), |it| (it.0, Some(it.1)));

    let mut fields = text.split(['-', 't', ' ', ':']);
    let year = number(fields.next()?, 4..=4)?;
    let fields: Vec<i8> = fields.map(|field| number(field, 1..=2)).collect::<Option<_>>()?;
    let units = [Unit::Year, Unit::Month, Unit::Day, Unit::Hour, Unit::Minute, Unit::Second];
    let unit = *units.get(fields.len())?;
    if fraction.is_some() && unit != Unit::Second {
        return None;
    }

    let field = |index: usize, default: i8| fields.get(index).copied().unwrap_or(default);
    let date = Date::new(year, field(0, 1), field(1, 1)).ok()?;
    let nanoseconds = fraction.map_or(Some(0), nanoseconds)?;
    let time = Time::new(field(2, 0), field(3, 0), field(4, 0), nanoseconds).ok()?;

    // Snapshot names have dashes between hours and minutes, and are in UTC.
    let is_name = fields.len() > 3 && !text.contains(':');
    Some(Calendar {
        day: Day::Date(date),
        weekday: None,
        time: (fields.len() > 2).then_some(time),
        unit,
        zone: zone.or(is_name.then_some(Zone::Offset(Offset::UTC))),
    })
}

/// Splits `z`, `utc` or an offset off the end. A minus starts an offset only after a time of day.
fn split_zone(text: &str) -> Option<(&str, Option<Zone>)> {
    for name in ["z", "utc", "gmt"] {
        if let Some(rest) = text.strip_suffix(name) {
            return Some((rest.trim_end(), Some(Zone::Universal(name))));
        }
    }

    let follows_time = |at: &usize| {
        let (before, offset) = text.split_at(*at);
        // `date -Ih` prints `2026-12-24T14-05:00`.
        before.contains(':')
            || before.ends_with(' ')
            || before.contains('t') && offset.contains(':')
    };
    let minus = text.rfind('-').filter(follows_time);
    match text.rfind('+').or(minus) {
        Some(at) => Some((text[..at].trim_end(), Some(Zone::Offset(offset(&text[at..])?)))),
        None => Some((text, None)),
    }
}

/// Parses `+01`, `+0100` or `+01:00`.
fn offset(text: &str) -> Option<Offset> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let digits = text.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    let (hours, minutes) = digits.split_at_checked(2)?;

    let hours: i32 = number(hours, 2..=2)?;
    let minutes: i32 = if minutes.is_empty() { 0 } else { number(minutes, 2..=2)? };
    Offset::from_seconds(sign * (hours * 3600 + minutes * 60)).ok().filter(|_| minutes < 60)
}

/// The parts of a time in words. Each may occur once, in any order.
#[derive(Default)]
struct Parts {
    day: Option<Day>,
    weekday: Option<Weekday>,
    year: Option<i16>,
    month: Option<i8>,
    day_of_month: Option<i8>,
    time: Option<Time>,
    unit: Option<Unit>,
    zone: Option<Zone>,
}

/// Parses `14:30`, `yesterday 2pm`, `Thu 2026-12-24 17:30 CET` or `Thu Dec 24 17:30:05 UTC 2026`.
fn in_words(text: &str) -> Option<Calendar> {
    let text = text.replace(", ", " ").replace(" am", "am").replace(" pm", "pm");
    let mut parts = Parts::default();
    for word in text.split(' ').filter(|word| *word != "at") {
        parts.add(word)?;
    }

    let day = match (parts.day, parts.year, parts.month, parts.day_of_month) {
        (None, Some(year), Some(month), Some(day)) => Day::Date(Date::new(year, month, day).ok()?),
        (Some(day), None, None, None) => day,
        // A weekday alone could be in any week.
        (None, None, None, None) if parts.time.is_some() && parts.weekday.is_none() => {
            Day::Unstated
        }
        _ => return None,
    };
    if parts.time.is_none() && matches!(parts.zone, Some(Zone::Abbreviation(_))) {
        return None;
    }

    let unit = parts.unit.unwrap_or(Unit::Day);
    Some(Calendar { day, weekday: parts.weekday, time: parts.time, unit, zone: parts.zone })
}

impl Parts {
    /// Returns `None` if the word is unknown or repeats a part.
    fn add(&mut self, word: &str) -> Option<()> {
        if word == "today" {
            set(&mut self.day, Day::Today)
        } else if word == "yesterday" {
            set(&mut self.day, Day::Yesterday)
        } else if let Some(weekday) = units::weekday(word) {
            set(&mut self.weekday, weekday)
        } else if let Some(index) = units::position_of_name(&units::MONTHS, word) {
            set(&mut self.month, index as i8 + 1)
        } else if let Some(year) = number(word, 4..=4) {
            set(&mut self.year, year)
        } else if let Some(day) = number(word, 1..=2) {
            set(&mut self.day_of_month, day)
        } else if let Some(Calendar { day, unit: Unit::Day, zone: None, .. }) = numeric(word) {
            set(&mut self.day, day)
        } else {
            self.add_time_or_zone(word)
        }
    }

    fn add_time_or_zone(&mut self, word: &str) -> Option<()> {
        if let Some(offset) = offset(word) {
            return set(&mut self.zone, Zone::Offset(offset));
        }
        let (clock, zone) = split_zone(word)?;
        let (whole, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, "0"));

        if let Ok(time) = units::time_of_day(whole) {
            let unit = if whole.matches(':').count() == 2 { Unit::Second } else { Unit::Minute };
            if whole != clock && unit != Unit::Second {
                return None;
            }
            self.unit = Some(unit);
            set(
                &mut self.time,
                time.with().subsec_nanosecond(nanoseconds(fraction)?).build().ok()?,
            )?;
        } else if !clock.is_empty() {
            // `date` prints the zone after the time.
            let is_name = self.time.is_some() && word.bytes().all(|it| it.is_ascii_alphabetic());
            return is_name.then(|| set(&mut self.zone, Zone::Abbreviation(word.to_owned())))?;
        }
        zone.map_or(Some(()), |zone| set(&mut self.zone, zone))
    }
}

/// Fills an empty slot, and returns `None` if it was full.
fn set<T>(slot: &mut Option<T>, value: T) -> Option<()> {
    slot.replace(value).is_none().then_some(())
}

/// Parses a number without a sign, which has this many digits.
fn number<T: std::str::FromStr>(text: &str, digits: std::ops::RangeInclusive<usize>) -> Option<T> {
    let is_number = digits.contains(&text.len()) && text.bytes().all(|it| it.is_ascii_digit());
    text.parse().ok().filter(|_| is_number)
}

/// Converts the digits after a decimal point.
fn nanoseconds(fraction: &str) -> Option<i32> {
    let value: i32 = number(fraction, 1..=9)?;
    Some(value * 10_i32.pow(9 - fraction.len() as u32))
}
