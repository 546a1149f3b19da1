//! A call from another host to a service on a replica, over a dedicated connection.
//!
//! Both ends exchange either values, one per frame, or a byte stream. The service defines the
//! protocol.

use crate::peers::identity::Subject;
use crate::peers::wire::framed::{CHUNK_BYTES, Expected, Frames, decode, kind};
use crate::tree::ReplicaId;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use rustls::pki_types::CertificateDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::marker::PhantomData;
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A handler that serves one call on the connection's thread.
pub type Service = Arc<dyn Fn(Call) -> io::Result<()> + Send + Sync>;

/// Connects to the named service on any replica.
pub(crate) type Dial = Arc<dyn Fn(&str) -> io::Result<Call> + Send + Sync>;

/// Connects to the named service on one particular replica.
pub(crate) type DialReplica = dyn Fn(ReplicaId, &str) -> io::Result<Call> + Send + Sync;

/// The declaration of a service, for both ends. A request of the type `()` is not sent.
pub(crate) struct Endpoint<Request, Reply> {
    pub name: &'static str,
    /// How long the other end may stay silent.
    pub timeout: Duration,
    messages: PhantomData<fn(Request) -> Reply>,
}

impl<Request: Encode + Decode<()>, Reply: Decode<()>> Endpoint<Request, Reply> {
    pub const fn new(name: &'static str, timeout: Duration) -> Self {
        Endpoint { name, timeout, messages: PhantomData }
    }

    /// Connects and sends the request. The rest of the call is the caller's.
    pub fn open(
        &self,
        dial: impl FnOnce(&str) -> io::Result<Call>,
        request: &Request,
    ) -> io::Result<Call> {
        let mut call = dial(self.name)?;
        call.set_timeout(Some(self.timeout))?;
        if size_of::<Request>() > 0 {
            call.send(request)?;
        }
        Ok(call)
    }

    /// Makes a call that ends with its first reply.
    pub fn call(
        &self,
        dial: impl FnOnce(&str) -> io::Result<Call>,
        request: &Request,
    ) -> io::Result<Reply> {
        self.open(dial, request)?.receive()
    }

    /// Receives a request on the replica.
    pub fn accept(&self, call: &mut Call) -> io::Result<Request> {
        call.set_timeout(Some(self.timeout))?;
        call.receive()
    }
}

/// A value that travels as a string of JSON, so that it can gain fields.
pub(crate) struct Json<T>(pub T);

impl<T: Serialize> Encode for Json<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let text = serde_json::to_string(&self.0);
        text.map_err(|error| EncodeError::OtherString(error.to_string()))?.encode(encoder)
    }
}

impl<T: DeserializeOwned> Decode<()> for Json<T> {
    fn decode<D: Decoder<Context = ()>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let value = serde_json::from_str(&String::decode(decoder)?);
        value.map(Json).map_err(|error| DecodeError::OtherString(error.to_string()))
    }
}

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

    /// Returns the certificates that the other end has presented, its own first.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        self.frames.wire().chain()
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
