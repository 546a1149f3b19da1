//! TCP socket options and nonblocking I/O for both ends of a connection.

use crate::util::host_names::Lookup;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg, sockopt};
use std::io::{self, IoSlice, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

/// Connect timeout. A live host answers within milliseconds, and callers retry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// `TCP_USER_TIMEOUT`: the connection fails if data stays unacknowledged this long. This detects a
/// dead host even while the send buffer has room. After a partition, a new connection is then
/// dialed without waiting for TCP's backoff.
const UNACKNOWLEDGED_MAX_MS: u32 = 3000;
/// Idle time and interval of TCP keep-alive probes, which close an idle connection to a dead host.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
const KEEP_ALIVE_PROBES: u32 = 3;

/// Connects to any address of `HOST:PORT`.
pub fn dial(address: &str) -> io::Result<TcpStream> {
    dial_until(address, Ok)
}

/// Why one address of a name has failed.
struct Failure {
    address: SocketAddr,
    was_connected: bool,
    error: io::Error,
}

/// Connects to each address of `HOST:PORT` in turn, until `attempt` succeeds on a connection.
///
/// The known addresses come first, while the name is resolved. If none succeeds, the error of an
/// attempt is preferred to that of a failed connection.
pub fn dial_until<T>(
    address: &str,
    mut attempt: impl FnMut(TcpStream) -> io::Result<T>,
) -> io::Result<T> {
    let lookup = Lookup::start(address)?;
    let mut dial_new = |addresses: &[SocketAddr], failures: &mut Vec<Failure>| {
        for &address in addresses {
            if failures.iter().all(|failure| failure.address != address) {
                match dial_one(address, &mut attempt) {
                    Ok(done) => {
                        lookup.note_success(address);
                        return Some(done);
                    }
                    Err(failure) => failures.push(failure),
                }
            }
        }
        None
    };

    let mut failures = Vec::new();
    if let Some(done) = dial_new(lookup.known(), &mut failures) {
        return Ok(done);
    }

    // Callers act on a refusal, some for good. One from an address that the name may have left
    // can be a stranger's, so only its text is passed on.
    let current = lookup.answer().map_err(|error| match failures.first() {
        Some(Failure { address, error: known, .. }) => {
            io::Error::other(format!("{known} at its last address {}; {error}", address.ip()))
        }
        None => error,
    })?;
    failures.retain(|failure| current.contains(&failure.address));
    if let Some(done) = dial_new(&current, &mut failures) {
        return Ok(done);
    }

    let failure = failures.into_iter().max_by_key(|failure| failure.was_connected);
    let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    Err(failure.map_or_else(no_address, |failure| failure.error))
}

fn dial_one<T>(
    address: SocketAddr,
    attempt: impl FnOnce(TcpStream) -> io::Result<T>,
) -> Result<T, Failure> {
    let failed = |was_connected| move |error| Failure { address, was_connected, error };

    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map_err(failed(false))?;
    prepare(&stream).and_then(|()| attempt(stream)).map_err(failed(true))
}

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
