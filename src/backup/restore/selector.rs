//! Snapshot selectors: the SNAPSHOT in `NODE@SNAPSHOT`, and what is written into `hold`, `verify`
//! and `restore`.

use crate::backup::model::manifest::{Manifest, timestamp};
use crate::util::moment::{self, Moment, Written};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use std::fmt;
use std::str::FromStr;

/// The longest selector, in bytes.
const LENGTH_MAX: usize = 100;
/// A snapshot's name ends with this many digits of its id.
const SHORT_ID: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Selector {
    /// The newest complete snapshot.
    Latest,
    Period(Period),
    /// A snapshot's name. The id at its end may be shortened.
    Name(String),
    /// The first 8 to 64 digits of a snapshot's id.
    Id(String),
}

/// The seconds in which the selected snapshots were finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    first: Timestamp,
    pub last: Timestamp,
}

impl Period {
    pub fn of(moment: &Moment) -> Period {
        Period { first: moment.start.timestamp(), last: moment.last }
    }

    /// Returns the period with all time before it.
    pub fn and_earlier(self) -> Period {
        Period { first: Timestamp::UNIX_EPOCH, ..self }
    }

    pub fn is_one_second(self) -> bool {
        self.first.as_second() == self.last.as_second()
    }

    pub fn starts_after(self, time: Timestamp) -> bool {
        self.first > time
    }

    /// Returns whether the snapshot with this name was finished in the period.
    pub fn has(self, name: &str) -> bool {
        let finished = name.split_inclusive('Z').next().unwrap_or_default();
        (&*as_in_names(self.first)..=&*as_in_names(self.last)).contains(&finished)
    }

    /// Parses what [`Period`] displays.
    fn parse(text: &str) -> Option<Period> {
        let (first, last) = text.split_once("..")?;
        Some(Period { first: first.parse().ok()?, last: last.parse().ok()? })
    }
}

/// A selector that means the same in every zone and at any later time.
impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match [self.first, self.last].map(timestamp) {
            [first, last] if first == last => write!(f, "{first}"),
            [first, last] => write!(f, "{first}..{last}"),
        }
    }
}

fn as_in_names(time: Timestamp) -> String {
    timestamp(time).replace(':', "-")
}

impl Selector {
    /// Returns whether it selects the snapshot by its name.
    pub fn matches_name(&self, name: &str) -> bool {
        match self {
            Selector::Latest => true,
            Selector::Period(period) => period.has(name),
            Selector::Name(start) => name.starts_with(start),
            Selector::Id(id) => name.rsplit('-').next() == Some(&id[..SHORT_ID]),
        }
    }

    /// Returns whether it selects this snapshot. An id may be longer than the one in the name.
    /// An outsider's stream is selected only by its name or id.
    pub fn matches(&self, name: &str, manifest: &Manifest) -> bool {
        match self {
            Selector::Id(id) => manifest.snapshot.to_string().starts_with(id),
            Selector::Name(_) => self.matches_name(name),
            _ => self.matches_name(name) && !manifest.is_outsider(),
        }
    }

    /// Returns whether it is the second in which this snapshot was started.
    pub fn is_start_of(&self, manifest: &Manifest) -> bool {
        matches!(self, Selector::Period(period) if period.to_string() == manifest.started)
    }
}

/// A selector whose time has not been given a zone yet.
pub(super) enum WrittenSelector {
    Time(Written),
    Other(Selector),
}

impl WrittenSelector {
    pub fn parse(text: &str) -> Option<WrittenSelector> {
        // Shells complete the name of a snapshot's directory with a slash.
        let text = text.trim().trim_end_matches('/');
        if text.len() > LENGTH_MAX {
            return None;
        }

        let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        Some(WrittenSelector::Other(if text.eq_ignore_ascii_case("latest") {
            Selector::Latest
        } else if is_hex && (SHORT_ID..=64).contains(&text.len()) {
            Selector::Id(text.to_ascii_lowercase())
        } else if (1..4).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit()) {
            // Less than a year is the start of a name.
            Selector::Name(text.to_owned())
        } else if let Some((time, rest)) = text.split_once("Z-") {
            parse_name(time, rest)?
        } else if let Some(period) = Period::parse(text) {
            Selector::Period(period)
        } else {
            return Written::parse(text).map(WrittenSelector::Time);
        }))
    }
}

/// Parses the parts of a snapshot's name before and after `Z-`.
fn parse_name(time: &str, rest: &str) -> Option<Selector> {
    let finished = Written::parse(time)?.resolve(&now_in_utc()).ok()?.last;

    // A snapshot's directory has its kind between the time and the id.
    let id = ["full", "increment"].iter().find_map(|kind| rest.strip_prefix(kind));
    let id = id.unwrap_or(rest).trim_start_matches('-');
    Some(Selector::Name(format!("{}-{id}", as_in_names(finished))))
}

pub(super) fn now_in_utc() -> Zoned {
    Timestamp::now().to_zoned(TimeZone::UTC)
}

/// Reads a time without a zone as UTC. What users type goes through `Target::in_zone` first.
impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Selector, String> {
        let shown: String = text.chars().take(LENGTH_MAX).collect();
        match WrittenSelector::parse(text) {
            Some(WrittenSelector::Other(selector)) => Ok(selector),
            Some(WrittenSelector::Time(time)) => match time.resolve(&now_in_utc()) {
                Ok(moment) => Ok(Selector::Period(Period::of(&moment))),
                Err(error) => Err(format!("{shown:?}: {error}")),
            },
            None => Err(format!(
                "{shown:?} selects no snapshot: write `latest`, a name or id from `keepfs backup \
                 list`, {}",
                moment::FORMS
            )),
        }
    }
}
