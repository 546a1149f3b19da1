//! What goes from who reads a snapshot to who wants what is in it, both on one host and of one
//! version.

use crate::backup::entry::Entry;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use std::io::{self, ErrorKind, Read, Write};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Frame {
    /// Everything up to its `End` is in it.
    Entry(Entry),
    /// The next bytes of a file.
    Data(Vec<u8>),
    /// So many bytes of a file, or what is in a directory, that no replica can give.
    Lost { bytes: u64, why: String },
    /// Of an entry; that of the first one is the last frame.
    End,
}

impl Frame {
    pub fn send(&self, mut to: &mut dyn Write) -> io::Result<()> {
        bincode::encode_into_std_write(self, &mut to, bincode::config::standard())
            .map(drop)
            .map_err(|error| match error {
                bincode::error::EncodeError::Io { inner, .. } => inner,
                other => io::Error::other(other),
            })
    }
}

/// The next frame. If the other end is gone, an error: after the last frame nobody asks.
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
    fn frames_come_as_they_were_sent_and_a_torn_one_is_an_error() {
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
        let mut torn = &sent[..1000];
        receive(&mut torn).unwrap();
        assert_eq!(receive(&mut torn).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
