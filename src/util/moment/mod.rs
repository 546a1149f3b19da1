//! The one reading of the times that users type, for the history and for backups.
//!
//! [`Written`] is what a text says. With the current time and the user's zone it becomes a
//! [`Moment`]. A text that could mean two instants is refused.

mod syntax;
#[cfg(test)]
mod tests;

use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::{DateTimeParser, DateTimePrinter};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, Zoned};
use std::fmt;
use std::sync::OnceLock;
use syntax::{Calendar, Day, Unit, Zone};

pub(crate) use syntax::Written;

/// The forms of a time, for messages.
pub(crate) const FORMS: &str =
    "a time such as 2026-12-24, 2026-12-24T17:30, 17:30 or yesterday, or an age such as 10m";

/// The time of a command, so that an age means the same in its output and in its requests.
pub(crate) static OF_COMMAND: OnceLock<Zoned> = OnceLock::new();

/// The seconds that a time names: all of a month, a day or a minute, or just one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// The first instant, in the user's zone.
    pub start: Zoned,
    /// An instant in the last second. It equals `start` if the time has seconds.
    pub last: Timestamp,
}

/// Why a well-formed time names no single instant.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimeError {
    #[error("there is no such date")]
    NoSuchDate,
    #[error("that date is a {0:?}")]
    WrongWeekday(jiff::civil::Weekday),
    #[error("that time has not come yet today: put `yesterday` or a date before it")]
    LaterToday,
    #[error("the clocks skipped that time: add an offset, such as {0}")]
    Skipped(Offset),
    #[error("the clocks showed that time twice: add the offset {0} or {1}")]
    Repeated(Offset, Offset),
    #[error("{0} is not this host's time zone then: write an offset, such as +01:00, or UTC")]
    ForeignZone(String),
    #[error("TZ gives that name to the offset {0}: write an offset in its place")]
    MisnamedZone(Offset),
    #[error("TZ or /etc/localtime is an unknown time zone: correct it, or install tzdata")]
    UnknownZone,
}

impl Written {
    /// Returns the moment for a user whose clock shows `now`.
    pub fn resolve(&self, now: &Zoned) -> Result<Moment, TimeError> {
        let instant = match self {
            Written::Calendar(calendar) => return calendar.resolve(now),
            Written::Instant(instant) => *instant,
            Written::Age(age) => {
                now.timestamp().checked_sub(*age).map_err(|_| TimeError::NoSuchDate)?
            }
        };
        Ok(Moment { start: instant.to_zoned(now.time_zone().clone()), last: instant })
    }

    /// Returns whether the moment moves with the clock, as an age does.
    pub fn is_relative(&self) -> bool {
        matches!(self, Written::Age(_))
    }

    /// Returns whether it has a date but no zone.
    pub fn is_local_date(&self) -> bool {
        matches!(self, Written::Calendar(Calendar { day: Day::Date(_), zone: None, .. }))
    }
}

impl Calendar {
    fn resolve(&self, now: &Zoned) -> Result<Moment, TimeError> {
        let zone = match &self.zone {
            Some(Zone::Offset(offset)) => TimeZone::fixed(*offset),
            Some(Zone::Universal(name)) => {
                // With TZ=UTC+3, `date` and `date -u` print the same name.
                let own = now.time_zone().to_offset_info(now.timestamp());
                if own.offset() != Offset::UTC && own.abbreviation().eq_ignore_ascii_case(name) {
                    return Err(TimeError::MisnamedZone(own.offset()));
                }
                TimeZone::UTC
            }
            _ if now.time_zone().is_unknown() => return Err(TimeError::UnknownZone),
            Some(Zone::Abbreviation(_)) | None => now.time_zone().clone(),
        };

        let date = self.date(now.with_time_zone(zone.clone()).date())?;
        let start = match self.time {
            Some(time) => self.instant(&zone, date.to_datetime(time))?,
            None => date.to_zoned(zone).map_err(|_| TimeError::NoSuchDate)?,
        };
        if self.day == Day::Unstated && start > *now {
            return Err(TimeError::LaterToday);
        }

        let end = start.checked_add(self.unit.span()).map_err(|_| TimeError::NoSuchDate)?;
        let last = end.timestamp() - Span::new().seconds(1);
        Ok(Moment { start: start.with_time_zone(now.time_zone().clone()), last })
    }

