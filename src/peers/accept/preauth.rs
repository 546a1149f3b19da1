//! Inbound connections that have not authenticated yet. One thread polls all of them, and each has
//! a small memory and time budget.
//!
//! Anyone can open connections at any rate. When the table is full or the descriptors are spent,
//! the oldest connection of the IP address with the most connections is evicted. A legitimate peer
//! authenticates within milliseconds, so a flood does not lock it out.

use crate::peers::handshake::{HELLO_TIMEOUT, Hello};
use crate::peers::log_limit::LogLimiter;
use crate::peers::rpc::enroll::Redeem;
use crate::peers::wire::framed::{announced, decode, invalid, kind};
use crate::peers::wire::tls_stream::{TlsStream, tls_error};
use crate::peers::wire::{frame, socket};
use crate::util::descriptors::{self, Share};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustls::{ServerConfig, ServerConnection};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The smallest limit on unauthenticated connections.
pub const PENDING_MAX: usize = 256;
/// The limit of a process with enough descriptors. The observers of a failed replica all come at
/// once, and those that are far away stay for two round trips.
const PENDING_MAX_RAISED: usize = 1024;
/// The connections that one poll accepts. The others wait in the kernel, where they evict nobody.
const ACCEPTS_MAX: usize = 16;
/// Bytes that a connection may send before it has identified itself. This bounds the memory that
/// rustls buffers. A handshake and the first frame need about a tenth of it.
const PREAUTH_BYTES_MAX: usize = 16 << 10;
/// Size of one plaintext read.
const READ_BYTES: usize = 1 << 10;

/// The table of unauthenticated connections.
pub struct Preauth {
    pending: Vec<PendingConnection>,
    pending_max: usize,
    log: LogLimiter,
}

/// A connection that has not completed its TLS handshake and first frame.
struct PendingConnection {
    stream: TcpStream,
    tls: ServerConnection,
    from: SocketAddr,
    accepted_at: Instant,
    /// Bytes read from the socket.
    received_bytes: usize,
    /// Decrypted bytes of the first frame.
    plaintext: Vec<u8>,
    share: Option<Share>,
}

/// The frame with which a peer identifies itself.
pub enum FirstFrame {
    /// The peer has a certificate.
    Hello(Hello),
    /// The peer has a join token.
    Redeem(Redeem),
}

/// The state of a connection after one poll.
enum Progress {
    Pending(Box<PendingConnection>),
    Identified(Box<InboundConnection>),
}

/// A connection that has completed TLS and sent its first frame. The caller must still check that
/// frame against the certificate, or verify its token.
pub struct InboundConnection {
    pub wire: TlsStream,
    pub first: FirstFrame,
    pub from: SocketAddr,
}

impl Default for Preauth {
    fn default() -> Preauth {
        Preauth { pending: Vec::new(), pending_max: PENDING_MAX, log: LogLimiter::default() }
    }
}

impl Preauth {
    /// Creates the table of a process that may open `descriptors` files.
    pub fn new(descriptors: usize) -> Preauth {
        let pending_max = (descriptors / 16).clamp(PENDING_MAX, PENDING_MAX_RAISED);
        Preauth { pending_max, ..Preauth::default() }
    }

    /// Polls once, until there is input, a new connection or a timeout. Returns the connections
    /// that have sent their first frame.
    pub fn wait(
        &mut self,
        listener: &TcpListener,
        config: impl Fn() -> Arc<ServerConfig>,
    ) -> io::Result<Vec<InboundConnection>> {
        let ready = self.poll(listener)?;
        let mut identified = Vec::new();
        let pending = std::mem::take(&mut self.pending).into_iter().zip(&ready[1..]);
        for (mut connection, ready) in pending {
            let first_frame = match ready {
                true => connection.receive(),
                false if connection.accepted_at.elapsed() >= HELLO_TIMEOUT => {
                    Err(io::Error::new(ErrorKind::TimedOut, "the handshake timed out"))
                }
                false => Ok(None),
            };
            let (from, received_bytes) = (connection.from, connection.received_bytes);
            match first_frame.and_then(|first| connection.advance(first)) {
                Ok(Progress::Pending(connection)) => self.pending.push(*connection),
                Ok(Progress::Identified(arrival)) => identified.push(*arrival),
                // A port check that connects and closes is not worth a log line.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof && received_bytes == 0 => {}
                Err(error) => self.log.warn(closed_message(from, &error)),
            }
        }
        if ready[0] {
            self.accept(listener, config)?;
        }
        Ok(identified)
    }

    /// Returns the readiness of the listener, followed by that of each pending connection.
    fn poll(&self, listener: &TcpListener) -> io::Result<Vec<bool>> {
        let mut fds = vec![PollFd::new(listener, PollFlags::IN)];
        fds.extend(self.pending.iter().map(|connection| {
            let writes =
                if connection.tls.wants_write() { PollFlags::OUT } else { PollFlags::empty() };
            PollFd::new(&connection.stream, PollFlags::IN | writes)
        }));
        let oldest = self.pending.iter().map(|one| one.accepted_at).min();
        let remaining = oldest.map(|since| HELLO_TIMEOUT.saturating_sub(since.elapsed()));
        // `poll` has millisecond resolution. Round up so that it does not return early.
        let timeout = remaining.map(|left| left + Duration::from_millis(1));
        let timeout = timeout.map(|timeout| {
            Timespec::try_from(timeout).expect("the timeout is at most a few seconds")
        });
        match poll(&mut fds, timeout.as_ref()) {
            Ok(_) => Ok(fds.iter().map(|fd| !fd.revents().is_empty()).collect()),
            Err(Errno::INTR) => Ok(vec![false; fds.len()]),
            Err(error) => Err(error.into()),
        }
    }

