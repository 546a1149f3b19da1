//! Tests the syntax of durations, sizes, periods, retention rules and bandwidth limits.

use jiff::Zoned;
use jiff::civil::Time;
use keepfs::backup::strategy::{Bandwidth, Keep, Period, parse_tasks};
use keepfs::config::{Size, Span};
use std::time::Duration;

const DAY: u64 = 86_400;

/// A Monday afternoon.
fn monday() -> Zoned {
    "2024-01-01T14:00[UTC]".parse().unwrap()
}

/// Returns a duration as a setting and as a strategy's `alarm`, which must agree.
fn duration(text: &str) -> Result<Duration, String> {
    let task = parse_tasks(format!("stream alarm='{text}'").as_bytes(), &|_| None).remove(0);
    let setting = text.parse::<Span>().map(|span| span.0);
    assert_eq!(task.ok().and_then(|task| task.strategy.alarm), setting.clone().ok(), "{text}");
    setting
}

/// Returns the next `count` times of a period, as `MM-DD HH:MM`.
fn due(period: &str, count: usize) -> String {
    let parsed: Period = period.parse().unwrap_or_else(|why| panic!("{period}: {why}"));
    let times = std::iter::successors(Some(monday()), |last| parsed.after(last).ok());
    let times = times.skip(1).take(count).map(|time| time.strftime("%m-%d %H:%M").to_string());
    times.collect::<Vec<_>>().join(", ")
}

fn kept_since(rule: &str) -> String {
    let keep: Keep = rule.parse().unwrap_or_else(|why| panic!("{rule}: {why}"));
    keep.since(&monday()).unwrap().strftime("%F %H:%M").to_string()
}

fn rate(text: &str, hour: i8) -> Option<u64> {
    let parsed: Bandwidth = text.parse().unwrap_or_else(|why| panic!("{text}: {why}"));
    parsed.at(Time::constant(hour, 0, 0, 0))
}

#[test]
fn released_spellings_keep_their_values() {
    #[rustfmt::skip]
    let durations = [
        ("0s", 0), ("2000ms", 2), ("10 s", 10), ("007s", 7), ("5m", 300), ("26h", 93_600),
        ("7d", 7 * DAY), ("1w", 7 * DAY), ("1h30m", 5400), ("1h, 30m", 5400), ("1.5h", 5400),
        ("2 hours", 7200), ("01:30:00", 5400), ("PT1M", 60), ("P1DT1H", DAY + 3600), ("+1m", 60),
    ];
    for (text, seconds) in durations {
        assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
    }
    let sizes =
        [("0", 0), ("512", 512), ("64KiB", 64 << 10), ("1 MiB", 1 << 20), ("2GiB", 2 << 30)];
    for (text, bytes) in sizes {
        assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
    }
    for bytes in [18, 1536, 586 << 10, 50 << 30] {
        let reported = bytesize::ByteSize(bytes).to_string();
        assert_eq!(reported.parse(), Ok(Size(bytes)), "{reported}");
    }
    for (period, expected) in [
        ("30m", "01-01 14:30"),
        ("02:00:00", "01-01 16:00"),
        ("1d 02:00:00", "01-02 16:00"),
        ("P1M", "02-01 14:00"),
        ("1mo", "02-01 14:00"),
        ("1d at 2:5", "01-02 02:05"),
        ("1 day at 02:00", "01-02 02:00"),
        ("2w at SUN 02:00", "01-14 02:00"),
        ("1mo at 02:00", "02-01 02:00"),
        ("0 2 * * sun-sun", "01-07 02:00"),
        ("0 2 * * 6-7", "01-06 02:00"),
        ("1 2 3 4 5", "04-03 02:01"),
        ("@weekly", "01-07 00:00"),
    ] {
        assert_eq!(due(period, 1), expected, "{period}");
    }
    for (rule, expected) in [
        ("within 6mo", "2023-07-01 14:00"),
        ("within 90min", "2024-01-01 12:30"),
        ("within 1y2d", "2022-12-30 14:00"),
        ("within 4w daily 7", "2023-12-04 14:00"),
        ("within PT6M", "2024-01-01 13:54"),
    ] {
        assert_eq!(kept_since(rule), expected, "{rule}");
    }
    assert_eq!(rate("10MiB", 0), Some(10 << 20));
    assert_eq!(rate("1GiB/s, 22:0-6:00 64 KiB/s", 23), Some(64 << 10));
}

