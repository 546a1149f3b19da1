//! A TLS connection split into a read half and a write half, so that one thread can read while
//! others write.
//!
//! Both directions share one TLS state. Its lock is held to encrypt and decrypt, but never during
//! socket I/O. Otherwise two peers that both write more than the socket buffers hold would
//! deadlock.

use super::backlog::{Backlog, Priority};
use super::frame::PIECE_BYTES;
use super::pacer::Pacer;
use super::tcp_info::UploadWatch;
use super::tls_stream::{TlsStream, with_socket_timeout};
use super::{fragments, socket};
use crate::util::threads;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::Connection;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Maximum bytes encrypted per write, and read per system call.
const IO_BYTES: usize = 64 << 10;

/// The state that both halves share.
struct Inner {
    stream: Arc<TcpStream>,
    tls: Mutex<Connection>,
    /// The write lock. It ensures that records are sent in the order in which they were encrypted.
    write_lock: Mutex<Pacer>,
    backlog: Mutex<Backlog>,
    upload: UploadWatch,
}

/// The write half of a connection. Cheap to clone.
#[derive(Clone)]
pub struct WriteHalf(Arc<Inner>);

/// The read half of a connection.
pub struct ReadHalf {
    inner: Arc<Inner>,
    /// `ciphertext[used..filled]` is received but not decrypted yet.
    ciphertext: Vec<u8>,
    used: usize,
    filled: usize,
}

/// Splits a connection that has completed its handshake.
pub(crate) fn split(wire: TlsStream) -> (WriteHalf, ReadHalf) {
    let (stream, tls, ciphertext) = wire.into_parts();
    if let Err(error) = socket::limit_unsent(&stream, IO_BYTES as u32) {
        log::debug!("keep-alives may wait behind the socket's send buffer: {error}");
    }
    let inner = Arc::new(Inner {
        stream,
        tls: Mutex::new(tls),
        write_lock: Mutex::default(),
        backlog: Mutex::default(),
        upload: UploadWatch::default(),
    });
    let filled = ciphertext.len();
    (WriteHalf(Arc::clone(&inner)), ReadHalf { inner, ciphertext, used: 0, filled })
}

impl WriteHalf {
    /// Sends complete, encoded frames and blocks until they are written. After an error the
    /// connection is unusable.
    pub fn write(&self, mut frames: &[u8]) -> io::Result<()> {
        let mut pacer = self.0.write_lock.lock();
        while !frames.is_empty() {
            let length = pacer.admit(&self.0.stream, frames.len().min(IO_BYTES));
            let (piece, rest) = frames.split_at(length);
            frames = rest;
            let mut encrypted = Vec::with_capacity(piece.len() + 128);
            let mut tls = self.0.tls.lock();
            tls.writer().write_all(piece)?;
            while tls.wants_write() {
                tls.write_tls(&mut encrypted)?;
            }
            drop(tls);
            (&*self.0.stream).write_all(&encrypted)?;
        }
        Ok(())
    }

    /// Sends one frame, in pieces if it is large. Before each piece it calls `yield_to`, which may
    /// send urgent frames with [`WriteHalf::write`]. Only one thread may call this at a time.
    pub(crate) fn write_in_pieces(
        &self,
        frame: &[u8],
        mut yield_to: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        if frame.len() <= PIECE_BYTES {
            return yield_to().and_then(|()| self.write(frame));
        }
        fragments::split(frame).try_for_each(|piece| yield_to().and_then(|()| self.write(&piece)))
    }

    /// Sends one frame without blocking on a slow link. A frame that does not fit the send window
    /// is queued, as are all frames after it. A background thread sends the queue, and closes the
    /// connection on an error.
    pub(crate) fn send(&self, frame: Vec<u8>, priority: Priority) -> io::Result<()> {
        let mut backlog = self.0.backlog.lock();
        let has_room = || {
            let pacer = self.0.write_lock.try_lock();
            pacer.is_some_and(|mut pacer| pacer.has_room(&self.0.stream, frame.len()))
        };
        if !backlog.is_sending() && frame.len() <= PIECE_BYTES && has_room() && self.is_writable() {
            drop(backlog);
            return self.write(&frame);
        }
        if backlog.push(frame, priority)? {
            let writer = self.clone();
            threads::spawn_child("to-replica", move || {
                if let Err(error) = writer.send_backlog() {
                    log::debug!("cannot send a request to the replica: {error}");
                    writer.close();
                }
            })?;
        }
        Ok(())
    }

    /// Returns `false` if a write would wait for a peer that reads nothing.
    fn is_writable(&self) -> bool {
        let mut socket = [PollFd::new(&*self.0.stream, PollFlags::OUT)];
        poll(&mut socket, Some(&Timespec::default())) == Ok(1)
    }

    fn send_backlog(&self) -> io::Result<()> {
        let send_urgent = || {
            let frames = self.0.backlog.lock().take_urgent();
            self.write(&frames)
        };
        loop {
            let mut backlog = self.0.backlog.lock();
            let (frame, has_more) = (backlog.take_ordered(), backlog.is_sending());
            drop(backlog);
            match frame {
                Some(frame) => self.write_in_pieces(&frame, send_urgent)?,
                None if has_more => send_urgent()?,
                None => return Ok(()),
            }
        }
    }

    /// Returns whether the backlog has advanced since the last call.
    pub(crate) fn take_upload(&self) -> bool {
        self.0.upload.has_advanced(&self.0.stream)
    }

    /// Sets the read and write timeouts. A `read_timeout` of `None` waits indefinitely.
    pub fn set_timeouts(
        &self,
        read_timeout: Option<Duration>,
        write_timeout: Duration,
    ) -> io::Result<()> {
        self.0.stream.set_read_timeout(read_timeout)?;
        self.0.stream.set_write_timeout(Some(write_timeout))
    }

    /// Returns the network round-trip time, or `None` if the connection is closing.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        super::tcp_info::shortest_round_trip(&self.0.stream)
    }

    /// Shuts down both halves of the connection.
    pub fn close(&self) {
        let _ = self.0.stream.shutdown(Shutdown::Both);
    }
}

impl Read for ReadHalf {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            {
                let mut tls = self.inner.tls.lock();
                match tls.reader().read(buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    other => return other,
                }
                if self.used < self.filled {
                    self.used += tls.read_tls(&mut &self.ciphertext[self.used..self.filled])?;
                    tls.process_new_packets().map_err(io::Error::other)?;
                    continue;
                }
            }
            // The buffer keeps its length: zeroing it for every read would cost more than the read.
            socket::extend_buffer(&mut self.ciphertext, IO_BYTES);
            (self.used, self.filled) = (0, 0);
            self.filled = with_socket_timeout(|| (&*self.inner.stream).read(&mut self.ciphertext))?;
            if self.filled == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
