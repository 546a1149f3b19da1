//! The outbound link to one peer: a bounded queue and a dialer thread.
//!
//! The caller of [`Link::flush`] writes the queue to the socket itself, so a typical message costs
//! one system call and wakes no other thread. The link's thread dials, and writes whatever does not
//! fit in the socket buffer.
//!
//! Each link has a second one for urgent messages (heartbeats and keep-alives), so that they do not
//! wait behind large entries. To the peer both are ordinary connections. The urgent link is dialed
//! after the main one and closes with it. While it is down, the main link carries its messages.

use super::accept::Remote;
use super::handshake::{HELLO_TIMEOUT, Purpose};
use super::oldest_release::TooOld;
use super::wire::dial::unconfirmed_rotation;
use super::wire::framed::{self, Frames, kind};
use super::wire::tcp_info::{self, UploadWatch};
use super::wire::tls_stream::{AuthenticationError, TlsStream};
use super::{PeerHandler, Shared, liveness_probe};
use crate::error::Error;
use crate::replica::PeerMessage;
use crate::tree::ReplicaId;
use log::{Level, debug, info, log, warn};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Queue limits. Raft retransmits lost messages, so a peer that does not read needs no long queue.
const QUEUE_MESSAGES_MAX: usize = 4096;
const QUEUE_BYTES_MAX: usize = 128 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum bytes that a sender encodes and writes itself. Larger batches go to the link's thread.
const DIRECT_BYTES: usize = 64 << 10;

/// The outbound queue and connection to one peer.
pub struct Link {
    peer: ReplicaId,
    outbox: Mutex<Outbox>,
    /// Signaled when the link's thread has work.
    work: Condvar,
    /// The link for urgent messages; `None` in that link itself.
    urgent: Option<Arc<Link>>,
    /// Set if the last dial has failed on a certificate.
    key_refusal: Mutex<Option<AuthenticationError>>,
    /// Set if it has found the peer's release too old.
    release_refusal: Mutex<Option<TooOld>>,
    /// Set by each new connection.
    has_connected: AtomicBool,
    upload: UploadWatch,
}

#[derive(Default)]
struct Outbox {
    queue: Vec<PeerMessage>,
    queued_bytes: usize,
    /// `Some` while connected, except while the link's thread is writing, which excludes other
    /// writers. It buffers bytes that did not fit in the socket, and sends those first.
    wire: Option<Box<TlsStream>>,
    /// The connection's socket, available even while the link's thread is writing.
    stream: Option<Arc<TcpStream>>,
    /// Whether the link's thread must do the next write.
    thread_must_write: bool,
    error: Option<io::Error>,
    closed: bool,
    /// In an urgent link: the main link is connected.
    is_wanted: bool,
    /// Whether the peer has connected to this replica since the last backoff.
    is_peer_back: bool,
}

