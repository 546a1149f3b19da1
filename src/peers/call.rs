//! A conversation of a host without a vote with a service of a replica's, on a connection of its
//! own: values, a frame each, or bytes. What they mean is the service's business.

use super::connection::{CHUNK_BYTES, Frames, kind};
use bincode::{Decode, Encode};
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::Duration;

/// Answers one call, on its connection's thread.
pub type Service = Arc<dyn Fn(Call) -> io::Result<()> + Send + Sync>;

/// Either end. It waits for the other one for as long as that is there, unless it is told not to.
pub struct Call {
    frames: Frames,
    /// Bytes that have come and were not read.
    come: Cursor<Vec<u8>>,
}

impl Call {
    pub(super) fn new(mut frames: Frames) -> io::Result<Call> {
        frames.set_timeout(None)?;
        Ok(Call { frames, come: Cursor::default() })
    }

    /// How long the other end may be silent, or deaf.
    pub fn set_patience(&mut self, patience: Option<Duration>) -> io::Result<()> {
        self.frames.set_timeout(patience)
    }

    pub fn say(&mut self, value: &impl Encode) -> io::Result<()> {
        self.frames.send(kind::CALL, value)
    }

    /// `UnexpectedEof` when the other end has hung up.
    pub fn hear<T: Decode<()>>(&mut self) -> io::Result<T> {
        self.frames.expect(kind::CALL)
    }
}

impl Read for Call {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.come.position() == self.come.get_ref().len() as u64 {
            self.come = match self.hear() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                bytes => Cursor::new(bytes?),
            };
        }
        self.come.read(buffer)
    }
}

impl Write for Call {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.say(&bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
