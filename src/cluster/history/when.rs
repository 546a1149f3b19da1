//! [`When`]: a point in the history, and its syntax.

use crate::tree::{Stamp, Zxid};
use crate::util::moment::{self, TimeError, Written};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use std::fmt;

/// The state after an entry, or after the last entry up to a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum When {
    Zxid(Zxid),
    Time(Stamp),
}

/// Why a text names no point in the history.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WhenError {
    #[error("write a zxid, {}", moment::FORMS)]
    Syntax,
    #[error("write a zxid without leading zeros, or a time of day with a colon")]
    LeadingZero,
    #[error(transparent)]
    Time(#[from] TimeError),
    #[error("that time is before 1970 or too far ahead")]
    OutOfRange,
}

pub(crate) fn now() -> Stamp {
    Timestamp::now().as_nanosecond() as Stamp
}

impl When {
    /// Parses a zxid or a time. A day or a minute means its start.
    pub fn parse(text: &str) -> Result<When, WhenError> {
        let text = text.trim();
        let number = text.strip_prefix("zxid ").unwrap_or(text);
        if let Some(hex) = number.strip_prefix("0x") {
            return Zxid::from_str_radix(hex, 16).map(When::Zxid).map_err(|_| WhenError::Syntax);
        }
        if number.bytes().all(|byte| byte.is_ascii_digit()) {
            if number.len() > 1 && number.starts_with('0') {
                return Err(WhenError::LeadingZero);
            }
            return number.parse().map(When::Zxid).map_err(|_| WhenError::Syntax);
        }

        // A snapshot's name starts with the time at which it was finished.
        let time = text.find("Z-").map_or(text, |at| &text[..=at]);
        let moment = Written::parse(time).ok_or(WhenError::Syntax)?.resolve(&moment::now())?;
        let stamp = moment.start.timestamp().as_nanosecond().try_into();
        stamp.map(When::Time).map_err(|_| WhenError::OutOfRange)
    }

    /// Like [`When::parse`], but refuses an age, which names another point at each use.
    pub fn parse_absolute(text: &str) -> Option<When> {
        let is_relative = Written::parse(text).is_some_and(|written| written.is_relative());
        When::parse(text).ok().filter(|_| !is_relative)
    }

    /// Returns the time in this process's zone, or `None` for a zxid.
    pub fn local_time(self) -> Option<Zoned> {
        let When::Time(stamp) = self else { return None };
        Some(Timestamp::from_nanosecond(stamp.into()).ok()?.to_zoned(TimeZone::system()))
    }

    /// Returns whether the entry with this zxid and timestamp had been applied by then.
    pub(crate) fn includes(self, zxid: Zxid, stamp: Stamp) -> bool {
        match self {
            When::Zxid(last) => zxid <= last,
            When::Time(time) => stamp <= time,
        }
    }
}

/// A time is rounded up to a millisecond, so that the printed time of an entry includes it.
impl fmt::Display for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            When::Zxid(zxid) => write!(f, "zxid {zxid}"),
            When::Time(stamp) => {
                let time = Timestamp::from_millisecond(stamp.div_ceil(1_000_000) as i64);
                write!(f, "{:.3}", time.unwrap_or(Timestamp::MAX))
            }
        }
    }
}
