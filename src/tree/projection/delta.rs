//! Sends an [`Image`] as its difference from what the host has, in the manner of rsync.
//!
//! The host writes an image of its own tree, cuts that [`Base`] into blocks, and sends their
//! hashes. The replica cuts the new image in the same way, and sends only the blocks with other
//! hashes. The cuts depend on the nearby bytes alone, so a change moves none but the next.
//!
//! The replica needs no record of the host, so this serves after any absence and any change. A
//! base that is old or wrong costs only bytes. The way to cut and hash, and the order of all
//! variants and fields, are part of the wire format.

use super::image::Image;
use super::record::{Piece, PieceKind};
use crate::limits::PEER_FRAME_BYTES_MAX;
use crate::util::splitmix::mix;
use bincode::{Decode, Encode};
use std::ops::RangeInclusive;
use std::sync::LazyLock;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed, xxh3_128};

/// A larger base gets larger blocks.
const BLOCKS_MAX: usize = 1 << 16;
const BLOCK_BITS: RangeInclusive<u32> = 10..=20;
/// A piece ends at this size.
const PIECE_BYTES: usize = 128 << 10;
/// It also ends when it stands for this much of the image, so that the host sees the progress.
const COVERED_BYTES_MAX: usize = 4 << 20;

/// The value of each byte in the rolling hash.
static GEAR: LazyLock<[u64; 256]> = LazyLock::new(|| std::array::from_fn(|it| mix(1, it as u64)));

/// The blocks of a host's base.
#[derive(Debug, Encode, Decode)]
pub(crate) struct KnownBlocks {
    /// Random, so that no file's author can prepare two blocks with one hash.
    pub seed: u64,
    /// A block has at least 2 to the power of this many bytes, and about twice that on average.
    pub block_bits: u32,
    pub hashes: Vec<u64>,
}

impl KnownBlocks {
    pub fn is_within_limits(&self) -> bool {
        BLOCK_BITS.contains(&self.block_bits) && self.hashes.len() <= BLOCKS_MAX
    }

    /// Returns the length of the first block, or `None` if it may go on after `bytes`.
    fn cut(&self, bytes: &[u8]) -> Option<usize> {
        let shortest = 1 << self.block_bits;
        let longest = 8 * shortest;
        let gear = &*GEAR;

        let mut hash = 0_u64;
        let mut is_end = |byte: &u8| {
            hash = (hash << 1).wrapping_add(gear[usize::from(*byte)]);
            hash.leading_zeros() >= self.block_bits
        };
        // The hash covers 64 bytes.
        bytes.get(shortest - 64..shortest)?.iter().for_each(|byte| _ = is_end(byte));

        let end = bytes[shortest..bytes.len().min(longest)].iter().position(is_end);
        end.map(|at| shortest + at + 1).or((bytes.len() >= longest).then_some(longest))
    }
}

/// The contents of the pieces that follow an offer.
#[derive(Encode, Decode)]
enum Instruction {
    Bytes(Vec<u8>),
    /// Consecutive blocks of the base.
    Copy {
        first: usize,
        count: usize,
    },
    /// The hash of the whole image, at its end.
    Check(u128),
}

/// The records from which a host copies blocks.
pub(super) struct Base {
    bytes: Vec<u8>,
    /// The start of each block, and the end of the last.
    bounds: Vec<usize>,
    pub known: KnownBlocks,
}

impl Base {
    pub fn new(bytes: Vec<u8>, seed: u64) -> Base {
        let bits = bytes.len().div_ceil(BLOCKS_MAX).next_power_of_two().ilog2();
        let block_bits = bits.clamp(*BLOCK_BITS.start(), *BLOCK_BITS.end());
        let mut known = KnownBlocks { seed, block_bits, hashes: Vec::new() };

        let mut bounds = vec![0];
        let mut rest = &bytes[..];
        while !rest.is_empty() && known.hashes.len() < BLOCKS_MAX {
            let (block, later) = rest.split_at(known.cut(rest).unwrap_or(rest.len()));
            known.hashes.push(xxh3_64_with_seed(block, seed));
            bounds.push(bytes.len() - later.len());
            rest = later;
        }

        Base { bytes, bounds, known }
    }

