//! Remembers the SHA-256 of the chunks that this process has seen, because the next backup of a
//! source has mostly the same ones.
//!
//! A chunk is recognized by its AES-GCM tag, which is several times faster to compute. The key is
//! random, and no tag leaves the process, so nobody can aim at a collision. Two given chunks of up
//! to 8 MiB have the same tag with a probability below 2^-108.

use crate::backup::file_id::FileId;
use crate::util::random;
use parking_lot::Mutex;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A smaller chunk is not worth an entry.
const CHUNK_BYTES_MIN: usize = 256 << 10;
/// These take about 10 MB, and stand for about 200 GB.
const ENTRIES_MAX: usize = 1 << 17;

/// `None` where the processor has no instructions for it.
static KEY: LazyLock<Option<LessSafeKey>> = LazyLock::new(|| {
    let key = random::bytes::<16>().ok().filter(|_| has_aes())?;
    UnboundKey::new(&AES_128_GCM, &key).ok().map(LessSafeKey::new)
});
static IDS: Mutex<BTreeMap<u128, FileId>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
pub struct ChunkIds {
    /// Takes the ciphertext, which is not used.
    scratch: Vec<u8>,
}

impl ChunkIds {
    /// Returns the SHA-256 of `chunk`.
    pub fn of(&mut self, chunk: &[u8]) -> FileId {
        let Some(tag) = self.tag(chunk) else { return FileId::of(chunk) };
        if let Some(known) = IDS.lock().get(&tag) {
            return *known;
        }

        let id = FileId::of(chunk);
        let mut ids = IDS.lock();
        // Tags are random, so this evicts any entry. A scan would evict all of the oldest ones.
        if ids.len() >= ENTRIES_MAX
            && let Some((&next, _)) = ids.range(tag..).next().or(ids.first_key_value())
        {
            ids.remove(&next);
        }
        ids.insert(tag, id);
        id
    }

    fn tag(&mut self, chunk: &[u8]) -> Option<u128> {
        let key = KEY.as_ref().filter(|_| chunk.len() >= CHUNK_BYTES_MIN)?;
        chunk.clone_into(&mut self.scratch);

        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut self.scratch).ok()?;
        tag.as_ref().try_into().ok().map(u128::from_le_bytes)
    }
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_that_differs_in_one_bit_or_in_length_has_its_own_id() {
        let mut ids = ChunkIds::default();
        let mut chunk = vec![0; CHUNK_BYTES_MIN];

        for position in [0, 16, CHUNK_BYTES_MIN - 1] {
            for _ in 0..3 {
                chunk[position] ^= 1;
                assert_eq!(ids.of(&chunk), FileId::of(&chunk));
            }
            chunk.push(0);
            assert_eq!(ids.of(&chunk), FileId::of(&chunk));
        }
    }
}
