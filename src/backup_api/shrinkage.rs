//! When data counts as drastically smaller than it was.

/// Large, because one big temporary file can dominate the size of a source.
const BYTES_FACTOR: u64 = 10;
/// Smaller data varies too much to be judged by its size.
pub(crate) const BYTES_MIN: u64 = 10 << 10;

/// Compares two sizes in bytes.
pub(crate) fn has_shrunk(before: u64, now: u64) -> bool {
    before >= BYTES_MIN && now < before / BYTES_FACTOR
}