    /// Accepts some of the queued connections.
    fn accept(
        &mut self,
        listener: &TcpListener,
        config: impl Fn() -> Arc<ServerConfig>,
    ) -> io::Result<()> {
        for position in 0..ACCEPTS_MAX {
            let (stream, from) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            // Otherwise a long queue would take all the time for dialers that have given up.
            // The first is read in any case, so that the log explains a single failure.
            if position > 0 && has_hung_up(&stream) {
                continue;
            }

            let prepared = socket::prepare(&stream).and_then(|()| stream.set_nonblocking(true));
            let tls = ServerConnection::new(config()).map_err(tls_error);
            match prepared.and(tls) {
                Ok(tls) => self.insert(PendingConnection {
                    stream,
                    tls,
                    from,
                    accepted_at: Instant::now(),
                    received_bytes: 0,
                    plaintext: Vec::new(),
                    share: descriptors::Kind::Handshake.take(),
                }),
                Err(error) => self.log.warn(closed_message(from, &error)),
            }
        }
        Ok(())
    }

    /// Adds a connection, evicting another if the table is full or it has got no share.
    fn insert(&mut self, mut connection: PendingConnection) {
        let count = self.pending.len();
        if count >= self.pending_max || connection.share.is_none() && count > 0 {
            let evicted = self.pending.remove(self.eviction_candidate());
            connection.share = connection.share.or(evicted.share);

            let text = format!("evicted: {count} unauthenticated connections are open");
            self.log.warn(closed_message(evicted.from, &io::Error::other(text)));
        }
        self.pending.push(connection);
    }

    /// Returns the index of the oldest connection of the IP address with the most connections.
    fn eviction_candidate(&self) -> usize {
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for connection in &self.pending {
            *counts.entry(connection.from.ip()).or_default() += 1;
        }
        let busiest =
            counts.into_iter().max_by_key(|(_, count)| *count).map(|(address, _)| address);
        self.pending.iter().position(|one| Some(one.from.ip()) == busiest).unwrap_or(0)
    }
}

fn has_hung_up(stream: &TcpStream) -> bool {
    poll(&mut [PollFd::new(stream, PollFlags::RDHUP)], Some(&Timespec::default())) == Ok(1)
}

fn closed_message(from: SocketAddr, error: &io::Error) -> String {
    format!("connection from {from} is closed: {error}")
}

impl PendingConnection {
    /// Processes the available input. Returns the first frame once it is complete.
    fn receive(&mut self) -> io::Result<Option<FirstFrame>> {
        loop {
            self.flush_tls()?;
            let budget = (PREAUTH_BYTES_MAX - self.received_bytes) as u64;
            if budget == 0 {
                return Err(invalid("the peer sent too much data before authenticating"));
            }
            match self.tls.read_tls(&mut (&self.stream).take(budget)) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.received_bytes += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
            if let Err(error) = self.tls.process_new_packets() {
                // Send the TLS alert, so that the peer learns the reason.
                let _ = self.flush_tls();
                return Err(tls_error(error));
            }
            if let Some(first) = self.read_first_frame()? {
                return Ok(Some(first));
            }
        }
    }

    /// Writes pending TLS records without blocking.
    fn flush_tls(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut socket::NonBlockingWriter(&self.stream)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            };
        }
        Ok(())
    }

    /// Reads the decrypted bytes. Returns the first frame once it is complete.
    fn read_first_frame(&mut self) -> io::Result<Option<FirstFrame>> {
        if self.tls.is_handshaking() {
            return Ok(None);
        }
        let mut buffer = [0; READ_BYTES];
        loop {
            match self.tls.reader().read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.plaintext.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        match announced(&self.plaintext)? {
            Some((kind, _)) if kind != kind::HELLO && kind != kind::REDEEM => {
                return Err(invalid(format!(
                    "expected a hello or a token, got a frame of kind {kind}"
                )));
            }
            _ => {}
        }
        let parsed = frame::parse(&self.plaintext).map_err(|error| invalid(error.to_string()))?;
        match parsed {
            Some(frame) if frame.encoded_bytes() == self.plaintext.len() => {
                let first = match frame.kind {
                    kind::REDEEM => FirstFrame::Redeem(decode(frame.payload)?),
                    _ => FirstFrame::Hello(decode(frame.payload)?),
                };
                Ok(Some(first))
            }
            Some(_) => Err(invalid("the peer sent more data before the handshake was answered")),
            None => Ok(None),
        }
    }

    /// Switches the connection to blocking mode for its own thread, once `first` has arrived.
    fn advance(mut self, first: Option<FirstFrame>) -> io::Result<Progress> {
        let Some(first) = first else { return Ok(Progress::Pending(Box::new(self))) };
        self.flush_tls()?;
        self.stream.set_nonblocking(false)?;
        let mut wire = TlsStream::accepted(self.stream, self.tls);
        wire.set_timeout(Some(HELLO_TIMEOUT))?;
        Ok(Progress::Identified(Box::new(InboundConnection { wire, first, from: self.from })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::server::ResolvesServerCertUsingSni;
    use std::net::Shutdown;

    #[test]
    fn queued_dialers_that_have_given_up_get_no_handshake() {
        let provider = Arc::new(crate::util::tls_provider::tls_provider());
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let dialers = [(); 3].map(|()| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        dialers[1].shutdown(Shutdown::Both).unwrap();

        let mut preauth = Preauth::default();
        preauth.accept(&listener, || Arc::new(config.clone())).unwrap();
        let pending = Vec::from_iter(preauth.pending.iter().map(|connection| connection.from));
        assert_eq!(pending, [0, 2].map(|number| dialers[number].local_addr().unwrap()));
    }
}
