//! One observer's connection: what it reads and writes when it has its turn.

use super::entries::LogCursor;
use super::patches::PatchCursor;
use super::requests::RequestHandler;
use super::turn::Turn;
use crate::node::queues::Job;
use crate::node::send_queue::{Arrival, LogReadResult, Pace, SendQueue};
use crate::peers::rpc::observer::{
    Request, STATUS_INTERVAL, STATUS_INTERVAL_AFTER_ACK, Update, update_frame,
};
use crate::peers::wire::framed::{Expected, Frames, append, decode, invalid, kind};
use crate::peers::wire::polled::{Blocked, PolledStream};
use crate::replica::{ClientId, Input};
use crate::session::signals::{Checkpoint, InterestReply, Position, Silence};
use crate::tree::projection::Wanted;
use crate::tree::{ReplicaId, Zxid};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// An observer that sends a request while more frames than this are queued for it is disconnected.
const QUEUED_MAX: usize = 16_384;
/// The number of chunks that a connection sends before the others get their turn.
const CHUNKS_PER_TURN: usize = 2;
const RECEIVED_KINDS: [u8; 3] = [kind::REQUEST, kind::WANTED_PATHS, kind::KNOWN_BLOCKS];

pub(super) struct Link {
    pub client: ClientId,
    name: String,
    address: SocketAddr,
    frames: Frames<PolledStream>,
    requests: RequestHandler,
    /// The paths to which the observer has narrowed what it wants, before its first request.
    wanted: Option<Wanted>,
    /// `None` until the observer's first request.
    follower: Option<Follower>,
    /// Whether the poller waits for room in the socket's buffer.
    pub awaits_socket: bool,
}

/// The sending side of a connection.
struct Follower {
    queue: Arc<SendQueue>,
    source: Source,
    is_probe: bool,
    /// The index of the observer's tree, until it is sent a digest to compare that with.
    unchecked: Option<Zxid>,
    status_due: Instant,
    /// The peers that the observer was told are unreachable.
    peers_down: BTreeMap<ReplicaId, Silence>,
}

enum Source {
    Log(LogCursor),
    Projection(PatchCursor),
    Nothing,
}

impl Link {
    pub fn new(client: ClientId, Arrival { mount, key, address, frames }: Arrival) -> Link {
        let requests = RequestHandler::new(&mount, key);
        Link {
            client,
            name: mount.name,
            address,
            frames,
            requests,
            wanted: None,
            follower: None,
            awaits_socket: false,
        }
    }

    pub fn socket(&self) -> &TcpStream {
        self.frames.socket()
    }

    pub fn has_session(&self) -> bool {
        self.requests.has_session()
    }

    /// Returns the size of the requests that have arrived in part.
    pub fn unparsed_bytes(&self) -> usize {
        self.frames.unparsed_bytes()
    }

    /// Returns when the observer must get the status next, or `None` if it does not follow yet.
    pub fn status_due(&self) -> Option<Instant> {
        self.follower.as_ref().map(|follower| follower.status_due)
    }

    pub fn hasten_status(&mut self, at: Instant) {
        self.follower.iter_mut().for_each(|it| it.status_due = it.status_due.min(at));
    }

    pub fn finish_read(&mut self, result: LogReadResult) {
        if let Some(Follower { source: Source::Log(entries), .. }) = &mut self.follower {
            entries.finish_read(result);
        }
    }