impl Link {
    pub fn start(
        peer: ReplicaId,
        shared: Arc<Shared>,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<Arc<Link>, Error> {
        let urgent = Link::spawn(peer, shared.clone(), handler.clone(), None)?;
        Link::spawn(peer, shared, handler, Some(urgent.clone())).inspect_err(|_| urgent.close())
    }

    fn spawn(
        peer: ReplicaId,
        shared: Arc<Shared>,
        handler: Arc<dyn PeerHandler>,
        urgent: Option<Arc<Link>>,
    ) -> Result<Arc<Link>, Error> {
        let name = if urgent.is_some() { format!("to-{peer}") } else { format!("urgent-{peer}") };
        let link = Arc::new(Link {
            peer,
            urgent,
            outbox: Mutex::default(),
            work: Condvar::new(),
            key_refusal: Mutex::default(),
            release_refusal: Mutex::default(),
            has_connected: AtomicBool::new(false),
            upload: UploadWatch::default(),
        });
        let threads = shared.threads.spawner();
        let dialer = Dialer { link: link.clone(), shared, handler, last_error: None };
        threads.spawn(&name, move || match dialer.link.urgent.clone() {
            Some(urgent) => dialer.run(&urgent),
            None => dialer.run_urgent(),
        })?;
        Ok(link)
    }

    /// Queues a message for the next [`Link::flush`]. Returns `false` if the queue is full or
    /// closed.
    pub fn queue(&self, message: PeerMessage) -> bool {
        if let Some(urgent) = &self.urgent
            && message.is_urgent()
            && urgent.is_connected()
        {
            return urgent.queue(message);
        }
        let bytes = message.weight();
        let mut out = self.outbox.lock();
        let fits = out.queue.len() < QUEUE_MESSAGES_MAX
            && out.queued_bytes + bytes <= QUEUE_BYTES_MAX
            && !out.closed;
        if fits {
            out.queued_bytes += bytes;
            out.queue.push(message);
        }
        fits
    }

    pub(super) fn is_connected(&self) -> bool {
        let out = self.outbox.lock();
        out.stream.is_some() && out.error.is_none()
    }

    /// Returns whether a connection has been made since the last call.
    pub(super) fn take_connected(&self) -> bool {
        self.has_connected.swap(false, Ordering::Relaxed)
    }

    /// Returns whether a backlog has advanced since the last call.
    pub(super) fn take_upload(&self) -> bool {
        let stream = self.outbox.lock().stream.clone();
        stream.is_some_and(|stream| self.upload.has_advanced(&stream))
    }

    pub(super) fn key_refusal(&self) -> Option<AuthenticationError> {
        self.key_refusal.lock().clone()
    }

    pub(super) fn release_refusal(&self) -> Option<TooOld> {
        self.release_refusal.lock().clone()
    }

    /// Tells an urgent link whether the main link is connected.
    fn set_wanted(&self, is_wanted: bool) {
        self.outbox.lock().is_wanted = is_wanted;
        if !is_wanted {
            self.reconnect("the main connection has closed");
        }
        self.work.notify_one();
    }

    /// Sends the queued messages. Never blocks on the network.
    pub fn flush(&self) {
        self.flush_own();
        self.urgent.iter().for_each(|urgent| urgent.flush_own());
    }

    fn flush_own(&self) {
        let mut out = self.outbox.lock();
        if out.queue.is_empty() || out.thread_must_write || out.error.is_some() {
            return;
        }
        let Some(mut wire) = out.wire.take() else { return };
        let mut sent_all = false;
        if out.queued_bytes <= DIRECT_BYTES && wire.has_room(out.queued_bytes) {
            let frames = out.encode(self.peer);
            match wire.send_now(&frames) {
                Ok(sent) => sent_all = sent,
                Err(error) => out.error = Some(error),
            }
        }
        out.wire = Some(wire);
        if !sent_all {
            out.thread_must_write = true;
            self.work.notify_one();
        }
    }

    /// Returns the number of queued messages.
    pub fn queued(&self) -> usize {
        self.outbox.lock().queue.len()
    }

    /// Returns the network round-trip time, or `None` without a connection. The visible index
    /// goes to every peer once per heartbeat, which keeps the measurement current.
    pub fn round_trip(&self) -> Option<Duration> {
        let stream = self.outbox.lock().stream.clone()?;
        tcp_info::round_trip(&stream)
    }

    /// Closes the connection, logging `reason`. The link's thread then dials again.
    pub fn reconnect(&self, reason: &str) {
        self.urgent.iter().for_each(|urgent| urgent.reconnect(reason));
        let mut out = self.outbox.lock();
        if let Some(stream) = &out.stream {
            let _ = stream.shutdown(Shutdown::Both);
            out.error = Some(io::Error::other(reason));
            self.work.notify_one();
        }
    }

    /// Cuts the backoff short, because the peer has connected and so is running.
    pub fn end_backoff(&self) {
        self.outbox.lock().is_peer_back = true;
        self.work.notify_one();
    }

    pub fn close(&self) {
        self.urgent.iter().for_each(|urgent| urgent.close());
        let mut out = self.outbox.lock();
        out.closed = true;
        // The shutdown interrupts a blocked write.
        let _ = out.stream.take().map(|stream| stream.shutdown(Shutdown::Both));
        self.work.notify_one();
    }
}

impl Outbox {
    /// Drains the queue and returns its messages as encoded frames.
    fn encode(&mut self, peer: ReplicaId) -> Vec<u8> {
        let mut frames = Vec::with_capacity(self.queued_bytes);
        self.queued_bytes = 0;
        for message in self.queue.drain(..) {
            if let Err(error) = framed::append(&mut frames, kind::MESSAGE, &message) {
                warn!("cannot send a message to replica {peer}: {error}");
            }
        }
        frames
    }

