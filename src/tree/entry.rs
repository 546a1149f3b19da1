//! The encoding of a log entry: feature level, timestamp and proposal.
//!
//! ```text
//! byte  0        1..9                        9..
//!       level    stamp, nanoseconds (LE)     the proposal, bincode
//! ```
//!
//! A proposal has its session, its sequence number, the acknowledged one and the command.
//!
//! A decoder stops at the first byte if it does not support that level, because a newer level may
//! change the rest of the encoding.

use super::{Level, Newer, Proposal, Stamp};
use crate::limits::PEER_FRAME_BYTES_MAX;
use bytes::BufMut;

const HEADER_BYTES: usize = 1 + size_of::<Stamp>();

/// The reason why a log entry cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntryError {
    #[error("an entry of {0} bytes is too short")]
    Short(usize),
    #[error(transparent)]
    Newer(#[from] Newer),
    #[error("damaged entry: {0}")]
    Damaged(String),
}

/// Encodes a log entry. [`decode`] is the inverse.
pub fn encode(stamp: Stamp, proposal: &Proposal) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    encode_into(&mut bytes, stamp, proposal);
    bytes
}

/// Like [`encode`], but appends to `bytes`.
pub fn encode_into(bytes: &mut impl BufMut, stamp: Stamp, proposal: &Proposal) {
    bytes.put_u8(proposal.command.level());
    bytes.put_u64_le(stamp);
    bincode::encode_into_std_write(proposal, &mut bytes.writer(), bincode::config::standard())
        .expect("encoding a proposal into memory cannot fail");
}

/// Overwrites the timestamp of an encoded entry.
pub fn stamp(bytes: &mut [u8], stamp: Stamp) {
    bytes[1..HEADER_BYTES].copy_from_slice(&stamp.to_le_bytes());
}

/// Decodes a log entry. `can` is the highest feature level that the caller supports. Never panics,
/// even on arbitrary input.
pub fn decode(bytes: &[u8], can: Level) -> Result<(Stamp, Proposal), EntryError> {
    let (head, body) =
        bytes.split_at_checked(HEADER_BYTES).ok_or(EntryError::Short(bytes.len()))?;
    Newer::check(head[0], can)?;
    let stamp =
        Stamp::from_le_bytes(head[1..].try_into().expect("the header contains a timestamp"));
    let config = bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>();
    let (proposal, used): (Proposal, usize) = bincode::decode_from_slice(body, config)
        .map_err(|error| EntryError::Damaged(error.to_string()))?;
    if used != body.len() {
        return Err(EntryError::Damaged(format!("{} trailing bytes", body.len() - used)));
    }
    let level = proposal.command.level();
    if level != head[0] {
        return Err(EntryError::Damaged(format!(
            "the header has level {}, but the command has level {level}",
            head[0]
        )));
    }
    Ok((stamp, proposal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Command, Ino, LEVEL, SessionId, Write, WritePosition};

    fn proposal() -> Proposal {
        let write = Write {
            ino: Ino(77),
            place: WritePosition::At(3),
            data: b"bytes".as_slice().into(),
            clear_set_id: true,
        };
        let command = Command::Write(write);
        Proposal { session: SessionId(5), sequence: 9, acknowledged: 8, command }
    }

    #[test]
    fn entries_round_trip() {
        assert_eq!(decode(&encode(123, &proposal()), LEVEL), Ok((123, proposal())));
    }

    #[test]
    fn truncated_or_padded_entries_are_rejected() {
        let whole = encode(123, &proposal());
        for end in 0..whole.len() {
            assert!(decode(&whole[..end], LEVEL).is_err(), "{end} bytes of {}", whole.len());
        }
        let longer = [whole.as_slice(), b"!"].concat();
        assert!(matches!(decode(&longer, LEVEL), Err(EntryError::Damaged(_))));
    }

    #[test]
    fn an_unsupported_level_is_reported_without_decoding() {
        let command = Command::Probe { level: 9 };
        let bytes = encode(123, &Proposal { command, ..proposal() });
        let newer = EntryError::Newer(Newer { level: 9, can: 8 });
        assert_eq!(decode(&bytes, 8), Err(newer.clone()));
        assert_eq!(decode(&[&bytes[..HEADER_BYTES], b"?"].concat(), 8), Err(newer));
        assert!(decode(&bytes, 9).is_ok());
        // The first byte must equal the command's level.
        for level in [0, 8] {
            let wrong = [&[level], &bytes[1..]].concat();
            assert!(matches!(decode(&wrong, 9), Err(EntryError::Damaged(_))), "{level}");
        }
    }

    #[test]
    fn a_huge_length_is_rejected() {
        let mut bytes = encode(0, &proposal());
        bytes.truncate(HEADER_BYTES + 3);
        bytes.extend_from_slice(&[0xfd; 40]);
        assert!(matches!(decode(&bytes, LEVEL), Err(EntryError::Damaged(_))));
    }
}
