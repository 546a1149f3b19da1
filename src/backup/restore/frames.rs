//! The frames in which a daemon sends a snapshot's contents to the restoring process.
//!
//! The two ends can be of different releases, so the encoding must not change.

use crate::backup::model::entry::Entry;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use std::io::{self, ErrorKind, Read, Write};

/// One step of a depth-first traversal of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Starts an entry. All frames up to the matching `End` belong to it.
    Entry(Entry),
    /// The current file has no holes: its zeros are allocated too. This precedes its data. Only a
    /// receiver that asks for holes gets it.
    Dense,
    /// The next bytes of the current file.
    Data(Vec<u8>),
    /// This many zeros in the current file. Only a receiver that asks for holes gets it.
    Hole(u64),
    /// A range of the current file, or the listing of the current directory, that no replica can
    /// supply.
    Lost { bytes: u64, why: String },
    /// Ends the current entry. The `End` of the first entry is the last frame.
    End,
}

/// A [`Frame`] as it is encoded, from borrowed parts or into owned ones. A hole is a loss without a
/// reason, and [`Frame::Dense`] is an empty hole.
#[derive(Encode, Decode)]
enum WireFrame<Metadata, Content, Text> {
    Entry(Metadata),
    Data(Content),
    Lost { bytes: u64, why: Text },
    End,
}

impl Frame {
    /// Encodes the frame to `to`.
    pub fn send(&self, mut to: &mut dyn Write) -> io::Result<()> {
        let wire = match self {
            Frame::Entry(entry) => WireFrame::Entry(entry),
            Frame::Data(data) => WireFrame::Data(data),
            Frame::Dense => WireFrame::Lost { bytes: 0, why: "" },
            Frame::Hole(bytes) => WireFrame::Lost { bytes: *bytes, why: "" },
            Frame::Lost { bytes, why } => WireFrame::Lost { bytes: *bytes, why: why.as_str() },
            Frame::End => WireFrame::End,
        };

        bincode::encode_into_std_write(wire, &mut to, bincode::config::standard())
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
    let wire: WireFrame<Entry, Vec<u8>, String> = received.map_err(|error| match error {
        DecodeError::Io { inner, .. } => inner,
        DecodeError::UnexpectedEnd { .. } => ErrorKind::UnexpectedEof.into(),
        other => io::Error::new(ErrorKind::InvalidData, other),
    })?;

    Ok(match wire {
        WireFrame::Entry(entry) => Frame::Entry(entry),
        WireFrame::Data(data) => Frame::Data(data),
        WireFrame::Lost { bytes: 0, why } if why.is_empty() => Frame::Dense,
        WireFrame::Lost { bytes, why } if why.is_empty() => Frame::Hole(bytes),
        WireFrame::Lost { bytes, why } => Frame::Lost { bytes, why },
        WireFrame::End => Frame::End,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::owner_names::OwnerNames;

    #[test]
    fn frames_have_the_bytes_of_0_1_9() {
        let named = Entry {
            name: b"d".to_vec(),
            mode: Some(7),
            owner: Some((1, 2)),
            owner_names: OwnerNames { user: Some("u".into()), group: Some("g".into()) },
            size: 9,
            attributes: vec![("a".into(), b"v".to_vec())],
            ..Entry::root()
        };
        let start = b"\0\x01d\x01\x01\x07\x01\x01\x02\0\x09\0".as_slice();
        let with_names = [start, b"\x03\x01a\x01v\x05\0user\x01u\x06\0group\x01g"].concat();

        for (frame, bytes) in [
            (Frame::Entry(named.without_owner_names()), [start, b"\x01\x01a\x01v"].concat()),
            (Frame::Entry(named), with_names),
            (Frame::Data(b"x".to_vec()), b"\x01\x01x".to_vec()),
            (Frame::Dense, b"\x02\0\0".to_vec()),
            (Frame::Hole(5), b"\x02\x05\0".to_vec()),
            (Frame::Lost { bytes: 5, why: "y".into() }, b"\x02\x05\x01y".to_vec()),
            (Frame::End, b"\x03".to_vec()),
        ] {
            let mut sent = Vec::new();
            frame.send(&mut sent).unwrap();

            assert_eq!(sent, bytes, "{frame:?}");
            assert_eq!(receive(&mut &bytes[..]).unwrap(), frame);
        }
    }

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
