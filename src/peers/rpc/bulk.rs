//! Bulk transfers of Raft snapshots and backup files, and calls to a replica's services. Each uses
//! its own connection, so it does not delay Raft messages.
//!
//! ```text
//! push    -> request   -> data ... -> data            <- receipt | error
//! fetch   -> request   <- ready | error    <- data ... <- data [<- error]
//! call    -> request   <- ready | error    <-> the service's own protocol
//! ```
//!
//! Frames are checksummed and the length is sent first, so a transfer either completes or fails.
//! Every step of a transfer has a timeout, and TCP keep-alive detects a dead peer.

use super::call::{Call, Service};
use crate::peers::Shared;
use crate::peers::handshake::{Permissions, Purpose, connect_as_non_member};
use crate::peers::identity::{Keyring, MountCertificate};
use crate::peers::wire::framed::{
    CHUNK_BYTES, Expected, Frames, RECEIPT_BYTES_MAX, append, decode, invalid, kind,
    length_of_bytes,
};
use crate::peers::wire::socket;
use crate::tree::ReplicaId;
use bincode::{Decode, Encode};
use log::warn;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

/// Data bytes per outgoing frame. At half the frame limit, the allocator reuses the buffers on both
/// sides; larger buffers would get fresh pages each time.
const SEND_CHUNK_BYTES: usize = CHUNK_BYTES / 2;
/// Maximum time between two data frames.
const DATA_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the receiver to verify and sync the data. A loaded disk can take minutes to sync
/// gigabytes.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for a sender to notice that its push was rejected and to read the error.
const LINGER: Duration = Duration::from_secs(2);

/// The client and server of bulk transfers between replicas. Cheap to clone.
#[derive(Clone)]
pub struct Bulk {
    shared: Arc<Shared>,
    handlers: Arc<RwLock<BTreeMap<&'static str, Arc<dyn BulkHandler>>>>,
    services: Arc<RwLock<BTreeMap<&'static str, Service>>>,
    /// The names of the services that a host may call although it cannot read the whole tree.
    open_services: Arc<RwLock<BTreeSet<&'static str>>>,
}

/// The server side of one kind of transfer. Methods run on the connection's thread.
pub trait BulkHandler: Send + Sync {
    /// Stores the `length` bytes that a peer pushes as `name`. Must not return before they are
    /// verified and durable. Returns the receipt for the sender, at most 64 KiB.
    fn receive(
        &self,
        from: ReplicaId,
        name: &str,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>>;
    /// Opens up to `length` bytes of `name`, starting at `offset`. Returns the actual length and a
    /// reader.
    fn fetch(
        &self,
        from: ReplicaId,
        name: &str,
        offset: u64,
        length: u64,
    ) -> io::Result<(u64, Box<dyn Read + Send>)>;
}

/// The first frame of a bulk connection after the handshake.
#[derive(Debug, Encode, Decode)]
pub(crate) enum Request {
    Push { kind: String, name: String, length: u64 },
    Fetch { kind: String, name: String, offset: u64, length: u64 },
    Call { service: String },
}

/// The wire form of an `io::Error`. It carries the errno so that the peer can recover the error
/// kind.
#[derive(Debug, Encode, Decode)]
pub(crate) struct RemoteError {
    pub errno: Option<i32>,
    pub not_found: bool,
    pub text: String,
}

impl Bulk {
    pub(in crate::peers) fn new(shared: Arc<Shared>) -> Bulk {
        Bulk {
            shared,
            handlers: Arc::default(),
            services: Arc::default(),
            open_services: Arc::default(),
        }
    }

    /// Returns this replica's current keyring.
    pub fn keyring(&self) -> Keyring {
        self.shared.credentials().keyring().clone()
    }

    /// Registers `handler` for pushes and fetches of `kind` (`backup`, `snapshot`).
    pub fn serve(&self, kind: &'static str, handler: Arc<dyn BulkHandler>) {
        self.handlers.write().insert(kind, handler);
    }

    /// Registers `service` under `name`, for use with [`call`].
    pub fn offer(&self, name: &'static str, service: Service) {
        self.services.write().insert(name, service);
    }

    /// Like [`Bulk::offer`], but hosts that may read only some subtrees can call it too. The
    /// service must reveal nothing else to them.
    pub(crate) fn offer_to_all(&self, name: &'static str, service: Service) {
        self.open_services.write().insert(name);
        self.offer(name, service);
    }

    /// Drops all handlers and services.
    pub(crate) fn close(&self) {
        self.handlers.write().clear();
        self.services.write().clear();
    }

