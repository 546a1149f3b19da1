//! Content-defined chunker. It finds exactly the same boundaries as `rustic_core` 0.13, so existing
//! data deduplicates, in a quarter of the time.
//!
//! A chunk ends where the Rabin fingerprint of the preceding 64 bytes, computed with the
//! repository's polynomial, ends in zero bits. Chunks have a minimum and a maximum size.
//!
//! Only those 64 bytes affect a fingerprint, which allows two optimizations. Bytes below the
//! minimum size are skipped. The rest is scanned in four interleaved lanes, so the CPU works on
//! three fingerprints while the fourth waits for a table lookup.

use crate::error::Error;
use rustic_core::repofile::{Chunker, ConfigFile};

/// Size of the fingerprint's sliding window, in bytes.
const WINDOW: usize = 64;
/// Number of lanes scanned in parallel.
const LANES: usize = 4;
/// Length of one lane, in bytes.
const LANE_BYTES: usize = 8 << 10;

/// Degree of every polynomial that restic and `rustic_core` generate. A fingerprint plus one byte
/// fits in 64 bits.
const DEGREE: u32 = 53;

/// A chunker with one repository's polynomial and chunk sizes.
pub struct RabinChunker {
    /// Reduction modulo the polynomial, indexed by the top eight bits that a shift pushes out.
    mod_table: [u64; 256],
    /// Contribution of the byte that leaves the window, indexed by its value.
    out_table: [u64; 256],
    /// The fingerprint bits that are zero at a chunk boundary.
    mask: u64,
    /// Minimum and maximum chunk size, in bytes.
    min_size: usize,
    max_size: usize,
}

impl RabinChunker {
    /// Creates the chunker that a repository's config specifies.
    ///
    /// # Errors
    /// If the config has a chunker or parameters that keepfs never creates.
    pub fn from_config(config: &ConfigFile) -> Result<RabinChunker, Error> {
        let unsupported =
            || Error::Backup("the repository's chunker settings are not supported".into());
        let polynomial = config.poly().map_err(|_| unsupported())?;
        let sizes = [config.chunk_min_size(), config.chunk_size(), config.chunk_max_size()];
        if !matches!(config.chunker(), Chunker::Rabin) {
            return Err(unsupported());
        }
        RabinChunker::new(polynomial, sizes).ok_or_else(unsupported)
    }

    /// Takes the minimum, average and maximum chunk size. Returns `None` if they or the polynomial
    /// are invalid.
    fn new(
        polynomial: u64,
        [min_size, average_size, max_size]: [usize; 3],
    ) -> Option<RabinChunker> {
        let are_sizes_valid = average_size.is_power_of_two()
            && (WINDOW..=average_size).contains(&min_size)
            && average_size <= max_size;
        if polynomial.checked_ilog2() != Some(DEGREE) || !are_sizes_valid {
            return None;
        }
        let reduce = |mut value: u64| {
            while value >> DEGREE != 0 {
                value ^= polynomial << (value.ilog2() - DEGREE);
            }
            value
        };
        let (mut mod_table, mut out_table) = ([0; 256], [0; 256]);
        for byte in 0..256 {
            let high = (byte as u64) << DEGREE;
            mod_table[byte] = high | reduce(high);
            out_table[byte] = (0..WINDOW).fold(byte as u64, |value, _| reduce(value << 8));
        }
        Some(RabinChunker {
            mod_table,
            out_table,
            mask: average_size as u64 - 1,
            min_size,
            max_size,
        })
    }

    /// Returns the minimum chunk size in bytes. The last chunk of a stream may be smaller.
    pub fn min_size(&self) -> usize {
        self.min_size
    }

    /// Returns the maximum chunk size in bytes.
    pub fn max_size(&self) -> usize {
        self.max_size
    }

