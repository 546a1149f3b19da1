//! Splits a large frame into pieces and joins them again, so that small frames can overtake it on
//! the connection between an observer and its replica.
//!
//! Each piece is a frame of its own, of kind `PIECE` or `LAST_PIECE`. Their payloads, joined, are
//! the large frame with its header. One frame at a time is in pieces in each direction.

use super::frame::{self, Frame, FrameError, HEADER_BYTES, LAST_PIECE, PIECE, PIECE_BYTES};
use std::io::{self, ErrorKind};

/// Returns the encoded pieces of one encoded frame.
pub(crate) fn split(whole: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let count = whole.len().div_ceil(PIECE_BYTES);
    whole.chunks(PIECE_BYTES).enumerate().map(move |(number, bytes)| {
        let mut piece = Vec::with_capacity(HEADER_BYTES + bytes.len());
        append_piece(&mut piece, bytes, number + 1 == count);
        piece
    })
}

/// Encodes the next `bytes` of a large frame as a piece.
pub(super) fn append_piece(buffer: &mut Vec<u8>, bytes: &[u8], is_last: bool) {
    let kind = if is_last { LAST_PIECE } else { PIECE };
    let appended = frame::append::<FrameError>(buffer, kind, |payload| {
        payload.extend_from_slice(bytes);
        Ok(())
    });
    appended.expect("a piece is smaller than the largest frame");
}

/// The pieces of one frame that have arrived.
#[derive(Default)]
pub(crate) struct Joiner {
    bytes: Vec<u8>,
    is_complete: bool,
}

impl Joiner {
    /// Adds a piece, and returns whether it was the last. `announced` reads and checks a header.
    ///
    /// # Errors
    /// The pieces are not one frame, or it is longer than its kind allows.
    pub(super) fn add(
        &mut self,
        piece: &Frame<'_>,
        announced: impl Fn(&[u8]) -> io::Result<Option<(u8, usize)>>,
    ) -> io::Result<bool> {
        self.bytes.extend_from_slice(piece.payload);
        self.is_complete = piece.kind == LAST_PIECE;
        let length = announced(&self.bytes)?.map_or(0, |(_, length)| length);
        let missing = (HEADER_BYTES + length).checked_sub(self.bytes.len());
        if missing.map(|missing| missing == 0) == Some(self.is_complete) {
            Ok(self.is_complete)
        } else {
            Err(io::Error::new(ErrorKind::InvalidData, "pieces do not add up to a frame"))
        }
    }

    /// Returns the encoded frame whose last piece was just added.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Frees the memory of a frame that was handed out.
    pub(crate) fn release(&mut self) {
        if self.is_complete {
            *self = Joiner::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::wire::framed::{announced, append, kind};

    fn encoded(kind: u8, length: usize) -> Vec<u8> {
        let mut whole = Vec::new();
        let payload: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        append(&mut whole, kind, &payload).unwrap();
        whole
    }

    fn join(pieces: impl Iterator<Item = Vec<u8>>) -> io::Result<Joiner> {
        let mut joiner = Joiner::default();
        for piece in pieces {
            joiner.add(&frame::parse(&piece).unwrap().unwrap(), announced)?;
        }
        Ok(joiner)
    }

    #[test]
    fn pieces_join_to_the_frame_at_every_length_around_a_boundary() {
        for length in 2 * PIECE_BYTES - 20..2 * PIECE_BYTES {
            let whole = encoded(kind::UPDATE, length);
            let joiner = join(split(&whole)).unwrap();
            assert!(joiner.is_complete && joiner.bytes() == whole);
        }
    }

    #[test]
    fn pieces_keep_their_kinds_and_size_on_the_wire() {
        let whole = encoded(kind::UPDATE, 40_000);
        let headers: Vec<_> =
            split(&whole).map(|piece| frame::announced(&piece).unwrap()).collect();
        assert_eq!(headers, [Some((9, 32_768)), Some((10, whole.len() - 32_768))]);
    }

    #[test]
    fn missing_and_surplus_pieces_are_errors() {
        let pieces: Vec<_> = split(&encoded(kind::UPDATE, 2 * PIECE_BYTES)).collect();
        for order in [&[0, 2][..], &[0, 1, 1], &[1]] {
            assert!(join(order.iter().map(|at| pieces[*at].clone())).is_err(), "{order:?}");
        }
    }

    #[test]
    fn the_size_limit_of_a_kind_holds_from_the_first_piece() {
        assert!(join(split(&encoded(kind::HELLO, 2 * PIECE_BYTES)).take(1)).is_err());
    }
}
