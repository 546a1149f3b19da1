//! The frames in which a daemon sends a snapshot's contents to the restoring process.
//!
//! Both ends run on one host and are the same version, so the encoding need not be stable.

use crate::backup::model::entry::Entry;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use std::io::{self, ErrorKind, Read, Write};

/// One step of a depth-first traversal of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Frame {
    /// Starts an entry. All frames up to the matching `End` belong to it.
    Entry(Entry),
    /// The next bytes of the current file.
    Data(Vec<u8>),
    /// A range of the current file, or the listing of the current directory, that no replica can
    /// supply.
    Lost { bytes: u64, why: String },
    /// Ends the current entry. The `End` of the first entry is the last frame.
    End,
}

impl Frame {
    /// Returns the frame for `bytes` of zeros. The released type has no variant for that, so it is
    /// a loss without a reason, which only a receiver that asks for it gets.
    pub(super) fn hole(bytes: u64) -> Frame {
        Frame::Lost { bytes, why: String::new() }
    }

    /// Encodes the frame to `to`.
    pub fn send(&self, mut to: &mut dyn Write) -> io::Result<()> {
        bincode::encode_into_std_write(self, &mut to, bincode::config::standard())
            .map(drop)
            .map_err(|error| match error {
                bincode::error::EncodeError::Io { inner, .. } => inner,
                other => io::Error::other(other),
            })
    }
}

/// Reads the next frame. End of file is an error, because callers stop reading after the last
/// `End`.
pub fn receive(mut from: &mut dyn Read) -> io::Result<Frame> {
    let received = bincode::decode_from_std_read(&mut from, bincode::config::standard());
    received.map_err(|error| match error {
        DecodeError::Io { inner, .. } => inner,
        DecodeError::UnexpectedEnd { .. } => ErrorKind::UnexpectedEof.into(),
        other => io::Error::new(ErrorKind::InvalidData, other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_a_truncated_one_is_an_error() {
        let frames = [
            Frame::Entry(Entry { modified: Some((-1, 999)), ..Entry::root() }),
            Frame::Data(vec![7; 100_000]),
            Frame::Lost { bytes: 1 << 40, why: "gone".into() },
            Frame::End,
        ];
        let mut sent = Vec::new();
        frames.iter().for_each(|frame| frame.send(&mut sent).unwrap());
        let mut from = &sent[..];
        frames.iter().for_each(|frame| assert_eq!(receive(&mut from).unwrap(), *frame));
        assert_eq!(receive(&mut from).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        let mut truncated = &sent[..1000];
        receive(&mut truncated).unwrap();
        assert_eq!(receive(&mut truncated).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
