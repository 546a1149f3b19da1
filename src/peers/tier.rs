//! Observers that feed observers, so that a replica need not send a megabyte to five hundred hosts.
//!
//! ```text
//! replica --entries--> feeder --entries--> feeder --entries--> observer
//!         \--------------- their SHA-256 ----^--------------------^
//! ```
//!
//! Only bytes take that way. Each observer keeps its own connection to the replica, for its session
//! and for what it shows, and hears there what comes next. So a feeder is not believed: it can hold
//! entries back for a moment, and cannot make any up. Nor does it give any to who was not told of
//! them, as one whose token was revoked.

use super::connection::{Frames, invalid, kind};
use super::frame::HEADER_BYTES;
use super::gate::{Arrival, First, Gate};
use super::hello::{HELLO_TIMEOUT, Purpose, TurnedAway, Welcome, introduce};
use super::identity::MountCertificate;
use super::observing::Digest;
use super::socket;
use super::wire::Wire;
use crate::tree::ReplicaId;
use parking_lot::{Condvar, Mutex};
use sha2::{Digest as _, Sha256};
use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

/// How many observers one feeds; a replica offers feeders when it sends to more.
pub const FAN_OUT: usize = 8;
/// What is smaller is sent by the replica, bytes: to announce it would take a packet too.
const PAYLOAD_BYTES_MIN: usize = 2048;
/// What a feeder keeps of the newest entries, bytes.
const RECENT_BYTES: usize = 16 << 20;
/// How long entries are waited for at a feeder.
const PATIENCE: Duration = Duration::from_millis(500);
/// Some are about to be fed, some were.
const CONNECTIONS_MAX: usize = 4 * FAN_OUT;

/// By what a frame of entries is announced; `None` if it is not worth that.
pub fn announcement(frame: &[u8]) -> Option<Digest> {
    digest(frame.get(HEADER_BYTES..)?)
}

fn digest(payload: &[u8]) -> Option<Digest> {
    (payload.len() >= PAYLOAD_BYTES_MIN).then(|| Sha256::digest(payload).into())
}

/// Feeds whoever has a certificate of the cluster, until it is dropped.
pub struct Feeder {
    pub address: SocketAddr,
    socket: Arc<TcpListener>,
    recent: Arc<Recent>,
}

#[derive(Default)]
struct Recent {
    payloads: Mutex<Payloads>,
    more: Condvar,
}

#[derive(Default)]
struct Payloads {
    newest_first: VecDeque<(Digest, Arc<[u8]>)>,
    bytes: usize,
}

impl Feeder {
    /// # Errors
    /// `listen` is in use, or no address at which others could reach this host.
    pub fn start(listen: &str, certificate: &MountCertificate) -> io::Result<Feeder> {
        let socket = Arc::new(TcpListener::bind(listen)?);
        socket.set_nonblocking(true)?;
        let (address, recent) = (socket.local_addr()?, Arc::<Recent>::default());
        if address.ip().is_unspecified() {
            return Err(io::Error::other("name the address at which others reach this host"));
        }
        let (listens, tls, kept) = (socket.clone(), certificate.server(), Arc::downgrade(&recent));
        thread::Builder::new().name("feeder".into()).spawn(move || {
            let mut gate = Gate::default();
            while kept.strong_count() > 0 {
                let arrivals = gate.wait(&listens, || tls.clone());
                let arrivals =
                    arrivals.inspect_err(|_| thread::sleep(PATIENCE)).unwrap_or_default();
                for arrival in arrivals.into_iter().filter(|_| kept.weak_count() <= CONNECTIONS_MAX)
                {
                    let kept = kept.clone();
                    let feed = move || feed(arrival, &kept);
                    drop(thread::Builder::new().name("to-observer".into()).spawn(feed));
                }
            }
        })?;
        Ok(Feeder { address, socket, recent })
    }

    /// This payload of entries has come: others may ask for it.
    pub fn keep(&self, payload: &[u8]) {
        let Some(digest) = digest(payload) else { return };
        let mut kept = self.recent.payloads.lock();
        while kept.bytes > RECENT_BYTES
            && let Some((_, oldest)) = kept.newest_first.pop_back()
        {
            kept.bytes -= oldest.len();
        }
        kept.bytes += payload.len();
        kept.newest_first.push_front((digest, payload.into()));
        self.recent.more.notify_all();
    }
}

impl Drop for Feeder {
    fn drop(&mut self) {
        // That wakes `poll`.
        let _ = rustix::net::shutdown(&self.socket, rustix::net::Shutdown::Both);
    }
}

impl Recent {
    fn wait_for(&self, wanted: &Digest) -> Option<Arc<[u8]>> {
        let mut found = None;
        let is_missing = |kept: &mut Payloads| {
            found = kept.newest_first.iter().find(|(digest, _)| digest == wanted).cloned();
            found.is_none()
        };
        self.more.wait_while_for(&mut self.payloads.lock(), is_missing, PATIENCE);
        found.map(|(_, payload)| payload)
    }
}

/// Until the observer leaves, or asks for what is not here.
fn feed(arrival: Arrival, recent: &Weak<Recent>) -> io::Result<()> {
    let (First::Hello(_), Ok(_)) = (&arrival.first, arrival.wire.subject()) else { return Ok(()) };
    let mut frames = Frames::new(arrival.wire);
    let welcome = Welcome { id: ReplicaId(0), cluster: None, remembered: 0 };
    frames.send(kind::WELCOME, &Ok::<_, TurnedAway>(welcome))?;
    frames.set_timeout(None)?;
    loop {
        let wanted = frames.expect(kind::REQUEST)?;
        let Some(payload) = recent.upgrade().and_then(|it| it.wait_for(&wanted)) else {
            return Ok(());
        };
        frames.send(kind::UPDATE, &&*payload)?;
    }
}

/// An observer's connection to its feeder.
pub struct Fed(Frames);

impl Fed {
    pub fn by(address: &str, certificate: &MountCertificate) -> io::Result<Fed> {
        let wire = Wire::dial(socket::dial(address)?, certificate.client(), HELLO_TIMEOUT)?;
        introduce(wire, Purpose::Observe).map(|(frames, _)| Fed(frames))
    }

    /// The payload that was announced so, and no other.
    pub fn fetch(&mut self, announced: &Digest, deadline: Instant) -> io::Result<Vec<u8>> {
        self.0.set_deadline(deadline);
        self.0.send(kind::REQUEST, announced)?;
        let payload: Vec<u8> = self.0.expect(kind::UPDATE)?;
        match digest(&payload) == Some(*announced) {
            true => Ok(payload),
            false => Err(invalid("it gives other entries than the replica has")),
        }
    }
}
