//! A stream of frames over a TLS connection, with the frame kinds and their size limits.

use super::fragments::Joiner;
use super::frame::{self, FrameError, LAST_PIECE, PIECE, PIECE_BYTES};
use super::polled::PolledStream;
use super::split::{self, ReadHalf, WriteHalf};
use super::tls_stream::TlsStream;
use crate::limits::PEER_FRAME_BYTES_MAX;
use bincode::{Decode, Encode};
use std::io::{self, ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Maximum data bytes in one frame of a bulk transfer or call.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a bulk receipt, in bytes.
pub const RECEIPT_BYTES_MAX: usize = 64 << 10;

/// Maximum size of an observer's request, in bytes: the largest write plus the proposals batched
/// with it.
///
/// One proposal can have all of the largest file, as a draft does.
pub const REQUEST_BYTES_MAX: usize = crate::limits::FILE_BYTES_MAX as usize + (4 << 20);

/// Frame kinds, as numbered on the wire.
pub mod kind {
    use super::{CHUNK_BYTES, RECEIPT_BYTES_MAX, REQUEST_BYTES_MAX};

    pub const HELLO: u8 = 1;
    pub const WELCOME: u8 = 2;
    pub const MESSAGE: u8 = 3;
    pub const REDEEM: u8 = 4;
    pub const GRANT: u8 = 5;
    pub const REQUEST: u8 = 6;
    pub const UPDATE: u8 = 7;
    pub const CALL: u8 = 8;
    /// The only paths that an observer wants. It precedes the first request. Kinds 9 and
    /// 10 are those of pieces.
    pub(crate) const WANTED_PATHS: u8 = 11;
    /// The blocks of an image that an observer has. It answers the offer of an image.
    pub(crate) const KNOWN_BLOCKS: u8 = 12;
    pub const BULK_REQUEST: u8 = 16;
    pub const BULK_DATA: u8 = 17;
    pub const BULK_READY: u8 = 18;
    pub const BULK_RECEIPT: u8 = 19;
    pub const BULK_ERROR: u8 = 20;

    /// Returns the maximum payload size of `kind` in bytes, or 0 for an unknown kind.
    pub fn bytes_max(kind: u8) -> usize {
        match kind {
            HELLO | WELCOME | REDEEM | GRANT | BULK_READY => 4 << 10,
            BULK_REQUEST | BULK_ERROR | WANTED_PATHS => 64 << 10,
            BULK_RECEIPT => RECEIPT_BYTES_MAX + 16,
            BULK_DATA => CHUNK_BYTES + 16,
            KNOWN_BLOCKS => 1 << 20,
            REQUEST => REQUEST_BYTES_MAX,
            MESSAGE | UPDATE | CALL => crate::limits::PEER_FRAME_BYTES_MAX,
            _ => 0,
        }
    }
}

/// Minimum free buffer space for one read.
const READ_BYTES: usize = 64 << 10;
/// The same for a polled connection, of which a replica has thousands.
const POLLED_READ_BYTES: usize = 1 << 10;

/// Returns the bincode configuration of frame payloads.
fn bincode_config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>()
}

/// Encodes `value` as one frame and appends it to `buffer`.
pub fn append(buffer: &mut Vec<u8>, kind: u8, value: &impl Encode) -> io::Result<()> {
    frame::append::<FramingError>(buffer, kind, |payload| {
        bincode::encode_into_std_write(value, payload, bincode_config())?;
        Ok(())
    })
    .map_err(|error| invalid(error.0))
}

/// Decodes a frame's payload. Trailing bytes are an error.
pub fn decode<T: Decode<()>>(payload: &[u8]) -> io::Result<T> {
    let (value, used) = bincode::decode_from_slice(payload, bincode_config())
        .map_err(|error| invalid(error.to_string()))?;
    if used != payload.len() { Err(invalid("trailing bytes after the message")) } else { Ok(value) }
}