    /// Handles the requests that have arrived. Fails if the observer violates the protocol.
    pub fn receive(&mut self, turn: &mut Turn) -> io::Result<()> {
        self.frames.wire_mut().set_readable();
        loop {
            match self.frames.next_expected(Expected::one_of(&RECEIVED_KINDS)) {
                Ok((kind::REQUEST, payload)) => {
                    let request = decode(payload)?;
                    self.handle(turn, request)?;
                }
                Ok((kind::WANTED_PATHS, payload)) if self.follower.is_none() => {
                    self.wanted = Some(decode(payload)?);
                }
                Ok((kind::KNOWN_BLOCKS, payload)) => match &mut self.follower {
                    Some(Follower { source: Source::Projection(patches), .. }) => {
                        patches.leave_out(decode(payload)?)?;
                    }
                    _ => return Err(invalid("the observer names blocks, but gets no image")),
                },
                Ok(_) => return Err(invalid("the observer names paths after its first request")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn handle(&mut self, turn: &mut Turn, request: Request) -> io::Result<()> {
        let Some(follower) = &mut self.follower else { return self.follow(turn, request) };
        if follower.queue.len() > QUEUED_MAX {
            return Err(invalid("the observer sends requests but does not read the replies"));
        }

        match (&mut follower.source, &request) {
            (Source::Log(entries), Request::Unfed { from }) => {
                entries.rewind(*from);
                follower.queue.wake();
            }
            (Source::Log(_), _) => {}
            // Relays carry the log.
            (_, Request::Feeds { .. } | Request::FedBy { .. }) => return Ok(()),
            _ => {}
        }
        self.requests.handle(turn, &follower.queue, request)
    }

    /// Handles the first request.
    fn follow(&mut self, turn: &mut Turn, request: Request) -> io::Result<()> {
        let Request::Follow { after, session, relaxed } = request else {
            return Err(invalid("the observer's first request is not a follow request"));
        };

        // No observer should choose a replica that stops.
        let is_probe = Position::decode(after) == Position::Nowhere;
        if is_probe && turn.shared.queues.send_queues.is_draining.load(Ordering::Relaxed) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if !is_probe {
            log::info!("the mount {} follows this replica", self.name);
        }

        let pace = match (relaxed, &self.wanted) {
            (false, _) => Pace::Strict,
            (true, None) => Pace::Relaxed,
            (true, Some(_)) => Pace::Prompt,
        };
        let viewer = self.requests.viewer(turn.shared, self.wanted.take())?;
        let queue = turn.shared.queues.send_queues.open(self.client, pace);
        let source = match viewer {
            // A probe follows from the end of any log, and wants only replies.
            Some(_) if is_probe => Source::Nothing,
            Some(viewer) => {
                turn.jobs.push(Job::AddViewer { client: self.client, viewer }, turn.now);
                Source::Projection(PatchCursor::new(Arc::clone(&queue), after))
            }
            None => Source::Log(LogCursor::new(Arc::clone(&queue), after)),
        };
        let continues_log = matches!(source, Source::Log(_)) && after > 0 && !is_probe;
        queue.wake();
        self.follower = Some(Follower {
            queue,
            source,
            is_probe,
            unchecked: continues_log.then_some(after),
            status_due: turn.now,
            peers_down: BTreeMap::new(),
        });

        let session = session.filter(|session| self.requests.owns(turn.shared, *session));
        let zxid = (!relaxed).then_some(after);
        turn.step(Input::ObserverCame { client: self.client, session, zxid });
        Ok(())
    }

    /// Sends what is due. Returns `None` if nothing is left.
    pub fn send(&mut self, turn: &mut Turn) -> io::Result<Option<Blocked>> {
        let Some(follower) = &mut self.follower else { return Ok(None) };
        let wire = self.frames.wire_mut();
        follower.queue.clear_wake();

        for _ in 0..CHUNKS_PER_TURN {
            if let Some(blocked) = wire.flush(turn.now)? {
                return Ok(Some(blocked));
            }

            let urgent = follower.take_urgent(turn)?;
            follower.fill(turn, wire)?;
            if !wire.start_chunk(urgent) {
                return Ok(None);
            }
        }
        Ok(wire.flush(turn.now)?.or(Some(Blocked::Until(turn.now))))
    }

    /// Tells the driver that the observer has left, and closes the connection.
    pub fn close(self, turn: &mut Turn, cause: &io::Error) {
        if self.follower.is_some() {
            turn.shared.queues.send_queues.close(self.client);
            turn.step(Input::ObserverLeft { client: self.client });
        }
        if self.follower.as_ref().is_some_and(|follower| !follower.is_probe) {
            log::info!("the mount {} follows no longer", self.name);
        }
        turn.shared.services.peers.log_closed(self.address, cause);
    }
}

impl Follower {
    /// Encodes the updates that must not wait behind entries. The status goes along with a
    /// keep-alive ack, which saves it a packet of its own.
    fn take_urgent(&mut self, turn: &mut Turn) -> io::Result<Vec<u8>> {
        let mut frames = Vec::new();
        let ack = self.queue.take_keep_alive_ack();
        match &ack {
            Some(ack) => append(&mut frames, kind::UPDATE, ack)?,
            None if turn.now < self.status_due => return Ok(frames),
            None => {}
        }

        if matches!(self.source, Source::Log(_)) {
            let send_queues = &turn.shared.queues.send_queues;
            let count = send_queues.count();
            let offers = send_queues.fanout.lock().offers(self.queue.client.0, count);
            if !offers.is_empty() {
                append(&mut frames, kind::UPDATE, &Update::Feeders(offers))?;
            }
        }

        frames.extend_from_slice(turn.status_frame()?);
        self.report_peers(turn.unreachable_peers(), &mut frames)?;

        let interval = if ack.is_some() { STATUS_INTERVAL_AFTER_ACK } else { STATUS_INTERVAL };
        self.status_due = turn.now + interval;
        Ok(frames)
    }

    /// Appends a frame for each peer that has gone or returned.
    fn report_peers(
        &mut self,
        down: &BTreeMap<ReplicaId, Silence>,
        frames: &mut Vec<u8>,
    ) -> io::Result<()> {
        let back = self.peers_down.keys().filter(|peer| !down.contains_key(peer));
        let mut signals = Vec::from_iter(back.copied().map(InterestReply::PeerUp));

        for (peer, silence) in down {
            if self.peers_down.get(peer) != Some(silence) {
                signals.push(InterestReply::PeerDown(*peer));
                if *silence == Silence::MissedRotation {
                    signals.push(InterestReply::PeerMissedRotation(*peer));
                }
            }
        }

        for signal in signals {
            append(
                frames,
                kind::UPDATE,
                &signal.encode(|id, as_of| Update::Interest { id, as_of }),
            )?;
        }

        self.peers_down.clone_from(down);
        Ok(())
    }

    /// Passes queued frames and entries to the connection, until it has enough for a chunk.
    fn fill(&mut self, turn: &Turn, wire: &mut PolledStream) -> io::Result<()> {
        while wire.wants_frames() {
            if let Some(frame) = self.queue.take_frame() {
                self.queue_checkpoint(turn, wire)?;
                wire.queue(frame);
                continue;
            }

            let frames = match &mut self.source {
                Source::Log(entries) => entries.take(turn.shared)?,
                Source::Projection(patches) => Vec::from_iter(patches.take(turn.shared)?),
                Source::Nothing => Vec::new(),
            };
            if frames.is_empty() {
                break;
            }
            self.queue_checkpoint(turn, wire)?;
            frames.into_iter().for_each(|frame| wire.queue(frame));
        }
        Ok(())
    }

    /// Queues the tree's digest once this replica has reached the observer's index.
    ///
    /// Call it between taking a frame and queuing it. The tree is then at least as new as that
    /// frame, so the digest precedes every later entry and every barrier that reaches that index.
    fn queue_checkpoint(&mut self, turn: &Turn, wire: &mut PolledStream) -> io::Result<()> {
        let Some(unchecked) = self.unchecked else { return Ok(()) };
        let tree = turn.shared.tree.read();
        if tree.zxid() < unchecked {
            return Ok(());
        }

        let checkpoint = Checkpoint { zxid: tree.zxid(), digest: tree.digest() };
        let signal = InterestReply::Checkpoint(checkpoint);
        let update = signal.encode(|id, as_of| Update::Interest { id, as_of });
        wire.queue(update_frame(&update)?.into());
        self.unchecked = None;
        Ok(())
    }
}
