//! A TLS connection that never blocks, so that one thread can serve thousands.
//!
//! It sends in chunks, at the pacer's rate. A large frame goes in pieces, and the owner can put
//! urgent frames at the start of each chunk. An idle connection holds no data of its own.

use super::frame::PIECE_BYTES;
use super::pacer::Pacer;
use super::tls_stream::{Reservation, TlsStream, tls_error};
use super::{fragments, socket};
use bytes::Bytes;
use rustls::Connection;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum bytes encrypted at once, and kept unsent by the kernel.
const WRITE_BYTES: usize = 64 << 10;
/// The size of rustls's reads. A shorter one has emptied the socket.
const READ_BYTES: usize = 4 << 10;
/// Maximum reads after one [`PolledStream::set_readable`], so that other connections get a turn.
const READS_MAX: usize = 16;
/// The connection fails if its socket takes nothing for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a connection needs before it can send more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// Room in the socket's buffer.
    OnSocket,
    Until(Instant),
}

/// A nonblocking TLS connection that has completed its handshake.
pub(crate) struct PolledStream {
    stream: Arc<TcpStream>,
    tls: Connection,
    reads_left: usize,
    queued: FrameQueue,
    /// The part of the current chunk that is not encrypted yet.
    chunk: Bytes,
    pacer: Pacer,
    /// Since when the socket has taken nothing.
    full_since: Option<Instant>,
    _reservation: Option<Reservation>,
}

impl PolledStream {
    pub(super) fn new(mut wire: TlsStream) -> io::Result<PolledStream> {
        let reservation = wire.take_reservation();
        let (stream, mut tls, ciphertext) = wire.into_parts();

        let mut unread = &ciphertext[..];
        while !unread.is_empty() && tls.read_tls(&mut unread)? > 0 {
            tls.process_new_packets().map_err(tls_error)?;
        }

        stream.set_nonblocking(true)?;
        if let Err(error) = socket::limit_unsent(&stream, WRITE_BYTES as u32) {
            log::debug!("keep-alives may wait behind the socket's send buffer: {error}");
        }

        Ok(PolledStream {
            stream,
            tls,
            reads_left: 0,
            queued: FrameQueue::default(),
            chunk: Bytes::new(),
            pacer: Pacer::default(),
            full_since: None,
            _reservation: reservation,
        })
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Lets the next reads use the socket, until they fail with `WouldBlock`. It may still have
    /// data then.
    pub(crate) fn set_readable(&mut self) {
        self.reads_left = READS_MAX;
    }

    /// Returns whether too little is queued to fill a chunk.
    pub(crate) fn wants_frames(&self) -> bool {
        self.queued.bytes < PIECE_BYTES
    }

    /// Queues exactly one encoded frame.
    pub(crate) fn queue(&mut self, frame: Bytes) {
        self.queued.push(frame);
    }

    /// Begins a chunk with the `urgent` frames, and fills it from the queue. Returns `false` if
    /// there is nothing to send.
    pub(crate) fn start_chunk(&mut self, urgent: Vec<u8>) -> bool {
        assert!(self.chunk.is_empty(), "a chunk is flushed before the next begins");
        self.chunk = self.queued.take_chunk(urgent);
        !self.chunk.is_empty()
    }

    /// Sends the current chunk. Returns `None` once the socket has all of it.
    pub(crate) fn flush(&mut self, now: Instant) -> io::Result<Option<Blocked>> {
        loop {
            if !self.write_records(now)? {
                return Ok(Some(Blocked::OnSocket));
            }
            if self.chunk.is_empty() {
                return Ok(None);
            }

            match self.pacer.try_admit(&self.stream, self.chunk.len().min(WRITE_BYTES), now) {
                Ok(length) => self.tls.writer().write_all(&self.chunk.split_to(length))?,
                Err(retry_at) => return Ok(Some(Blocked::Until(retry_at))),
            }
        }
    }

    /// Writes what is encrypted. Returns `false` if the socket is full.
    fn write_records(&mut self, now: Instant) -> io::Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut socket::NonBlockingWriter(&self.stream)) {
                Ok(_) => self.full_since = None,
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if now < *self.full_since.get_or_insert(now) + WRITE_TIMEOUT => {
                    return Ok(false);
                }
                Err(_) => {
                    return Err(io::Error::new(ErrorKind::TimedOut, "the peer reads nothing"));
                }
            }
        }
        Ok(true)
    }
}

impl Read for PolledStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && self.reads_left > 0 => {}
                other => return other,
            }

            self.reads_left = match self.tls.read_tls(&mut &*self.stream)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                READ_BYTES.. => self.reads_left - 1,
                _ => 0,
            };
            self.tls.process_new_packets().map_err(tls_error)?;
        }
    }
}

impl Drop for PolledStream {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Encoded frames that wait for a chunk.
#[derive(Default)]
struct FrameQueue {
    frames: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the first of `frames` is the rest of a frame that is being sent in pieces.
    is_in_pieces: bool,
}

impl FrameQueue {
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    /// Appends frames and pieces to `chunk` until it has the size of a piece.
    fn take_chunk(&mut self, mut chunk: Vec<u8>) -> Bytes {
        while chunk.len() < PIECE_BYTES
            && let Some(mut frame) = self.frames.pop_front()
        {
            let is_whole = frame.len() <= PIECE_BYTES && !self.is_in_pieces;
            if is_whole {
                self.bytes -= frame.len();
                chunk.extend_from_slice(&frame);
            } else {
                let piece = frame.split_to(frame.len().min(PIECE_BYTES));
                self.bytes -= piece.len();
                self.is_in_pieces = !frame.is_empty();
                fragments::append_piece(&mut chunk, &piece, frame.is_empty());
                if self.is_in_pieces {
                    self.frames.push_front(frame);
                }
            }
        }

        if self.frames.is_empty() {
            self.frames = VecDeque::new();
        }
        chunk.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URGENT: [u8; 3] = [9; 3];

    /// Queues a small frame, one of two and a half pieces, and a small one. Returns the large one,
    /// and all chunks. The second chunk starts with urgent bytes.
    fn chunks() -> (Vec<u8>, Vec<Bytes>) {
        let large = Vec::from_iter((0..5 * PIECE_BYTES / 2).map(|at| (at % 251) as u8));
        let mut queue = FrameQueue::default();
        for frame in [vec![1], large.clone(), vec![2]] {
            queue.push(frame.into());
        }

        let urgent = |number| if number == 1 { URGENT.to_vec() } else { Vec::new() };
        let chunks = (0..).map(|number| queue.take_chunk(urgent(number)));
        let chunks = Vec::from_iter(chunks.take_while(|chunk| !chunk.is_empty()));
        assert_eq!(queue.bytes, 0);
        (large, chunks)
    }

    #[test]
    fn urgent_frames_go_between_the_pieces_of_a_large_one() {
        let (large, chunks) = chunks();
        let pieces = Vec::from_iter(fragments::split(&large));

        let expected: [[&[u8]; 2]; 3] =
            [[&[1], &pieces[0]], [&URGENT, &pieces[1]], [&pieces[2], &[2]]];
        assert!(chunks == expected.map(|parts| parts.concat()));
    }
}
