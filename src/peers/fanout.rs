//! The relay protocol, by which observers pass log entries to other observers. It spares a replica
//! from sending each large entry to hundreds of hosts.
//!
//! ```text
//! replica --entries--> relay --entries--> relay --entries--> observer
//!         \--------------- their SHA-256 ---^-------------------^
//! ```
//!
//! Only payloads travel through relays. Each observer keeps its own connection to the replica for
//! its session and for visibility reports, and receives the digest of each payload there. A relay
//! is therefore not trusted: it can delay entries briefly, but cannot forge them. Payloads are
//! requested by digest, so a host that no longer receives digests, such as one with a revoked
//! token, gets no entries.

use super::accept::preauth::{FirstFrame, InboundConnection, Preauth};
use super::handshake::{HELLO_TIMEOUT, Purpose, TurnedAway, Welcome, handshake_as_non_member};
use super::identity::MountCertificate;
use super::rpc::observer::Digest;
use super::wire::dial::dial;
use super::wire::frame::HEADER_BYTES;
use super::wire::framed::{Frames, invalid, kind};
use super::wire::tls_stream::TlsStream;
use crate::tree::ReplicaId;
use crate::util::host_names;
use crate::util::threads::{self, Shutdown, ThreadGroup};
use parking_lot::{Condvar, Mutex};
use sha2::{Digest as _, Sha256};
use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Maximum observers per relay. A replica offers relays once it sends to more observers than this.
pub const FAN_OUT: usize = 8;
/// Smaller payloads are sent by the replica itself, since announcing one would also take a packet.
const PAYLOAD_BYTES_MIN: usize = 2048;
/// Size of a relay's cache of recent payloads.
const CACHE_BYTES: usize = 16 << 20;
/// Time that a relay waits for a requested payload to arrive.
const PAYLOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum connections to a relay. It exceeds [`FAN_OUT`] to allow for observers that are
/// connecting or leaving.
const CONNECTIONS_MAX: usize = 4 * FAN_OUT;

/// Returns the digest by which a frame of entries is announced, or `None` if the frame is too small
/// to relay.
pub fn announcement(frame: &[u8]) -> Option<Digest> {
    digest(frame.get(HEADER_BYTES..)?)
}

fn digest(payload: &[u8]) -> Option<Digest> {
    (payload.len() >= PAYLOAD_BYTES_MIN).then(|| Sha256::digest(payload).into())
}

/// A server that relays payloads to holders of a cluster certificate, until it is dropped.
pub struct RelayServer {
    pub address: SocketAddr,
    cache: Arc<PayloadCache>,
    _threads: ThreadGroup,
}

#[derive(Default)]
struct PayloadCache {
    payloads: Mutex<Payloads>,
    added: Condvar,
}

#[derive(Default)]
struct Payloads {
    newest_first: VecDeque<(Digest, Arc<[u8]>)>,
    bytes: usize,
}

impl RelayServer {
    /// Starts the relay on `listen`.
    ///
    /// # Errors
    /// The address is in use, or is a wildcard address that other hosts cannot dial.
    pub fn start(listen: &str, certificate: &MountCertificate) -> io::Result<RelayServer> {
        // Others learn its address and not its name, so it need not follow that.
        let socket = Arc::new(host_names::with_own(listen, |found| TcpListener::bind(found))?);
        socket.set_nonblocking(true)?;
        let (address, cache) = (socket.local_addr()?, Arc::<PayloadCache>::default());
        if address.ip().is_unspecified() {
            return Err(io::Error::other(
                "specify the address at which other hosts reach this one, not a wildcard address",
            ));
        }

        let threads = ThreadGroup::default();
        let listener = Arc::clone(&socket);
        // The shutdown wakes the accept thread's `poll`.
        threads.on_stop(move || {
            let _ = rustix::net::shutdown(&socket, rustix::net::Shutdown::Both);
        });

        let certificate = certificate.share();
        let served = Arc::clone(&cache);
        threads.spawn("feeder", move || accept(&listener, &certificate, &served))?;
        Ok(RelayServer { address, cache, _threads: threads })
    }

