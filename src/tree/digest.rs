//! The running digest: a hash over every entry and what came of it, chained. Replicas compare it at
//! equal zxids; the first entry that meant different things to two of them sets them apart for
//! good.

use super::{Outcome, Proposal, Stamp, Zxid};
use bincode::Encode;
use bincode::config::standard;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// So much is hashed in one piece, which is quicker and comes to the same; bytes.
const SHORT_BYTES: usize = 512;

pub(super) fn chain(
    before: u64,
    zxid: Zxid,
    stamp: Stamp,
    proposal: &Proposal,
    outcome: &Outcome,
) -> u64 {
    hash(before, &(zxid, stamp, proposal, &outcome.reply, &outcome.changes))
}

/// Of the value's encoding, which names every field.
fn hash(seed: u64, value: &impl Encode) -> u64 {
    let mut short = [0; SHORT_BYTES];
    if let Ok(length) = bincode::encode_into_slice(value, &mut short, standard()) {
        return xxh3_64_with_seed(&short[..length], seed);
    }
    let mut hash = Hash(Xxh3::with_seed(seed));
    bincode::encode_into_writer(value, &mut hash, standard()).expect("a hash takes everything");
    hash.0.digest()
}

struct Hash(Xxh3);

impl Writer for &mut Hash {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.update(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_one_piece_or_in_many_it_is_the_same_hash() {
        for length in 0..2 * SHORT_BYTES {
            let value = (7u64, vec![length as u8; length], "end");
            for seed in [0, u64::MAX / 3] {
                let mut streamed = Xxh3::with_seed(seed);
                let bytes = bincode::encode_to_vec(&value, standard()).unwrap();
                bytes.chunks(5).for_each(|piece| streamed.update(piece));
                assert_eq!(hash(seed, &value), streamed.digest(), "{length} bytes");
            }
        }
    }
}
