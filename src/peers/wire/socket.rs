//! TCP socket options and nonblocking I/O for both ends of a connection.

use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg, sockopt};
use std::io::{self, IoSlice, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

/// `TCP_USER_TIMEOUT`: the connection fails if data stays unacknowledged this long. This detects a
/// dead host even while the send buffer has room. After a partition, a new connection is then
/// dialed without waiting for TCP's backoff.
const UNACKNOWLEDGED_MAX_MS: u32 = 3000;
/// Idle time and interval of TCP keep-alive probes, which close an idle connection to a dead host.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
const KEEP_ALIVE_PROBES: u32 = 3;

/// Extends a read buffer to `length` bytes. The pages of a new one stay untouched until data comes.
pub(super) fn extend_buffer(buffer: &mut Vec<u8>, length: usize) {
    if buffer.is_empty() {
        *buffer = vec![0; length];
    } else {
        buffer.resize(length, 0);
    }
}

/// Disables Nagle's algorithm and enables the detection of dead peers.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEP_ALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEP_ALIVE)?;
    sockopt::set_tcp_keepcnt(stream, KEEP_ALIVE_PROBES)?;
    Ok(sockopt::set_tcp_user_timeout(stream, UNACKNOWLEDGED_MAX_MS)?)
}

/// Makes writers block while the kernel holds `bytes` of unsent data. This bounds the data that a
/// later urgent frame has to wait behind when the peer reads slowly.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    let (value, length) = ((&raw const bytes).cast(), size_of::<u32>() as libc::socklen_t);
    let (socket, option) = (stream.as_raw_fd(), libc::TCP_NOTSENT_LOWAT);
    // SAFETY: the descriptor is open, and `value` points to `length` bytes during the call.
    let result = unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, option, value, length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A writer that never blocks, even on a blocking socket. It fails with `WouldBlock` if the send
/// buffer is full.
pub struct NonBlockingWriter<'a>(pub &'a TcpStream);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Ok(sendmsg(self.0, pieces, &mut SendAncillaryBuffer::default(), flags)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads without blocking, even on a blocking socket. Fails with `WouldBlock` if there is no data.
pub fn read_nonblocking(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(recv(stream, buffer, RecvFlags::DONTWAIT)?.1)
}

/// Returns whether the peer has sent data or closed the connection.
pub fn is_readable(stream: &TcpStream) -> bool {
    recv(stream, &mut [0u8], RecvFlags::DONTWAIT | RecvFlags::PEEK).is_ok()
}