    /// Appends what a piece stands for to `image`. Returns `None` if it does not fit this base.
    pub fn expand(&self, piece: Piece<'_>, image: &mut Vec<u8>) -> Option<()> {
        let config = bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>();
        let (instructions, _): (Vec<_>, _) =
            bincode::decode_from_slice(piece.records, config).ok()?;

        for instruction in instructions {
            match instruction {
                Instruction::Bytes(bytes) => image.extend(bytes),
                Instruction::Copy { first, count } => {
                    let start = *self.bounds.get(first)?;
                    let end = *self.bounds.get(first.checked_add(count)?)?;
                    image.extend_from_slice(&self.bytes[start..end]);
                }
                Instruction::Check(hash) => (xxh3_128(image) == hash).then_some(())?,
            }
        }
        Some(())
    }
}

/// Writes the pieces of an image for a host that has some of its blocks.
pub(crate) struct DeltaWriter {
    known: KnownBlocks,
    /// The numbers of the known blocks, in the order of their hashes.
    by_hash: Vec<usize>,
    /// The start of a block whose end is in later records.
    uncut: Vec<u8>,
    hasher: Xxh3,
    next: NextPiece,
}

#[derive(Default)]
struct NextPiece {
    instructions: Vec<Instruction>,
    new_bytes: usize,
    covered_bytes: usize,
}

impl DeltaWriter {
    pub fn new(known: KnownBlocks) -> DeltaWriter {
        assert!(known.is_within_limits(), "the receiver has checked the limits");
        let mut by_hash = Vec::from_iter(0..known.hashes.len());
        by_hash.sort_by_key(|number| known.hashes[*number]);

        DeltaWriter {
            known,
            by_hash,
            uncut: Vec::new(),
            hasher: Xxh3::new(),
            next: NextPiece::default(),
        }
    }

    /// Reads a bounded part of an incomplete image. Returns a piece if one is full, or is the last.
    pub fn advance(&mut self, image: &mut Image) -> Option<Vec<u8>> {
        let records = image.next_records();
        self.hasher.update(records);
        let mut uncut = std::mem::take(&mut self.uncut);
        uncut.extend_from_slice(records);

        let mut rest = &uncut[..];
        while let Some(length) = self.known.cut(rest) {
            self.put_block(&rest[..length]);
            rest = &rest[length..];
        }
        self.uncut = rest.into();

        if image.is_complete() {
            self.put_block(rest);
            self.next.instructions.push(Instruction::Check(self.hasher.digest128()));
        } else if self.next.new_bytes < PIECE_BYTES && self.next.covered_bytes < COVERED_BYTES_MAX {
            return None;
        }

        let instructions = std::mem::take(&mut self.next).instructions;
        let records = &bincode::encode_to_vec(instructions, bincode::config::standard())
            .expect("encoding into memory cannot fail");
        let kind = PieceKind::of_image(image.is_complete());
        Some(Piece { kind, zxid: image.zxid(), records }.encode())
    }

    fn put_block(&mut self, block: &[u8]) {
        let hash = xxh3_64_with_seed(block, self.known.seed);
        let hashes = &self.known.hashes;
        self.next.covered_bytes += block.len();

        if let Some(Instruction::Copy { first, count }) = self.next.instructions.last_mut()
            && hashes.get(*first + *count) == Some(&hash)
        {
            *count += 1;
            return;
        }

        let at = self.by_hash.partition_point(|number| hashes[*number] < hash);
        match self.by_hash.get(at).filter(|number| hashes[**number] == hash) {
            Some(&first) => self.next.instructions.push(Instruction::Copy { first, count: 1 }),
            None => {
                self.next.new_bytes += block.len();
                self.next.instructions.push(Instruction::Bytes(block.into()));
            }
        }
    }
}