    /// Pushes `length` bytes of `data` to a peer and returns the peer's receipt.
    pub fn push(
        &self,
        to: ReplicaId,
        kind: &str,
        name: &str,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        let mut frames = self.shared.connect(to, Purpose::Bulk)?;
        frames.set_timeout(Some(DATA_TIMEOUT))?;
        let request = Request::Push { kind: kind.into(), name: name.into(), length };
        frames.send(kind::BULK_REQUEST, &request)?;
        send_data(&mut frames, length, data).map_err(|error| match error {
            SendError::Source(error) => error,
            // A receiver that aborts sends its error before it closes the connection.
            SendError::Connection(error) => {
                let reported = frames.next_frame().map_or_else(|failed| failed, unexpected_frame);
                if reported.kind() == ErrorKind::UnexpectedEof { error } else { reported }
            }
        })?;
        frames.set_timeout(Some(RECEIPT_TIMEOUT))?;
        match frames.next_frame()? {
            (kind::BULK_RECEIPT, payload) => decode(payload),
            other => Err(unexpected_frame(other)),
        }
    }

    /// Fetches up to `length` bytes of `name` from a peer, starting at `offset`. Returns the actual
    /// length and a reader.
    pub fn fetch(
        &self,
        from: ReplicaId,
        kind: &str,
        name: &str,
        offset: u64,
        length: u64,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        fetch(self.shared.connect(from, Purpose::Bulk)?, kind, name, offset, length)
    }

    /// Calls a service on another replica.
    pub(crate) fn call(&self, to: ReplicaId, service: &str) -> io::Result<Call> {
        let mut frames = self.shared.connect(to, Purpose::Bulk)?;
        frames.set_timeout(Some(DATA_TIMEOUT))?;
        open_call(frames, service)
    }

    /// Serves one request on a connection that has completed the handshake.
    pub(crate) fn serve_request(
        &self,
        from: ReplicaId,
        permissions: Permissions,
        reads_whole_tree: bool,
        mut frames: Frames,
    ) -> io::Result<()> {
        frames.set_timeout(Some(DATA_TIMEOUT))?;
        let request = frames.expect(kind::BULK_REQUEST)?;
        let is_open = |service: &str| self.open_services.read().contains(service);
        if !reads_whole_tree && !matches!(&request, Request::Call { service } if is_open(service)) {
            let problem = "the token of this host lets it read only parts of the tree: run the \
                           command on a replica";
            let error = io::Error::new(ErrorKind::PermissionDenied, problem);
            return frames.send(kind::BULK_ERROR, &RemoteError::from_io(&error));
        }

        match request {
            Request::Push { kind, .. } if !permissions.may_push() => {
                Err(invalid(format!("a mount is not allowed to push a {kind}")))
            }
            Request::Push { kind, name, length } => {
                self.receive_push(from, frames, &kind, &name, length)
            }
            Request::Call { service } => {
                let Some(serve) = self.services.read().get(&*service).cloned() else {
                    let error =
                        io::Error::other(format!("this replica has no `{service}` service"));
                    return frames.send(kind::BULK_ERROR, &RemoteError::from_io(&error));
                };
                frames.send(kind::BULK_READY, &0u64)?;
                serve(Call::new(frames)?)
            }
            Request::Fetch { kind, name, offset, length } => {
                let opened = self
                    .handler(&kind)
                    .and_then(|handler| handler.fetch(from, &name, offset, length));
                let (length, mut data) = match opened {
                    Ok(opened) => opened,
                    Err(error) => {
                        return frames.send(kind::BULK_ERROR, &RemoteError::from_io(&error));
                    }
                };
                frames.send(kind::BULK_READY, &length)?;
                match send_data(&mut frames, length, &mut *data) {
                    Err(SendError::Source(error)) => {
                        frames.send(kind::BULK_ERROR, &RemoteError::from_io(&error))
                    }
                    Err(SendError::Connection(error)) => Err(error),
                    Ok(()) => Ok(()),
                }
            }
        }
    }

    /// Passes pushed data to its handler, and replies with the receipt or the error.
    fn receive_push(
        &self,
        from: ReplicaId,
        frames: Frames,
        kind: &str,
        name: &str,
        length: u64,
    ) -> io::Result<()> {
        let mut data = DataReader::new(frames, length);
        let received = self.handler(kind).and_then(|handler| {
            let receipt = handler.receive(from, name, length, &mut data)?;
            if receipt.len() > RECEIPT_BYTES_MAX {
                Err(invalid("receipt too long"))
            } else {
                Ok(receipt)
            }
        });
        match received {
            Ok(receipt) => data.frames.send(kind::BULK_RECEIPT, &receipt),
            Err(error) => {
                warn!("rejected {kind} {name} from replica {from}: {error}");
                data.frames.send(kind::BULK_ERROR, &RemoteError::from_io(&error))?;
                data.frames.linger(LINGER)
            }
        }
    }

