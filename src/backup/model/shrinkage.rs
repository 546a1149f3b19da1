//! The thresholds beyond which a source counts as drastically smaller.

use super::walk_notes::Extent;
use bytesize::ByteSize;

/// A source has shrunk drastically if less than `1 / SHRINK_FACTOR` of it is left.
pub(crate) const SHRINK_FACTOR: u64 = 5;
/// The factor for a drop in bytes alone. It is larger, because one big temporary file can dominate
/// the size.
const BYTES_FACTOR: u64 = 10;
/// Smaller sources vary too much to be judged by their size or by their number of entries.
pub(crate) const BYTES_MIN: u64 = 10 << 10;
pub(crate) const ENTRIES_MIN: u64 = 20;
/// A stream has about the size of an accepted one if they differ by at most this factor.
const ACCEPTED_FACTOR: u64 = 3;

/// Describes the change if a source has become drastically smaller.
pub(crate) fn shrinkage(before: Extent, now: Extent) -> Option<String> {
    if has_shrunk(before.bytes, now.bytes) {
        Some(format!("{} to {}", ByteSize(before.bytes), ByteSize(now.bytes)))
    } else if before.entries >= ENTRIES_MIN
        && now.entries < before.entries / SHRINK_FACTOR
        && now.bytes < before.bytes / 2
    {
        Some(format!("{} entries to {}", before.entries, now.entries))
    } else {
        None
    }
}

/// Like [`shrinkage`], for two sizes in bytes.
pub(crate) fn has_shrunk(before: u64, now: u64) -> bool {
    before >= BYTES_MIN && now < before / BYTES_FACTOR
}

pub(crate) fn are_alike(size: u64, other: u64) -> bool {
    let larger = size.max(other);
    larger < BYTES_MIN || larger <= size.min(other).saturating_mul(ACCEPTED_FACTOR)
}
