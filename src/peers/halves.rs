//! A connection in two halves: one thread hears while others speak.
//!
//! TLS has one state for both directions. It is locked to seal and to open, never while the socket
//! is waited for: two ends that both write more than the sockets hold would else wait for each
//! other.

use super::wire::{Wire, timed};
use parking_lot::Mutex;
use rustls::Connection;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Sealed before it is written, and read at once, at most.
const STEP_BYTES: usize = 64 << 10;

struct Both {
    stream: Arc<TcpStream>,
    tls: Mutex<Connection>,
    /// Held by who writes, so that records leave in the order in which they were sealed.
    turn: Mutex<()>,
}

/// The half that speaks. Cheap to clone.
#[derive(Clone)]
pub struct Speaking(Arc<Both>);

/// The half that hears.
pub struct Hearing {
    both: Arc<Both>,
    /// What has come and is not opened yet is `ahead[used..filled]`.
    ahead: Vec<u8>,
    used: usize,
    filled: usize,
}

/// Takes a connection apart, past its handshake.
pub(super) fn split(wire: Wire) -> (Speaking, Hearing) {
    let (stream, tls, ahead) = wire.into_parts();
    let both = Arc::new(Both { stream, tls: Mutex::new(tls), turn: Mutex::new(()) });
    let filled = ahead.len();
    (Speaking(Arc::clone(&both)), Hearing { both, ahead, used: 0, filled })
}

impl Speaking {
    /// Sends all of it: bytes that are whole frames. After an error the connection is of no use.
    pub fn write(&self, frames: &[u8]) -> io::Result<()> {
        let _turn = self.0.turn.lock();
        for piece in frames.chunks(STEP_BYTES) {
            let mut sealed = Vec::with_capacity(piece.len() + 128);
            let mut tls = self.0.tls.lock();
            tls.writer().write_all(piece)?;
            while tls.wants_write() {
                tls.write_tls(&mut sealed)?;
            }
            drop(tls);
            (&*self.0.stream).write_all(&sealed)?;
        }
        Ok(())
    }

    /// How long nothing may be heard, and how long a write may take; `None`: for ever.
    pub fn set_patience(&self, hears: Option<Duration>, writes: Duration) -> io::Result<()> {
        self.0.stream.set_read_timeout(hears)?;
        self.0.stream.set_write_timeout(Some(writes))
    }

    /// Ends the connection, for both halves.
    pub fn close(&self) {
        let _ = self.0.stream.shutdown(Shutdown::Both);
    }
}

impl Read for Hearing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            {
                let mut tls = self.both.tls.lock();
                match tls.reader().read(buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    other => return other,
                }
                if self.used < self.filled {
                    self.used += tls.read_tls(&mut &self.ahead[self.used..self.filled])?;
                    tls.process_new_packets().map_err(io::Error::other)?;
                    continue;
                }
            }
            // It stays as long: to fill it with zeros each time would cost more than what has come.
            self.ahead.resize(STEP_BYTES, 0);
            (self.used, self.filled) = (0, 0);
            self.filled = timed(|| (&*self.both.stream).read(&mut self.ahead))?;
            if self.filled == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