    /// Caches a payload of entries, so that other observers can fetch it.
    pub fn keep(&self, payload: &[u8]) {
        let Some(digest) = digest(payload) else { return };
        let mut cached = self.cache.payloads.lock();
        while cached.bytes > CACHE_BYTES
            && let Some((_, oldest)) = cached.newest_first.pop_back()
        {
            cached.bytes -= oldest.len();
        }
        cached.bytes += payload.len();
        cached.newest_first.push_front((digest, payload.into()));
        self.cache.added.notify_all();
    }
}

/// Serves each connection on a thread of its own until the relay stops, and then closes them.
fn accept(listener: &TcpListener, certificate: &MountCertificate, cache: &Arc<PayloadCache>) {
    let shutdown = Shutdown::current();
    let mut preauth = Preauth::default();
    let mut open = Vec::<Weak<std::net::TcpStream>>::new();
    while !shutdown.is_stopping() {
        let Ok(connections) = preauth.wait(listener, || certificate.server()) else {
            shutdown.sleep(PAYLOAD_TIMEOUT);
            continue;
        };

        open.retain(|stream| stream.strong_count() > 0);
        for connection in connections.into_iter().take(CONNECTIONS_MAX - open.len()) {
            open.push(Arc::downgrade(connection.wire.stream()));
            let cache = Arc::clone(cache);
            let serve = move || drop(serve_observer(connection, &cache));
            let _ = threads::spawn_child("to-observer", serve);
        }
    }

    for stream in open.iter().filter_map(Weak::upgrade) {
        let _ = stream.shutdown(std::net::Shutdown::Both);
    }
}

impl PayloadCache {
    /// Returns the payload with this digest, waiting up to [`PAYLOAD_TIMEOUT`] for it.
    fn wait_for(&self, wanted: &Digest) -> Option<Arc<[u8]>> {
        let mut found = None;
        let is_missing = |cached: &mut Payloads| {
            found = cached.newest_first.iter().find(|(digest, _)| digest == wanted).cloned();
            found.is_none()
        };
        self.added.wait_while_for(&mut self.payloads.lock(), is_missing, PAYLOAD_TIMEOUT);
        found.map(|(_, payload)| payload)
    }
}

/// Serves one observer until it disconnects or requests a payload that is not cached.
fn serve_observer(inbound: InboundConnection, cache: &PayloadCache) -> io::Result<()> {
    let (FirstFrame::Hello(_), Ok(_)) = (&inbound.first, inbound.wire.subject()) else {
        return Ok(());
    };
    let mut frames = Frames::new(inbound.wire);
    let welcome = Welcome { id: ReplicaId(0), cluster: None, remembered: 0 };
    frames.send(kind::WELCOME, &Ok::<_, TurnedAway>(welcome))?;
    frames.set_timeout(None)?;
    loop {
        let digest = frames.expect(kind::REQUEST)?;
        let Some(payload) = cache.wait_for(&digest) else {
            return Ok(());
        };
        frames.send(kind::UPDATE, &&*payload)?;
    }
}

/// An observer's connection to its relay.
pub struct RelayClient(Frames);

impl RelayClient {
    /// Connects to the relay at `address`.
    pub fn by(address: &str, certificate: &MountCertificate) -> io::Result<RelayClient> {
        let wire = TlsStream::dial(dial(address)?, certificate.client(), HELLO_TIMEOUT)?;
        handshake_as_non_member(wire, Purpose::Observe).map(|(frames, _)| RelayClient(frames))
    }

    /// Fetches the payload with the digest `announced`, and verifies it.
    pub fn fetch(&mut self, announced: &Digest, deadline: Instant) -> io::Result<Vec<u8>> {
        self.0.set_deadline(deadline);
        self.0.send(kind::REQUEST, announced)?;
        let payload: Vec<u8> = self.0.expect(kind::UPDATE)?;
        if digest(&payload) == Some(*announced) {
            Ok(payload)
        } else {
            Err(invalid("the relay sent entries that do not match the replica's digest"))
        }
    }
}