    fn date(&self, today: Date) -> Result<Date, TimeError> {
        let date = match self.day {
            Day::Date(date) => date,
            Day::Unstated | Day::Today => today,
            Day::Yesterday => today.yesterday().map_err(|_| TimeError::NoSuchDate)?,
        };
        match self.weekday {
            Some(weekday) if weekday != date.weekday() => {
                Err(TimeError::WrongWeekday(date.weekday()))
            }
            _ => Ok(date),
        }
    }

    /// Returns the only instant at which the clocks of `zone` showed `clock`. Abbreviations are not
    /// unique in the world, so one counts only if it is the zone's own.
    fn instant(&self, zone: &TimeZone, clock: DateTime) -> Result<Zoned, TimeError> {
        let offsets = match zone.to_ambiguous_timestamp(clock).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            AmbiguousOffset::Gap { before, .. } => return Err(TimeError::Skipped(before)),
        };
        let instants = offsets.iter().map(|offset| offset.to_timestamp(clock));
        let mut instants: Vec<Timestamp> =
            instants.collect::<Result<_, _>>().map_err(|_| TimeError::NoSuchDate)?;

        if let Some(Zone::Abbreviation(name)) = &self.zone {
            instants
                .retain(|it| zone.to_offset_info(*it).abbreviation().eq_ignore_ascii_case(name));
            if instants.is_empty() {
                return Err(TimeError::ForeignZone(name.to_uppercase()));
            }
        }
        match instants[..] {
            [only] => Ok(only.to_zoned(zone.clone())),
            _ => Err(TimeError::Repeated(offsets[0], offsets[1])),
        }
    }
}

impl Unit {
    fn span(self) -> Span {
        match self {
            Unit::Year => Span::new().years(1),
            Unit::Month => Span::new().months(1),
            Unit::Day => Span::new().days(1),
            Unit::Hour => Span::new().hours(1),
            Unit::Minute => Span::new().minutes(1),
            Unit::Second => Span::new().seconds(1),
        }
    }
}

/// The first and the last second, or the only one.
impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", in_both_zones(&self.start))?;
        if self.last != self.start.timestamp() {
            let last = self.last.to_zoned(self.start.time_zone().clone());
            write!(f, " to {}", in_both_zones(&last))?;
        }
        Ok(())
    }
}

/// Returns the time in this process's zone. That is UTC if the host has none, and
/// [`TimeZone::unknown`] if it names one that does not exist.
pub(crate) fn now() -> Zoned {
    let is_set =
        || std::env::var_os("TZ").is_some() || std::fs::symlink_metadata("/etc/localtime").is_ok();
    let zone = match TimeZone::try_system() {
        Ok(zone) if !zone.is_unknown() => zone,
        _ if is_set() => TimeZone::unknown(),
        _ => TimeZone::UTC,
    };
    Timestamp::now().to_zoned(zone)
}

/// Formats an instant with its offset, so that it means the same on every host. `digits` is the
/// length of the fraction.
pub(crate) fn show(time: &Zoned, digits: u8) -> String {
    let printer = DateTimePrinter::new().precision(Some(digits));
    match time.offset() {
        Offset::UTC => printer.timestamp_to_string(&time.timestamp()),
        offset => printer.timestamp_with_offset_to_string(&time.timestamp(), offset),
    }
}

/// Formats an instant in its zone, and also in UTC if that differs.
pub(crate) fn in_both_zones(time: &Zoned) -> String {
    let digits = if time.time().millisecond() == 0 { 0 } else { 3 };
    let local = show(time, digits);
    match time.offset() {
        Offset::UTC => local,
        _ => format!("{local} ({})", show(&time.with_time_zone(TimeZone::UTC), digits)),
    }
}

/// Returns a text from which [`zone_named`] gets this process's zone. For a zone without a name or
/// a POSIX rule, that is the current offset.
pub(crate) fn own_zone_name() -> String {
    let now = now();
    let name = DateTimePrinter::new().time_zone_to_string(now.time_zone());
    name.unwrap_or_else(|_| now.strftime("%:z").to_string())
}

/// Returns the zone that [`own_zone_name`] named on some host.
pub(crate) fn zone_named(name: &str) -> Result<TimeZone, jiff::Error> {
    DateTimeParser::new().parse_time_zone(name)
}

/// Formats nanoseconds since the epoch for JSON: in RFC 3339 and UTC.
pub(crate) fn rfc_3339(nanoseconds: u64) -> String {
    Timestamp::from_nanosecond(nanoseconds.into()).expect("a u64 ends in the year 2554").to_string()
}