    /// Returns the length of the chunk at the start of `bytes`, or `None` if more input is needed.
    ///
    /// `scanned` is the length of the prefix for which an earlier call returned `None`.
    pub fn find_boundary(&self, bytes: &[u8], scanned: usize) -> Option<usize> {
        if bytes.len() < self.min_size {
            return None;
        }
        let bytes = &bytes[..bytes.len().min(self.max_size)];
        let mut at = scanned;
        if scanned < self.min_size + WINDOW {
            at = bytes.len().min(self.min_size + WINDOW);
            if let Some(end) = self.scan_first_window(&bytes[..at]) {
                return Some(end);
            }
        }
        while bytes.len() - at >= LANES * LANE_BYTES {
            if let Some(end) = self.scan_lanes(bytes, at) {
                return Some(end);
            }
            at += LANES * LANE_BYTES;
        }
        self.scan_sequential(bytes, at)
            .or_else(|| (bytes.len() == self.max_size).then_some(self.max_size))
    }

    /// Searches the first window after the minimum size. The initial window omits the last byte
    /// before the minimum size, so that byte affects no fingerprint. `rustic_core` includes it
    /// since 0.14, but stored data was cut without it.
    fn scan_first_window(&self, bytes: &[u8]) -> Option<usize> {
        let (before, after) = bytes.split_at(self.min_size);
        let window = &before[before.len() - WINDOW..before.len() - 1];
        let mut hash = self.fingerprint(window);
        if hash & self.mask == 0 {
            return Some(self.min_size);
        }
        let outgoing = [0].iter().chain(window);
        let end = after.iter().zip(outgoing).position(|(byte, gone)| {
            hash = self.slide(hash, *byte, *gone);
            hash & self.mask == 0
        });
        end.map(|end| self.min_size + end + 1)
    }

    /// Returns the first boundary after `start`, scanning byte by byte.
    fn scan_sequential(&self, bytes: &[u8], start: usize) -> Option<usize> {
        let (before, after) = bytes.split_at(start);
        if after.is_empty() {
            return None;
        }
        let window = start - WINDOW;
        let mut hash = self.fingerprint(&before[window..]);
        let end = after.iter().zip(&bytes[window..]).position(|(byte, outgoing)| {
            hash = self.slide(hash, *byte, *outgoing);
            hash & self.mask == 0
        });
        end.map(|end| start + end + 1)
    }

    /// Returns the first boundary in the `LANES * LANE_BYTES` bytes after `start`.
    fn scan_lanes(&self, bytes: &[u8], start: usize) -> Option<usize> {
        let bytes: &[u8; WINDOW + LANES * LANE_BYTES] =
            bytes[start - WINDOW..].first_chunk().expect("the caller checked the length");
        let mut hashes: [u64; LANES] =
            std::array::from_fn(|lane| self.fingerprint(&bytes[lane * LANE_BYTES..][..WINDOW]));
        let mut ends = [None; LANES];
        for at in 0..LANE_BYTES {
            let mut is_end = false;
            // The quick build inlines no iterator, and would spend most of a backup in one.
            let mut lane = 0;
            while lane < LANES {
                let hash = &mut hashes[lane];
                let outgoing = lane * LANE_BYTES + at;
                *hash = self.slide(*hash, bytes[outgoing + WINDOW], bytes[outgoing]);
                is_end |= *hash & self.mask == 0;
                lane += 1;
            }
            if is_end {
                for (hash, end) in hashes.iter().zip(&mut ends) {
                    if hash & self.mask == 0 {
                        end.get_or_insert(at + 1);
                    }
                }
                if ends[0].is_some() {
                    break;
                }
            }
        }
        // The first lane that has a boundary wins.
        ends.iter()
            .enumerate()
            .find_map(|(lane, end)| end.map(|end| start + lane * LANE_BYTES + end))
    }

    /// Returns the fingerprint of at most one window of bytes.
    fn fingerprint(&self, bytes: &[u8]) -> u64 {
        bytes.iter().fold(0, |hash, byte| self.slide(hash, *byte, 0))
    }

    /// Slides the window by one byte, adding `byte` and removing `outgoing`. Returns the new
    /// fingerprint.
    #[inline(always)]
    fn slide(&self, hash: u64, byte: u8, outgoing: u8) -> u64 {
        let high = (hash >> (DEGREE - 8)) as u8;
        (hash << 8 | u64::from(byte))
            ^ self.mod_table[usize::from(high)]
            ^ self.out_table[usize::from(outgoing)]
    }
}

#[cfg(test)]
mod tests;