#[test]
fn durations_and_sizes_are_read_as_people_write_them() {
    for (text, seconds) in [("90s", 90), ("1 Day", DAY), ("daily", DAY), ("1H 30Min", 5400)] {
        assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
    }
    for (text, cause) in
        [("1M", "ambiguous"), ("1 month", "30d"), ("10", "90s"), ("-1s", "negative")]
    {
        assert!(duration(text).unwrap_err().contains(cause), "{text}");
    }
    for (text, bytes) in [("10MB", 10_000_000), ("1.5 gib", 3 << 29), ("10M", 10 << 20), ("7B", 7)]
    {
        assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
    }
    for (text, cause) in
        [("10Mb", "bits"), ("1 Gbit", "bits"), ("99EiB", "too large"), ("1,5GB", "1.5")]
    {
        assert!(text.parse::<Size>().unwrap_err().contains(cause), "{text}");
    }
    assert_eq!(rate("10 MiB/s", 0), Some(10 << 20));
    let by_hour = "1 MB/sec, 10 pm - 6am Unlimited, 18:00-24:00 2 MB/s";
    assert_eq!(
        [12, 19, 23].map(|hour| rate(by_hour, hour)),
        [Some(1_000_000), Some(2_000_000), None]
    );
    assert!("1000000".parse::<Bandwidth>().unwrap_err().contains("no unit"));
}

#[test]
fn periods_are_read_as_people_write_them() {
    for daily in
        ["daily at 2am", "2 AM", "02:00", "every day at 2:00", "1d 02:00", "1d at 02:00:00"]
    {
        assert_eq!(due(daily, 2), "01-02 02:00, 01-03 02:00", "{daily}");
    }
    for weekly in
        ["Sunday 2:30pm", "weekly on Sundays at 14:30", "1 week at sun 14:30", "2:30 p.m. on Sun"]
    {
        assert_eq!(due(weekly, 2), "01-07 14:30, 01-14 14:30", "{weekly}");
    }
    assert_eq!(due("Sunday", 1), "01-07 00:00");
    assert_eq!(due("daily", 1), "01-02 14:00");
    assert_eq!([due("12am", 1), due("12pm", 1)], ["01-02 00:00", "01-02 12:00"]);
    for (wrong, cause) in [
        ("1d at 25:00", "\"25:00\" is not a time"),
        ("1w at sun 2h", "\"2h\" is not a time"),
        ("13pm", "not a duration"),
        ("mon, thu at 2am", "several weekdays"),
        ("0 2 * *", "five fields"),
        ("50-10 * * * *", "50-59,0-10"),
    ] {
        let why = wrong.parse::<Period>().unwrap_err();
        assert!(why.contains(cause), "{wrong}: {why}");
    }
}

#[test]
fn cron_ranges_wrap() {
    for (range, list) in [
        ("0 2 * * sat-sun", "0 2 * * 6,0"),
        ("0 2 * * Monday-Sunday", "0 2 * * *"),
        ("0 2 * * 5-0", "0 2 * * 5,6,0"),
        ("0 2 * * 7-2", "0 2 * * 0,1,2"),
        ("0 2 * * fri-tue/2", "0 2 * * 5,0,2"),
        ("0 22-1 * * *", "0 22,23,0,1 * * *"),
        ("0 0 1 nov-feb *", "0 0 1 11,12,1,2 *"),
    ] {
        assert_eq!(due(range, 9), due(list, 9), "{range}");
    }
}

#[test]
fn m_is_months_in_keep() {
    for (rule, expected) in [
        ("within 6m", "2023-07-01 14:00"),
        ("Within 6 M, daily=7", "2023-07-01 14:00"),
        ("--keep-within 1y6m1d", "2022-06-30 14:00"),
        ("within 1h2m", "2023-11-01 13:00"),
        ("within 1 year, 6 months, last 3", "2022-07-01 14:00"),
    ] {
        assert_eq!(kept_since(rule), expected, "{rule}");
    }
    // A value meant as minutes is read as months, and so keeps every snapshot.
    let keep: Keep = "within 525600m".parse().unwrap();
    assert_eq!(keep.since(&monday()), Some(jiff::Timestamp::MIN));
    for wrong in ["within 1.5m", "within -6m", "within 0m", "within", ","] {
        assert!(wrong.parse::<Keep>().is_err(), "{wrong}");
    }
}