/// Returns the length of the byte string that `payload` encodes. The string is the last that many
/// bytes of `payload`, so it can be read without copying.
pub fn length_of_bytes(payload: &[u8]) -> io::Result<usize> {
    match bincode::decode_from_slice::<usize, _>(payload, bincode_config()) {
        Ok((length, used)) if length == payload.len() - used => Ok(length),
        _ => Err(invalid("the data length does not match the frame length")),
    }
}

/// Returns an `InvalidData` error.
pub fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem.into())
}

struct FramingError(String);

impl From<FrameError> for FramingError {
    fn from(error: FrameError) -> FramingError {
        FramingError(error.to_string())
    }
}

impl From<bincode::error::EncodeError> for FramingError {
    fn from(error: bincode::error::EncodeError) -> FramingError {
        FramingError(error.to_string())
    }
}

/// Returns the kind and payload length of the first frame in `received`, or `None` if its header is
/// incomplete.
///
/// # Errors
/// The header is invalid, or the length exceeds the limit of the kind.
pub fn announced(received: &[u8]) -> io::Result<Option<(u8, usize)>> {
    let announced = frame::announced(received).map_err(|error| invalid(error.to_string()))?;
    match announced {
        Some((kind, length)) if length > kind::bytes_max(kind) => Err(too_long(kind, length)),
        other => Ok(other),
    }
}

/// The frames that a reader accepts next. It refuses others by their header.
#[derive(Clone, Copy)]
pub(crate) struct Expected<'a> {
    /// `None` for every kind.
    kinds: Option<&'a [u8]>,
    bytes_max: usize,
}

impl<'a> Expected<'a> {
    const ANY: Expected<'static> = Expected { kinds: None, bytes_max: PEER_FRAME_BYTES_MAX };

    pub fn one_of(kinds: &'a [u8]) -> Expected<'a> {
        Expected { kinds: Some(kinds), ..Expected::ANY }
    }

    /// Lowers the size limit below that of the kinds.
    pub fn up_to(self, bytes_max: usize) -> Expected<'a> {
        Expected { bytes_max, ..self }
    }

    /// Like [`announced`], but also fails for a frame that is not expected.
    fn announced(self, received: &[u8]) -> io::Result<Option<(u8, usize)>> {
        match (announced(received)?, self.kinds) {
            (Some((kind, _)), Some(kinds @ [first, ..])) if !kinds.contains(&kind) => {
                Err(invalid(format!("expected a frame of kind {first}, got kind {kind}")))
            }
            (Some((kind, length)), _) if length > self.bytes_max => Err(too_long(kind, length)),
            (header, _) => Ok(header),
        }
    }
}

fn too_long(kind: u8, length: usize) -> io::Error {
    invalid(format!("a frame of kind {kind} with {length} bytes exceeds the size limit"))
}

/// Returns the kind and encoded length of the first frame in `received`, or `None` if it is
/// incomplete.
fn whole_frame(
    received: &[u8],
    allows_pieces: bool,
    expected: Expected<'_>,
) -> io::Result<Option<(u8, usize)>> {
    let header = match frame::announced(received) {
        Ok(piece @ Some((PIECE | LAST_PIECE, ..=PIECE_BYTES))) if allows_pieces => piece,
        _ => expected.announced(received)?,
    };
    let encoded = header.map(|(kind, length)| (kind, frame::HEADER_BYTES + length));
    Ok(encoded.filter(|(_, length)| received.len() >= *length))
}

/// Returns the first frame in `received`, after verifying its checksum.
fn parse_verified(received: &[u8]) -> io::Result<frame::Frame<'_>> {
    let frame = frame::parse(received).map_err(|error| invalid(error.to_string()))?;
    frame.ok_or_else(|| ErrorKind::UnexpectedEof.into())
}

/// A buffered stream of frames.
pub struct Frames<W = TlsStream> {
    wire: W,
    /// `buffer[used..filled]` is received but not consumed. The buffer grows only with bytes that
    /// arrive, never with the length that a header announces.
    buffer: Vec<u8>,
    used: usize,
    filled: usize,
    /// `Some` on a split connection, where frames may arrive in pieces.
    joiner: Option<Joiner>,
    read_bytes: usize,
}

