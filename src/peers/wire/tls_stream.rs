//! A TLS stream over a TCP socket. All traffic of the cluster's protocols uses it.

use super::pacer::Pacer;
use super::socket;
use crate::peers::identity::{MissedRotation, Subject, key_number, subject_of};
use rustls::ClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, Connection, ServerConnection};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum bytes per read system call: several TLS records, or many small messages.
const READ_BYTES: usize = 64 << 10;
/// Maximum bytes encrypted before they are written.
const WRITE_BYTES: usize = 64 << 10;
/// A placeholder: rustls requires a server name, but certificates identify processes, not hosts.
const SERVER_NAME: &str = "keepfs";

/// A share of a limit on connections, which is given back when the last clone is dropped.
pub(crate) type Reservation = Arc<dyn Send + Sync>;

/// A TLS connection that has completed its handshake.
pub struct TlsStream {
    stream: Arc<TcpStream>,
    tls: Connection,
    /// `ciphertext[used..filled]` is received but not decrypted yet.
    ciphertext: Vec<u8>,
    used: usize,
    filled: usize,
    /// The deadline for all further reads and writes together.
    deadline: Option<Instant>,
    pacer: Pacer,
    reservation: Option<Reservation>,
}

impl TlsStream {
    /// Performs the TLS handshake as the client. `timeout` covers the handshake and all I/O after
    /// it, until [`TlsStream::set_timeout`] is called.
    pub fn dial(
        stream: TcpStream,
        config: Arc<ClientConfig>,
        timeout: Duration,
    ) -> io::Result<TlsStream> {
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        let tls = ClientConnection::new(config, name).map_err(tls_error)?;
        let mut wire = TlsStream::new(stream, tls.into());
        wire.deadline = Some(Instant::now() + timeout);
        while wire.tls.is_handshaking() {
            wire.push()?;
            if wire.tls.is_handshaking() {
                wire.read_and_decrypt()?;
            }
        }
        wire.push()?;
        Ok(wire)
    }

    /// Wraps a server connection that has completed its handshake. The socket must be blocking.
    pub fn accepted(stream: TcpStream, tls: ServerConnection) -> TlsStream {
        TlsStream::new(stream, tls.into())
    }

    fn new(stream: TcpStream, mut tls: Connection) -> TlsStream {
        tls.set_buffer_limit(None);
        let stream = Arc::new(stream);
        TlsStream {
            stream,
            tls,
            ciphertext: Vec::new(),
            used: 0,
            filled: 0,
            deadline: None,
            pacer: Pacer::default(),
            reservation: None,
        }
    }

    /// Keeps `reservation` with the connection, which may outlive the thread that accepted it.
    pub(crate) fn set_reservation(&mut self, reservation: Reservation) {
        self.reservation = Some(reservation);
    }

    pub(super) fn take_reservation(&mut self) -> Option<Reservation> {
        self.reservation.take()
    }

    /// Returns the socket, the TLS state and the bytes that are not decrypted yet.
    pub(super) fn into_parts(mut self) -> (Arc<TcpStream>, Connection, Vec<u8>) {
        self.ciphertext.truncate(self.filled);
        let ciphertext = self.ciphertext.split_off(self.used.min(self.ciphertext.len()));
        (self.stream, self.tls, ciphertext)
    }

    /// Returns the subject of the peer's verified certificate.
    pub fn subject(&self) -> io::Result<Subject> {
        subject_of(self.tls.peer_certificates())
            .map_err(|problem| AuthenticationError::InvalidSubject(problem).into())
    }

    /// Returns the [`key_number`] of the peer's certificate.
    pub fn key(&self) -> io::Result<u64> {
        let certificate = self.tls.peer_certificates().and_then(<[_]>::first);
        certificate.map(key_number).ok_or_else(|| ErrorKind::PermissionDenied.into())
    }

