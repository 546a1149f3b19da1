//! The compact representation of inode timestamps.

use super::ids::Stamp;
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// An inode timestamp, ordered chronologically.
///
/// It has nanosecond precision from 1901 to 2446, the range of ext4, and second precision outside
/// it. It takes only eight bytes because each inode has three. The middle of the value range counts
/// nanoseconds; the values below and above it count seconds.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize,
)]
pub struct Time(u64);

const SECOND: u64 = 1_000_000_000;
/// The start of the range with nanosecond precision, 1901-12-13 20:45:52 UTC, in Unix seconds.
const FINE_FROM: i64 = -(1 << 31);
/// The length of that range, in seconds.
const FINE_SECONDS: i64 = 1 << 34;
/// The encoding of [`FINE_FROM`], which is also the number of representable seconds before it.
const FINE_START: u64 = 600_000_000_000_000_000;
/// The encoding of the first second after the nanosecond range.
const FINE_END: u64 = FINE_START + FINE_SECONDS as u64 * SECOND;

impl Time {
    /// Creates a time from Unix seconds, which may be negative, plus nanoseconds. Times more than
    /// about 19 billion years away saturate.
    pub fn new(seconds: i64, nanoseconds: u32) -> Time {
        let since = seconds.saturating_sub(FINE_FROM);
        Time(match since {
            ..0 => FINE_START.saturating_sub(since.unsigned_abs()),
            0..FINE_SECONDS => {
                FINE_START + since as u64 * SECOND + u64::from(nanoseconds).min(SECOND - 1)
            }
            _ => FINE_END.saturating_add((since - FINE_SECONDS) as u64),
        })
    }

    /// Converts the timestamp of a log entry.
    pub fn of(stamp: Stamp) -> Time {
        Time::new((stamp / SECOND) as i64, (stamp % SECOND) as u32)
    }

    /// Returns the whole seconds since the Unix epoch, rounded down.
    pub fn seconds(self) -> i64 {
        FINE_FROM
            + match self.0 {
                ..FINE_START => -((FINE_START - self.0) as i64),
                FINE_START..FINE_END => ((self.0 - FINE_START) / SECOND) as i64,
                _ => FINE_SECONDS + (self.0 - FINE_END) as i64,
            }
    }

    /// Returns the nanoseconds after [`Time::seconds`].
    pub fn nanoseconds(self) -> u32 {
        if (FINE_START..FINE_END).contains(&self.0) {
            ((self.0 - FINE_START) % SECOND) as u32
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_always_kept_and_nanoseconds_within_the_ext4_range() {
        let last = FINE_FROM + FINE_SECONDS - 1;
        let mut before = Time::new(i64::MIN, 0);
        for seconds in [-99_999_999_999, FINE_FROM - 1, FINE_FROM, -1, 0, 1 << 33, last, last + 1] {
            for nanoseconds in [0, 1, 999_999_999] {
                let time = Time::new(seconds, nanoseconds);
                let fine = (FINE_FROM..=last).contains(&seconds);
                let kept = if fine { nanoseconds } else { 0 };
                assert_eq!((time.seconds(), time.nanoseconds()), (seconds, kept));
                assert!(before < time || (before == time && !fine));
                before = time;
            }
        }
        assert!(before < Time::new(i64::MAX, 0));
        assert!(Time::new(i64::MAX, 0).seconds() > 1 << 58);
        assert!(Time::new(i64::MIN, 0).seconds() < -(1 << 58));
        assert_eq!(Time::of(1_000_000_007), Time::new(1, 7));
        assert_eq!(Time::of(u64::MAX).seconds(), (u64::MAX / SECOND) as i64);
    }
}