    fn discard(&mut self) {
        self.queue.clear();
        self.queued_bytes = 0;
    }
}

/// The state of the link's thread.
struct Dialer {
    link: Arc<Link>,
    shared: Arc<Shared>,
    handler: Arc<dyn PeerHandler>,
    /// What was logged since the last connection: the reason of a refusal, or else nothing.
    last_error: Option<String>,
}

impl Dialer {
    fn run(mut self, urgent: &Link) {
        let mut backoff = BACKOFF_MIN;
        while !self.should_exit() {
            let dialed = self.shared.connect(self.link.peer, Purpose::Messages);
            let error = dialed.as_ref().err();
            let refusal =
                error.and_then(|it| AuthenticationError::of(it).or(unconfirmed_rotation(it)));
            *self.link.key_refusal.lock() = refusal.cloned();
            self.note_release(error.and_then(TooOld::of));

            match dialed {
                Ok(frames) => {
                    info!("connected to replica {}", self.link.peer);
                    (self.last_error, backoff) = (None, BACKOFF_MIN);
                    urgent.set_wanted(true);
                    let result = self.pump(frames);
                    urgent.set_wanted(false);
                    if let Err(error) = result {
                        info!("connection to replica {} ended: {error}", self.link.peer);
                    }
                }
                Err(error) => {
                    self.log_once(&error);
                    let rejection = error.get_ref().and_then(|inner| inner.downcast_ref());
                    rejection
                        .inspect(|rejection| self.handler.turned_away(self.link.peer, rejection));
                    liveness_probe::probe_after_failed_dial(
                        &self.shared,
                        &*self.handler,
                        self.link.peer,
                    );
                }
            }
            self.handler.unreachable(self.link.peer);
            self.back_off(backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Records whether the peer is too old. If so, closes the connections that it has made before
    /// this was known.
    fn note_release(&self, refusal: Option<&TooOld>) {
        *self.link.release_refusal.lock() = refusal.cloned();

        if refusal.is_some() {
            let peer = Remote::Replica(self.link.peer);
            self.shared.listener.retain_connections(|remote| *remote != peer);
        }
    }

    /// Keeps an urgent link connected while it is wanted. Only the main link reports failures: a
    /// lost heartbeat must not make raft send entries again.
    fn run_urgent(self) {
        let mut backoff = BACKOFF_MIN;
        loop {
            self.link
                .work
                .wait_while(&mut self.link.outbox.lock(), |out| !out.is_wanted && !out.closed);
            if self.should_exit() {
                return;
            }
            let result =
                self.shared.connect(self.link.peer, Purpose::Messages).and_then(|frames| {
                    backoff = BACKOFF_MIN;
                    self.pump(frames)
                });
            if let Err(error) = result {
                debug!("no urgent connection to replica {}: {error}", self.link.peer);
            }
            self.back_off(backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn should_exit(&self) -> bool {
        self.link.outbox.lock().closed
            || self.shared.stopping()
            || self.shared.member(self.link.peer).is_none()
    }

    /// Publishes the connection to senders and writes what they hand over, until the connection
    /// fails or the link closes.
    fn pump(&self, mut frames: Frames) -> io::Result<()> {
        frames.set_timeout(Some(HELLO_TIMEOUT))?;
        let wire = Box::new(frames.into_wire());
        let mut out = self.link.outbox.lock();
        out.stream = Some(wire.stream().clone());
        if let Ok(address) = wire.stream().peer_addr() {
            self.shared.last_addresses.note(self.link.peer, address);
        }
        out.wire = Some(wire);
        out.thread_must_write = !out.queue.is_empty();
        self.link.has_connected.store(true, Ordering::Relaxed);
        let result = loop {
            if out.closed || (self.link.urgent.is_none() && !out.is_wanted) {
                break Ok(());
            }
            if let Some(error) = out.error.take() {
                break Err(error);
            }
            if !out.thread_must_write {
                self.link.work.wait(&mut out);
                continue;
            }
            if let Err(error) = self.write_all(&mut out) {
                break Err(error);
            }
        };
        *out = Outbox { closed: out.closed, is_wanted: out.is_wanted, ..Outbox::default() };
        result
    }

    /// Writes all queued messages. The outbox is unlocked meanwhile, so senders can keep queueing.
    fn write_all(&self, out: &mut MutexGuard<'_, Outbox>) -> io::Result<()> {
        let Some(mut wire) = out.wire.take() else { return Ok(()) };
        let frames = out.encode(self.link.peer);
        let written =
            MutexGuard::unlocked(out, || wire.push().and_then(|()| wire.write_all(&frames)));
        out.wire = Some(wire);
        out.thread_must_write = !out.queue.is_empty();
        written
    }

    /// Waits before the next dial, then discards the queued messages, which are stale by then.
    fn back_off(&self, delay: Duration) {
        let began = Instant::now();
        let mut out = self.link.outbox.lock();
        while !out.closed {
            let deadline = began + if out.is_peer_back { BACKOFF_MIN } else { delay };
            if self.link.work.wait_until(&mut out, deadline).timed_out() {
                break;
            }
        }

        out.is_peer_back = false;
        out.discard();
    }

    /// The errors of the network alternate while a host is down, so they count as one.
    fn log_once(&mut self, error: &io::Error) {
        let is_refusal =
            matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidData);
        let cause = if is_refusal { error.to_string() } else { String::new() };

        if self.last_error.as_ref() != Some(&cause)
            && !self.should_exit()
            && let Some(member) = self.shared.member(self.link.peer)
        {
            // A replica joins before its daemon starts.
            let level = if member.learner && !is_refusal { Level::Info } else { Level::Warn };
            log!(level, "cannot connect to replica {}: {error}", member.name);
            self.last_error = Some(cause);
        }
    }
}