    /// Returns the certificates that the peer has presented, its own first.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        self.tls.peer_certificates().unwrap_or_default()
    }

    /// Returns the application protocol that TLS has negotiated.
    pub(crate) fn protocol(&self) -> Option<&[u8]> {
        self.tls.alpn_protocol()
    }

    pub fn stream(&self) -> &Arc<TcpStream> {
        &self.stream
    }

    /// Sets a deadline for all further reads and writes together.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Sets the timeout of each read and write, and clears the deadline. With `None`, only TCP
    /// keep-alive ends a dead connection.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.deadline = None;
        self.stream.set_read_timeout(timeout)?;
        self.stream.set_write_timeout(timeout)
    }

    /// Encrypts and sends all of `bytes`, at the rate that the pacer allows.
    pub fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let length = self.pacer.admit(&self.stream, bytes.len().min(WRITE_BYTES));
            self.tls.writer().write_all(&bytes[..length])?;
            bytes = &bytes[length..];
            self.push()?;
        }
        Ok(())
    }

    /// Returns whether the send window has room to pass `bytes` to [`TlsStream::send_now`].
    pub(crate) fn has_room(&mut self, bytes: usize) -> bool {
        self.pacer.has_room(&self.stream, bytes)
    }

    /// Sends as much as possible without blocking, and buffers the rest for [`TlsStream::push`].
    /// Returns whether everything was sent.
    pub fn send_now(&mut self, bytes: &[u8]) -> io::Result<bool> {
        self.pacer.spend(bytes.len());
        self.tls.writer().write_all(bytes)?;
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut socket::NonBlockingWriter(&self.stream)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                other => other?,
            };
        }
        Ok(true)
    }

    /// Sends all buffered TLS records, blocking if necessary.
    pub fn push(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            self.apply_deadline()?;
            with_socket_timeout(|| self.tls.write_tls(&mut &*self.stream))?;
        }
        Ok(())
    }

    /// Decrypts more input, first blocking on the socket if none is buffered. Also handles end of
    /// file.
    fn read_and_decrypt(&mut self) -> io::Result<()> {
        if self.used == self.filled {
            self.apply_deadline()?;
            socket::extend_buffer(&mut self.ciphertext, READ_BYTES);
            self.filled = with_socket_timeout(|| (&*self.stream).read(&mut self.ciphertext))?;
            self.used = 0;
        }
        self.decrypt()
    }

    /// Passes the buffered ciphertext to rustls. An empty buffer signals end of file.
    fn decrypt(&mut self) -> io::Result<()> {
        let mut ciphertext = &self.ciphertext[self.used..self.filled];
        let taken = self.tls.read_tls(&mut ciphertext)?;
        if taken == 0 && self.tls.is_handshaking() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.used += taken;
        let processed = self.tls.process_new_packets();
        processed.map(drop).map_err(|error| {
            // Send the TLS alert, so that the peer learns the reason.
            let _ = self.tls.write_tls(&mut socket::NonBlockingWriter(&self.stream));
            tls_error(error)
        })
    }

    /// Reads plaintext without blocking. Reads the socket only if `may_read_socket` is set, and
    /// then clears it. Fails with `WouldBlock` if no plaintext is available.
    pub fn read_now(&mut self, buffer: &mut [u8], may_read_socket: &mut bool) -> io::Result<usize> {
        loop {
            match self.tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                other => return other,
            }
            if self.used == self.filled {
                if !std::mem::take(may_read_socket) {
                    return Err(ErrorKind::WouldBlock.into());
                }
                socket::extend_buffer(&mut self.ciphertext, READ_BYTES);
                self.filled = socket::read_nonblocking(&self.stream, &mut self.ciphertext)?;
                self.used = 0;
            }
            self.decrypt()?;
        }
    }

    /// Sets the socket's timeouts to the time left until the deadline. Fails if it has passed.
    fn apply_deadline(&self) -> io::Result<()> {
        let Some(deadline) = self.deadline else { return Ok(()) };
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(timed_out());
        }
        self.stream.set_read_timeout(Some(remaining))?;
        self.stream.set_write_timeout(Some(remaining))
    }
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.read_and_decrypt()?,
                // The text of rustls is for programmers.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    return Err(io::Error::new(error.kind(), "the peer closed the connection"));
                }
                other => return other,
            }
        }
    }
}

/// Runs a read or write on a socket with a timeout.
///
/// Retries on `EINTR`, because the kernel does not restart such a call after the process is stopped
/// and continued. Converts `WouldBlock`, which is how a timeout is reported, into `TimedOut`.
pub(super) fn with_socket_timeout(
    mut call: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(timed_out()),
            other => return other,
        }
    }
}

fn timed_out() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "the peer did not answer")
}

/// A reason why one side does not accept the other's certificate. It travels inside an I/O error of
/// the kind `PermissionDenied`.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AuthenticationError {
    #[error("the other side's certificate is not of this cluster: do both have the same key?")]
    UnknownIssuer,
    #[error("{0}")]
    Rotated(MissedRotation),
    #[error("the other side's certificate was not issued by keepfs")]
    InvalidCertificate,
    #[error("the other side does not trust this host's certificate: do both have the same key?")]
    NotTrusted,
    #[error("the peer presented no certificate")]
    NoCertificate,
    /// The certificate is valid, but does not name a keepfs process.
    #[error("{0}")]
    InvalidSubject(String),
}

impl AuthenticationError {
    /// Returns the cause of a failed connection, if it is one of these.
    pub fn of(error: &io::Error) -> Option<&AuthenticationError> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<AuthenticationError> for io::Error {
    fn from(cause: AuthenticationError) -> io::Error {
        io::Error::new(ErrorKind::PermissionDenied, cause)
    }
}

/// Converts a TLS error into a readable I/O error. A certificate error becomes an
/// [`AuthenticationError`].
pub fn tls_error(error: rustls::Error) -> io::Error {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            AuthenticationError::UnknownIssuer.into()
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(cause)) => {
            let missed = cause.0.downcast_ref::<MissedRotation>().copied();
            missed
                .map_or(AuthenticationError::InvalidCertificate, AuthenticationError::Rotated)
                .into()
        }
        rustls::Error::InvalidCertificate(_) => AuthenticationError::InvalidCertificate.into(),
        rustls::Error::AlertReceived(
            AlertDescription::UnknownCA | AlertDescription::CertificateUnknown,
        ) => AuthenticationError::NotTrusted.into(),
        rustls::Error::NoCertificatesPresented => AuthenticationError::NoCertificate.into(),
        rustls::Error::InvalidMessage(_) => {
            io::Error::new(ErrorKind::InvalidData, "the data that the peer sent is not TLS")
        }
        other => io::Error::new(ErrorKind::InvalidData, format!("TLS: {other}")),
    }
}