impl Frames {
    pub fn new(wire: TlsStream) -> Frames {
        Frames {
            wire,
            buffer: Vec::new(),
            used: 0,
            filled: 0,
            joiner: None,
            read_bytes: READ_BYTES,
        }
    }

    pub fn stream(&self) -> &TcpStream {
        self.wire.stream()
    }

    pub fn wire(&self) -> &TlsStream {
        &self.wire
    }

    pub fn into_wire(self) -> TlsStream {
        self.wire
    }

    /// Sets a deadline for all further reads and writes together.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.wire.set_deadline(deadline);
    }

    /// Sets the timeout of each read and write, and clears the deadline. `None` disables it.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.wire.set_timeout(timeout)
    }

    /// Sends `value` as one frame.
    pub fn send(&mut self, kind: u8, value: &impl Encode) -> io::Result<()> {
        let mut bytes = Vec::new();
        append(&mut bytes, kind, value)?;
        self.write(&bytes)
    }

    /// Sends frames that are already encoded.
    pub fn write(&mut self, frames: &[u8]) -> io::Result<()> {
        self.wire.write_all(frames)
    }

    /// Splits the connection, so that one thread can read while others write.
    pub fn split(self) -> (WriteHalf, Frames<ReadHalf>) {
        let Frames { wire, buffer, used, filled, read_bytes, .. } = self;
        let (writer, wire) = split::split(wire);
        (writer, Frames { wire, buffer, used, filled, joiner: Some(Joiner::default()), read_bytes })
    }

    /// Makes the connection nonblocking. A read that finds no whole frame fails with `WouldBlock`.
    pub(crate) fn into_polled(self) -> io::Result<Frames<PolledStream>> {
        let Frames { wire, buffer, used, filled, .. } = self;
        let wire = PolledStream::new(wire)?;
        let joiner = Some(Joiner::default());
        Ok(Frames { wire, buffer, used, filled, joiner, read_bytes: POLLED_READ_BYTES })
    }

    /// Shuts down the write side and discards input for up to `duration`. Closing a socket with
    /// unread data resets the connection, which could discard the last frames sent.
    pub fn linger(&mut self, duration: Duration) -> io::Result<()> {
        let mut stream = self.stream();
        stream.shutdown(Shutdown::Write)?;
        stream.set_read_timeout(Some(duration))?;
        let deadline = Instant::now() + duration;
        let mut unread = vec![0; READ_BYTES];
        while Instant::now() < deadline && stream.read(&mut unread)? > 0 {}
        Ok(())
    }

    /// Buffers the data that one nonblocking system call returns. Complete frames may still be
    /// buffered after an error.
    pub fn take_in(&mut self) -> io::Result<()> {
        let mut may_read_socket = true;
        loop {
            match self.fill_with(|wire, buffer| wire.read_now(buffer, &mut may_read_socket)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            }
        }
    }
}

impl Frames<PolledStream> {
    pub(crate) fn socket(&self) -> &TcpStream {
        self.wire.socket()
    }

    pub(crate) fn wire_mut(&mut self) -> &mut PolledStream {
        &mut self.wire
    }
}

impl<W> Frames<W> {
    /// Returns the size of the frames that have arrived in part.
    pub(crate) fn unparsed_bytes(&self) -> usize {
        self.filled - self.used + self.joiner.as_ref().map_or(0, |joiner| joiner.bytes().len())
    }
}

impl<W: Read> Frames<W> {
    /// Returns the kind and payload of the next frame. Fails with `UnexpectedEof` if the peer has
    /// closed the connection.
    pub fn next_frame(&mut self) -> io::Result<(u8, &[u8])> {
        self.next_expected(Expected::ANY)
    }

