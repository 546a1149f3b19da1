//! The grammars of durations, sizes, times of day and weekdays, shared by settings, strategies and
//! flags. Durations and times are parsed by `jiff`, sizes by `bytesize`.

use bytesize::ByteSize;
use jiff::civil::{Time, Weekday};
use jiff::{Span, SpanRelativeTo};
use std::time::Duration;

/// Words that name a duration by themselves.
const NAMED_SPANS: [(&[&str], &str); 6] = [
    (&["minute"], "1m"),
    (&["hour", "hourly"], "1h"),
    (&["day", "daily"], "1d"),
    (&["week", "weekly"], "1w"),
    (&["month", "monthly"], "1mo"),
    (&["year", "yearly", "annually"], "1y"),
];

/// The names of the weekdays, starting with Sunday as in cron.
pub(crate) const WEEKDAYS: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// The names of the months, starting with January.
pub(crate) const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// Parses a duration that may have calendar units: `90s`, `1h30m`, `1 day`, `daily`, `6mo`.
pub(crate) fn span(text: &str) -> Result<Span, String> {
    let written = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let lower = written.to_lowercase();
    let named = NAMED_SPANS.iter().find(|(names, _)| names.contains(&lower.as_str()));
    let span: Span = named
        .map_or(&*lower, |(_, span)| span)
        .parse()
        .map_err(|_| format!("{text:?} is not a duration; write 200ms, 90s, 1h30m, 1 day or 1w"))?;
    // systemd reads `M` as months. ISO 8601 (`P1M`, `PT1M`) is unambiguous.
    let mut units = written.split(|c: char| !c.is_alphabetic());
    if !lower.contains('p') && units.any(|unit| unit == "M") {
        return Err(format!("{text:?} is ambiguous; write min for minutes or mo for months"));
    }
    if span.is_negative() { Err(format!("{text:?} is a negative duration")) } else { Ok(span) }
}

/// Parses a duration of fixed length, in which a day has 24 hours.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let length = span(text)?.to_duration(SpanRelativeTo::days_are_24_hours());
    length.map(|length| length.unsigned_abs()).map_err(|_| {
        format!("{text:?} has no fixed length; write it in weeks or days, such as 30d")
    })
}

/// Parses a number of bytes: `512`, `10MB`, `1.5 GiB`. A bare prefix (`10M`) is binary, as it is
/// for restic, systemd and coreutils.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let written = text.trim();
    if let Ok(bytes) = written.parse() {
        return Ok(bytes);
    }
    let number = written.trim_end_matches(char::is_alphabetic);
    let (number, unit) = (number.trim_start_matches('+'), &written[number.len()..]);
    let is_bits = matches!(unit.as_bytes(), [b'K' | b'M' | b'G' | b'T', b'b'])
        || ["bit", "bps"].iter().any(|bits| unit.to_lowercase().contains(bits));
    if is_bits {
        return Err(format!("{text:?} may mean bits; write it in bytes, such as 10MB or 10MiB"));
    }
    let binary = if unit.len() == 1 && !unit.eq_ignore_ascii_case("b") { "iB" } else { "" };
    match format!("{number}{unit}{binary}").parse() {
        // bytesize saturates.
        Ok(ByteSize(u64::MAX)) => Err(format!("{text:?} is too large a size")),
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(_) => Err(format!("{text:?} is not a size; write 512, 64KiB, 10MB or 1.5GiB")),
    }
}

/// Parses a time of day: `02:00`, `2:30:15`, `2am`, `11:30 pm`, `noon`, `midnight`.
pub(crate) fn time_of_day(text: &str) -> Result<Time, String> {
    let compact = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    let compact = compact.replace("a.m.", "am").replace("p.m.", "pm");
    let compact = compact.replace(" am", "am").replace(" pm", "pm");
    let written = match compact.as_str() {
        "midnight" => "0:00",
        "noon" => "12:00",
        other => other,
    };
    let formats = ["%H:%M", "%H:%M:%S", "%I%p", "%I:%M%p", "%I:%M:%S%p"];
    let time = formats.iter().find_map(|format| Time::strptime(format, written).ok());
    time.ok_or_else(|| format!("{text:?} is not a time of day; write 02:00, 14:30 or 2am"))
}

/// Parses a weekday: `sun`, `Sunday`, `Sundays`, `thurs`.
pub(crate) fn weekday(word: &str) -> Option<Weekday> {
    let lower = word.to_lowercase();
    let singular = lower.strip_suffix("days").map(|stem| format!("{stem}day"));
    let index = position_of_name(&WEEKDAYS, singular.as_deref().unwrap_or(&lower))?;
    Weekday::from_sunday_zero_offset(index as i8).ok()
}

/// Finds the lower-case name that `word` spells out or abbreviates to three letters or more.
pub(crate) fn position_of_name(names: &[&str], word: &str) -> Option<usize> {
    let word = word.to_lowercase();
    names.iter().position(|name| word.len() >= 3 && name.starts_with(&word))
}

/// Formats a number of seconds in its two largest units.
pub(crate) fn age(secs: u64) -> String {
    match secs {
        0..60 => format!("{secs}s"),
        60..3600 => format!("{}m{:02}s", secs / 60, secs % 60),
        3600..86_400 => format!("{}h{:02}m", secs / 3600, secs / 60 % 60),
        _ => format!("{}d{:02}h", secs / 86_400, secs / 3600 % 24),
    }
}
