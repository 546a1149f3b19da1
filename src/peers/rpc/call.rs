//! A call from another host to a service on a replica, over a dedicated connection.
//!
//! Both ends exchange either values, one per frame, or a byte stream. The service defines the
//! protocol.

use crate::peers::identity::Subject;
use crate::peers::wire::framed::{CHUNK_BYTES, Expected, Frames, decode, kind};
use bincode::{Decode, Encode};
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A handler that serves one call on the connection's thread.
pub type Service = Arc<dyn Fn(Call) -> io::Result<()> + Send + Sync>;

/// One end of a call. By default it has no timeout and waits as long as the peer is connected.
pub struct Call {
    frames: Frames,
    /// Bytes that were received but not read yet.
    unread: Cursor<Vec<u8>>,
}

impl Call {
    pub(crate) fn new(mut frames: Frames) -> io::Result<Call> {
        frames.set_timeout(None)?;
        Ok(Call { frames, unread: Cursor::default() })
    }

    /// Returns the identity in the other end's certificate.
    pub(crate) fn subject(&self) -> io::Result<Subject> {
        self.frames.wire().subject()
    }

    /// Returns the number of the other end's certificate.
    pub(crate) fn key(&self) -> io::Result<u64> {
        self.frames.wire().key()
    }

    /// Returns the socket, whose shutdown interrupts a blocked read or write.
    pub(crate) fn socket(&self) -> Weak<TcpStream> {
        Arc::downgrade(self.frames.wire().stream())
    }

    /// Sets the read and write timeout. `None` disables it.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.frames.set_timeout(timeout)
    }

    /// Sends `value` as one frame.
    pub fn send(&mut self, value: &impl Encode) -> io::Result<()> {
        self.frames.send(kind::CALL, value)
    }

    /// Receives one value. Fails with `UnexpectedEof` if the peer has closed the connection.
    pub fn receive<T: Decode<()>>(&mut self) -> io::Result<T> {
        self.frames.expect(kind::CALL)
    }

    /// Receives what one call of `write` has sent.
    fn receive_chunk(&mut self) -> io::Result<Vec<u8>> {
        let expected = Expected::one_of(&[kind::CALL]).up_to(kind::bytes_max(kind::BULK_DATA));
        decode(self.frames.next_expected(expected)?.1)
    }
}

impl Read for Call {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.position() == self.unread.get_ref().len() as u64 {
            self.unread = match self.receive_chunk() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                bytes => Cursor::new(bytes?),
            };
        }
        self.unread.read(buffer)
    }
}

impl Write for Call {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.send(&bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