    fn handler(&self, kind: &str) -> io::Result<Arc<dyn BulkHandler>> {
        let handlers = self.handlers.read();
        handlers.get(kind).cloned().ok_or_else(|| {
            io::Error::new(
                ErrorKind::Unsupported,
                format!("this replica does not accept `{kind}` transfers"),
            )
        })
    }
}

/// Like [`Bulk::fetch`], but authenticates as a mount to the replica at `address`.
pub fn fetch_as_mount(
    address: &str,
    certificate: &MountCertificate,
    kind: &str,
    name: &str,
    offset: u64,
    length: u64,
) -> io::Result<(u64, Box<dyn Read + Send>)> {
    let (frames, _) = connect_as_non_member(address, certificate.client(), Purpose::Bulk)?;
    fetch(frames, kind, name, offset, length)
}

/// Calls `service` on the first of `replicas` that accepts the call. If none does, returns the last
/// error.
pub fn call(
    replicas: &[String],
    certificate: &MountCertificate,
    service: &str,
) -> io::Result<Call> {
    let call = |address: &str| {
        let (frames, _) = connect_as_non_member(address, certificate.client(), Purpose::Bulk)?;
        open_call(frames, service)
    };
    let no_replica = Err(io::Error::other("no replica is known"));
    replicas.iter().fold(no_replica, |result, address| result.or_else(|_| call(address)))
}

pub(in crate::peers) fn open_call(mut frames: Frames, service: &str) -> io::Result<Call> {
    frames.send(kind::BULK_REQUEST, &Request::Call { service: service.into() })?;
    match frames.next_frame()? {
        (kind::BULK_READY, _) => Call::new(frames),
        other => Err(unexpected_frame(other)),
    }
}

fn fetch(
    mut frames: Frames,
    kind: &str,
    name: &str,
    offset: u64,
    length: u64,
) -> io::Result<(u64, Box<dyn Read + Send>)> {
    frames.set_timeout(Some(DATA_TIMEOUT))?;
    let request = Request::Fetch { kind: kind.into(), name: name.into(), offset, length };
    frames.send(kind::BULK_REQUEST, &request)?;
    match frames.next_frame()? {
        (kind::BULK_READY, payload) => {
            let length = decode(payload)?;
            Ok((length, Box::new(DataReader::new(frames, length))))
        }
        other => Err(unexpected_frame(other)),
    }
}

/// The cause of a failed send: the local data source or the connection.
enum SendError {
    Source(io::Error),
    Connection(io::Error),
}

fn send_data(frames: &mut Frames, length: u64, data: &mut dyn Read) -> Result<(), SendError> {
    let mut remaining = length;
    let mut bytes = Vec::with_capacity(SEND_CHUNK_BYTES + 64);
    let mut chunk = vec![0; SEND_CHUNK_BYTES];
    while remaining > 0 {
        let step = remaining.min(SEND_CHUNK_BYTES as u64) as usize;
        data.read_exact(&mut chunk[..step]).map_err(SendError::Source)?;
        if socket::is_readable(frames.stream()) {
            let text = "the receiver aborted the transfer";
            return Err(SendError::Connection(io::Error::new(ErrorKind::ConnectionAborted, text)));
        }
        bytes.clear();
        append(&mut bytes, kind::BULK_DATA, &&chunk[..step]).map_err(SendError::Connection)?;
        frames.write(&bytes).map_err(SendError::Connection)?;
        remaining -= step as u64;
    }
    Ok(())
}

/// Converts an unexpected frame into an error: the peer's own if it sent one.
fn unexpected_frame((kind, payload): (u8, &[u8])) -> io::Error {
    match kind {
        kind::BULK_ERROR => decode(payload).map_or_else(|invalid| invalid, RemoteError::into_error),
        _ => invalid(format!("unexpected frame of kind {kind} in a transfer")),
    }
}

impl RemoteError {
    fn from_io(error: &io::Error) -> RemoteError {
        RemoteError {
            errno: error.raw_os_error(),
            not_found: error.kind() == ErrorKind::NotFound,
            text: error.to_string(),
        }
    }

    fn into_error(self) -> io::Error {
        let kind = match self.errno {
            Some(errno) => io::Error::from_raw_os_error(errno).kind(),
            None if self.not_found => ErrorKind::NotFound,
            None => ErrorKind::Other,
        };
        io::Error::new(kind, format!("the peer reports: {}", self.text))
    }
}

/// A reader over incoming data frames. It ends after exactly the announced length.
struct DataReader {
    frames: Frames,
    remaining: u64,
    /// Bytes of the current frame that the caller has not read yet.
    unread: usize,
}

impl DataReader {
    fn new(frames: Frames, length: u64) -> DataReader {
        DataReader { frames, remaining: length, unread: 0 }
    }
}

impl Read for DataReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        if self.unread == 0 {
            if self.remaining == 0 {
                return Ok(0);
            }
            let expected = Expected::one_of(&[kind::BULK_DATA, kind::BULK_ERROR]);
            self.unread = match self.frames.next_expected(expected)? {
                (kind::BULK_DATA, payload) => length_of_bytes(payload)?,
                other => return Err(unexpected_frame(other)),
            };
            self.remaining = match self.remaining.checked_sub(self.unread as u64) {
                Some(left) if self.unread > 0 => left,
                _ => return Err(invalid("the peer sent more data than it announced")),
            };
        }
        let count = self.frames.end_of_last(self.unread).read(buffer)?;
        self.unread -= count;
        Ok(count)
    }
}
