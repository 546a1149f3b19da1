//! Tests of times as people and programs write them.

use super::*;

/// Central Europe, as a rule that needs no time zone database.
const ZONE: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

/// Thursday, 2026-12-24, at 18:00 on the user's clock.
fn now() -> Zoned {
    "2026-12-24T17:00:00Z".parse::<Timestamp>().unwrap().to_zoned(zone_named(ZONE).unwrap())
}

fn resolve(text: &str) -> Result<Moment, TimeError> {
    Written::parse(text).unwrap_or_else(|| panic!("{text:?} is not a time")).resolve(&now())
}

fn start(text: &str) -> String {
    resolve(text).unwrap_or_else(|error| panic!("{text:?}: {error}")).start.timestamp().to_string()
}

#[test]
fn every_way_to_write_one_second_names_it() {
    for text in [
        "14:30:05",
        " 2:30:05 PM ",
        "today 14:30:05",
        "13:30:05Z",
        "13:30:05 UTC",
        "08:30:05-05:00",
        "14:30:05 CET",
        "2026-12-24T14:30:05",
        "2026-12-24 14:30:05",
        "2026-12-24T13:30:05.000Z",
        "20261224T133005Z",
        "20261224T143005",
        "2026-12-24T14:30:05+01:00[Europe/Berlin]",
        "@1798119005",
        "@1798119005.000000000",
        // `date` in the locales C, en_US and en_GB, and with -u, -R, -Ins and --rfc-3339.
        "Thu Dec 24 14:30:05 CET 2026",
        "Thu Dec 24 02:30:05 PM CET 2026",
        "Thu 24 Dec 2026 02:30:05 PM CET",
        "Thu 24 Dec 14:30:05 CET 2026",
        "Thu Dec 24 13:30:05 UTC 2026",
        "Thu Dec 24 16:30:05 +03 2026",
        "Thu Dec 24 10:30:05 -03 2026",
        "Thu, 24 Dec 2026 14:30:05 +0100",
        "2026-12-24T14:30:05,000000000+01:00",
        "2026-12-24 08:30:05-05:00",
        // stat(1), git and systemd.
        "2026-12-24 14:30:05.000000000 +0100",
        "Thu Dec 24 08:30:05 2026 -0500",
        "Thu 2026-12-24 14:30:05 CET",
        // keepfs: `once`, snapshot names and the console's ages.
        "2026-12-24 14:30:05 CET",
        "2026-12-24T13-30-05Z",
        "2026-12-24T13-30-05",
        "3 h 29 min 55 s ago",
    ] {
        assert_eq!(start(text), "2026-12-24T13:30:05Z", "{text}");
        assert_eq!(resolve(text).unwrap().last.to_string(), "2026-12-24T13:30:05Z", "{text}");
    }
}

#[test]
fn a_time_without_seconds_names_a_period() {
    for (text, first, last) in [
        ("14:30", "2026-12-24T13:30:00Z", "2026-12-24T13:30:59Z"),
        ("yesterday at 11pm", "2026-12-23T22:00:00Z", "2026-12-23T22:00:59Z"),
        ("Wed 2026-12-23 02:00 CET", "2026-12-23T01:00:00Z", "2026-12-23T01:00:59Z"),
        ("2026-12-24T7", "2026-12-24T06:00:00Z", "2026-12-24T06:59:59Z"),
        ("2026-12-24T07-05:00", "2026-12-24T12:00:00Z", "2026-12-24T12:59:59Z"),
        ("today", "2026-12-23T23:00:00Z", "2026-12-24T22:59:59Z"),
        ("2026-12-2", "2026-12-01T23:00:00Z", "2026-12-02T22:59:59Z"),
        ("2026-12-02Z", "2026-12-02T00:00:00Z", "2026-12-02T23:59:59Z"),
        ("Dec 2, 2026", "2026-12-01T23:00:00Z", "2026-12-02T22:59:59Z"),
        ("2026-03-29", "2026-03-28T23:00:00Z", "2026-03-29T21:59:59Z"),
        ("2026-10", "2026-09-30T22:00:00Z", "2026-10-31T22:59:59Z"),
    ] {
        assert_eq!(start(text), first, "{text}");
        assert_eq!(resolve(text).unwrap().last.to_string(), last, "{text}");
    }
}

#[test]
fn an_age_counts_back_from_now() {
    assert_eq!(start("10m"), "2026-12-24T16:50:00Z");
    assert_eq!(start("2 days ago"), "2026-12-22T17:00:00Z");
    assert_eq!(start("Yesterday"), "2026-12-23T17:00:00Z");
    assert_eq!(start("now"), "2026-12-24T17:00:00Z");
}

#[test]
fn an_ambiguous_time_is_refused() {
    let hours = |hours| Offset::from_hours(hours).unwrap();
    for (text, error) in [
        ("18:00:01", TimeError::LaterToday),
        ("2026-03-29 02:30", TimeError::Skipped(hours(1))),
        ("2026-10-25 02:30", TimeError::Repeated(hours(2), hours(1))),
        ("Thu Dec 24 14:30:05 IST 2026", TimeError::ForeignZone("IST".into())),
        ("2026-12-24 14:30 CEST", TimeError::ForeignZone("CEST".into())),
        ("Fri Dec 24 14:30:05 CET 2026", TimeError::WrongWeekday(jiff::civil::Weekday::Thursday)),
    ] {
        assert_eq!(resolve(text), Err(error), "{text}");
    }

    let name = DateTimePrinter::new().time_zone_to_string(&TimeZone::unknown()).unwrap();
    let lost = now().with_time_zone(zone_named(&name).unwrap());
    assert_eq!(Written::parse("14:30").unwrap().resolve(&lost), Err(TimeError::UnknownZone));
    assert!(Written::parse("14:30Z").unwrap().resolve(&lost).is_ok());

    assert_eq!(start("Sun Oct 25 02:30:00 CEST 2026"), "2026-10-25T00:30:00Z");
    assert_eq!(start("Sun Oct 25 02:30:00 CET 2026"), "2026-10-25T01:30:00Z");
}

#[test]
fn other_texts_are_not_times() {
    let long = format!("{}10m", " ".repeat(10_000));
    for text in [
        "",
        "01/02/2026",
        "24.12.2026",
        "2026-02-30",
        "25:00",
        "14:61",
        "14.30",
        "14:30.5",
        "monday",
        "monday 14:30",
        "Dec 24",
        "1d 02:00:00",
        "30:00:00",
        "-10m",
        "2M",
        "14:30 15:30",
        "@",
        "@x",
        "yesterday today",
        "2026-12-24 CET",
        "2026-12-24T14:30[Asia/Tokyo]",
        "20261224",
        "é:é+é",
        "14:30+1é",
        &long,
    ] {
        assert_eq!(Written::parse(text), None, "{text}");
    }
}

#[test]
fn what_is_shown_is_read_back() {
    let moment = resolve("14:30:05.25").unwrap();

    assert_eq!(moment.to_string(), "2026-12-24T14:30:05.250+01:00 (2026-12-24T13:30:05.250Z)");
    assert_eq!(resolve(&show(&moment.start, 3)), Ok(moment));
    assert!(zone_named(&own_zone_name()).is_ok());
}