    /// Like [`Frames::next_frame`], but fails before it reads a frame that is not expected.
    pub(crate) fn next_expected(&mut self, expected: Expected<'_>) -> io::Result<(u8, &[u8])> {
        self.joiner.iter_mut().for_each(Joiner::release);
        let is_joined = loop {
            let received = &self.buffer[self.used..self.filled];
            match (whole_frame(received, self.joiner.is_some(), expected)?, &mut self.joiner) {
                (None, _) => self.fill()?,
                (Some((PIECE | LAST_PIECE, length)), Some(joiner)) => {
                    self.used += length;
                    if joiner.add(&parse_verified(received)?, |it| expected.announced(it))? {
                        break true;
                    }
                }
                (Some(_), _) => break false,
            }
        };
        let frame = match &self.joiner {
            Some(joiner) if is_joined => parse_verified(joiner.bytes())?,
            _ => {
                let frame = parse_verified(&self.buffer[self.used..self.filled])?;
                self.used += frame.encoded_bytes();
                frame
            }
        };
        Ok((frame.kind, frame.payload))
    }

    /// Returns the last `length` bytes of the most recently returned frame, without copying.
    pub fn end_of_last(&self, length: usize) -> &[u8] {
        &self.buffer[self.used - length..self.used]
    }

    /// Returns whether [`Frames::next_frame`] would return without blocking.
    pub fn has_frame(&self) -> io::Result<bool> {
        let mut received = &self.buffer[self.used..self.filled];
        loop {
            match whole_frame(received, self.joiner.is_some(), Expected::ANY)? {
                Some((PIECE, length)) if self.joiner.is_some() => received = &received[length..],
                other => return Ok(other.is_some()),
            }
        }
    }

    /// Reads and decodes the next frame, which must be of kind `expected`.
    pub fn expect<T: Decode<()>>(&mut self, expected: u8) -> io::Result<T> {
        let (_, payload) = self.next_expected(Expected::one_of(&[expected]))?;
        decode(payload)
    }

    /// Reads at least one more byte into the buffer.
    fn fill(&mut self) -> io::Result<()> {
        self.fill_with(W::read)
    }

    fn fill_with(
        &mut self,
        read: impl FnOnce(&mut W, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<()> {
        if self.used > 0 {
            self.buffer.copy_within(self.used..self.filled, 0);
            (self.used, self.filled) = (0, self.filled - self.used);
        }
        let needed = self.filled + self.read_bytes;
        if self.buffer.len() < needed {
            super::socket::extend_buffer(&mut self.buffer, needed);
        } else if self.buffer.len() > 4 * needed {
            self.buffer.truncate(needed);
            self.buffer.shrink_to_fit();
        }
        match read(&mut self.wire, &mut self.buffer[self.filled..])? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            count => {
                self.filled += count;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::wire::fragments;

    /// Returns the error for a stream that ends early. Reading on gives `UnexpectedEof`.
    fn error_of(wire: &[u8], expected: Expected<'_>) -> ErrorKind {
        let joiner = Some(Joiner::default());
        let buffer = Vec::new();
        let mut frames = Frames { wire, buffer, used: 0, filled: 0, joiner, read_bytes: 64 };
        frames.next_expected(expected).unwrap_err().kind()
    }

    /// M11: the header of a frame, or its first piece, is enough to refuse it.
    #[test]
    fn an_unexpected_or_oversized_frame_is_refused_before_it_is_read() {
        let mut whole = Vec::new();
        append(&mut whole, kind::CALL, &vec![0u8; 2 * CHUNK_BYTES]).unwrap();
        let first_piece = fragments::split(&whole).next().unwrap();
        let call = Expected::one_of(&[kind::CALL]);

        for start in [&whole[..frame::HEADER_BYTES], &first_piece] {
            assert_eq!(error_of(start, call), ErrorKind::UnexpectedEof);
            assert_eq!(error_of(start, call.up_to(CHUNK_BYTES)), ErrorKind::InvalidData);
            assert_eq!(error_of(start, Expected::one_of(&[kind::REQUEST])), ErrorKind::InvalidData);
        }
    }
}
