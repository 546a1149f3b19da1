//! Serves one observer's connection: one thread reads its requests, and another sends it the log.
//!
//! An observer is trusted only as far as its certificate goes. It may propose only in sessions of
//! its own name and key, and only commands that a mount issues. The peer listener closes the
//! connection as soon as the observer's token is revoked.

use super::api::status;
use super::queues::Job;
use super::send_queue::{EntryFrame, Outbound, SendQueue};
use super::shared::Shared;
use crate::peers::identity::Subject;
use crate::peers::rpc::observer::{LEASE_FLAG, Request, Standing, Update, update_frame};
use crate::peers::wire::framed::Frames;
use crate::peers::{ReadHalf, WriteHalf};
use crate::replica::clients::observers::{Observer, may_propose};
use crate::replica::{ClientId, Failure, Input};
use crate::session::observer_name;
use crate::tree::{Proposal, SessionId, Zxid};
use crate::util::mailbox::Taken;
use crate::util::threads::Task;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest interval between two status updates to an observer.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// An observer that reads nothing for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of one read from the log, in bytes.
const LOG_READ_BYTES: u64 = 1 << 20;
/// The size of the write buffer, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// An observer that sends a request while more items than this are queued for it is disconnected.
const QUEUED_MAX: usize = 16_384;

/// Serves an observer until its connection closes.
pub fn serve(shared: &Arc<Shared>, mount: &Subject, key: u64, frames: Frames) -> io::Result<()> {
    let (write_half, mut read_half) = frames.split();
    write_half.set_timeouts(None, WRITE_TIMEOUT)?;
    let Request::Follow { after, session, relaxed } = read_half.next_request()? else {
        return Err(invalid("the observer's first request is not a follow request"));
    };
    let handler = RequestHandler::new(shared, mount, key, relaxed);
    let session = session.filter(|session| handler.owns(*session));
    let zxid = (!relaxed).then_some(after);
    shared.queues.send_job(Job::Input(Input::ObserverCame {
        client: handler.client,
        session,
        zxid,
    }));
    let writer = Writer {
        shared: Arc::clone(shared),
        queue: Arc::clone(&handler.queue),
        client: handler.client,
        write_half: write_half.clone(),
        buffer: Vec::new(),
        next: after.saturating_add(1),
        status_sent_at: Instant::now(),
    };
    let writer = Task::start("to-observer", || writer.run())?;
    log::info!("the mount {} follows from {after} on", mount.name);
    let received = handler.run(&mut read_half);
    write_half.close();
    drop(handler);
    let sent = writer
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("the observer's writer thread panicked")));
    log::info!("the mount {} follows no longer", mount.name);
    // The side that failed first closed the connection, so prefer the writer's error to an EOF.
    match received {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => sent.and(Err(error)),
        other => other,
    }
}

/// The receiving side of an observer's connection.
struct RequestHandler {
    shared: Arc<Shared>,
    observer: Observer,
    /// The id of the token that the observer enrolled with.
    token: u64,
    /// The number of its certificate.
    key: u64,
    client: ClientId,
    queue: Arc<SendQueue>,
}

impl RequestHandler {
    fn new(shared: &Arc<Shared>, mount: &Subject, key: u64, relaxed: bool) -> RequestHandler {
        let client = shared.next_client();
        let observer =
            Observer { host: mount.name.as_bytes().into(), client: observer_name(key, None) };
        let queue = shared.queues.send_queues.open(client, relaxed);
        let token = mount.incarnation;
        RequestHandler { shared: Arc::clone(shared), observer, token, key, client, queue }
    }

    /// Handles requests until the connection fails or the observer violates the protocol.
    fn run(&self, read_half: &mut Frames<ReadHalf>) -> io::Result<()> {
        loop {
            let request = read_half.next_request()?;
            if self.queue.items.len() > QUEUED_MAX {
                return Err(invalid("the observer sends requests but does not read the replies"));
            }
            let input = match request {
                Request::Follow { .. } => {
                    return Err(invalid("the observer sent a second follow request"));
                }
                Request::Propose(proposals) => {
                    Input::Relay { client: self.client, proposals: self.authorize(proposals)? }
                }
                Request::KeepAlive { session, .. } if !self.owns(session) => continue,
                Request::KeepAlive { session, sent } => {
                    Input::RelayKeepAlive { client: self.client, session, sent }
                }
                Request::Visible { zxid } => Input::Visible { client: self.client, zxid },
                Request::Interest { id, as_of, marks } => {
                    Input::Interest { client: self.client, id, as_of, marks }
                }
                Request::Feeds { address } => {
                    let address: SocketAddr = address
                        .parse()
                        .map_err(|_| invalid("the observer sent an invalid relay address"))?;
                    self.shared
                        .queues
                        .send_queues
                        .fanout
                        .lock()
                        .add_relay(self.client.0, address.to_string());
                    continue;
                }
                Request::FedBy { feeder } => {
                    self.shared.queues.send_queues.fanout.lock().attach(self.client.0, feeder);
                    continue;
                }
                Request::Unfed { from } => {
                    self.shared.queues.send_queues.fanout.lock().detach(self.client.0);
                    let _ = self.queue.items.send(Outbound::Resend { from });
                    continue;
                }
                Request::Barrier { id } => {
                    self.barrier(id);
                    continue;
                }
            };
            self.shared.queues.send_job_bounded(Job::Input(input));
        }
    }

    fn owns(&self, session: SessionId) -> bool {
        self.observer.owns(session, &self.shared.tree.read()) == Some(true)
    }

    /// Drops the proposals of expired sessions. Fails if any proposal is not the observer's to
    /// make.
    fn authorize(&self, mut proposals: Vec<Proposal>) -> io::Result<Vec<Proposal>> {
        let tree = self.shared.tree.read();
        // The observer retries, which helps if this replica has not applied its enrollment yet.
        if !tree.admits_proposals(self.token, self.key) {
            return Ok(Vec::new());
        }

        let mut is_forbidden = false;
        proposals.retain(|proposal| {
            let allowed = may_propose(&self.observer, self.shared.id, proposal, &tree);
            is_forbidden |= allowed == Some(false);
            allowed == Some(true)
        });
        match is_forbidden {
            true => Err(invalid("the observer sent a proposal that it is not allowed to make")),
            false => Ok(proposals),
        }
    }

    /// Runs a read barrier and replies with the published zxid, or with `None` if it fails.
    fn barrier(&self, id: u64) {
        let (queue, shared) = (Arc::clone(&self.queue), Arc::downgrade(&self.shared));
        let done = move |answer: Result<bool, Failure>| {
            let id = if answer == Ok(false) { id & !LEASE_FLAG } else { id };
            let published = shared.upgrade().map(|shared| shared.queues.send_queues.published());
            queue.push_update(Update::Barrier { id, zxid: published.filter(|_| answer.is_ok()) });
        };

        self.shared.queues.send_job(match id & LEASE_FLAG {
            0 => Job::Barrier { done: Box::new(move |answer| done(answer.map(|_| false))) },
            _ => Job::ReadLease { client: self.client, done: Box::new(done) },
        });
    }
}

impl Drop for RequestHandler {
    fn drop(&mut self) {
        self.shared.queues.send_queues.close(self.client);
        self.shared.queues.send_job(Job::Input(Input::ObserverLeft { client: self.client }));
    }
}

/// The sending side of an observer's connection.
struct Writer {
    shared: Arc<Shared>,
    queue: Arc<SendQueue>,
    client: ClientId,
    write_half: WriteHalf,
    /// Small frames, buffered for one write.
    buffer: Vec<u8>,
    /// The zxid of the next entry to send.
    next: Zxid,
    status_sent_at: Instant,
}

impl Writer {
    fn run(mut self) -> io::Result<()> {
        let sent = self.write();
        self.write_half.close();
        sent
    }

    /// Sends entries and updates until the queue is closed.
    fn write(&mut self) -> io::Result<()> {
        let mut items = Vec::new();
        let mut last_status = self.send_status()?;
        let mut status_due = Instant::now() + STATUS_INTERVAL;
        loop {
            while self.queue.is_drained() && self.next <= self.shared.queues.send_queues.published()
            {
                if !self.send_from_log()? {
                    self.send(&Update::SnapshotNeeded)?;
                    self.queue.discard_until_closed();
                    return Ok(());
                }
            }
            self.flush()?;
            let taken = self.queue.items.take(&mut items, Some(status_due));
            let mut should_check = taken == Taken::TimedOut || Instant::now() >= status_due;
            for item in items.drain(..) {
                match item {
                    Outbound::Entries(entries) => self.send_entries(&entries)?,
                    Outbound::Update(update) => self.write_frame(&update_frame(&update)?)?,
                    Outbound::Resend { from } => self.resend(from)?,
                    Outbound::Wake => should_check = true,
                }
            }
            if should_check {
                self.queue.clear_wake();
                if Instant::now() >= status_due
                    || has_changed(&last_status, &status::for_observer(&self.shared))
                {
                    self.offer_relays()?;
                    last_status = self.send_status()?;
                    status_due = Instant::now() + STATUS_INTERVAL;
                }
            }
            if taken == Taken::Closed {
                return Ok(());
            }
        }
    }

    fn send_status(&mut self) -> io::Result<Standing> {
        let current = status::for_observer(&self.shared);
        self.status_sent_at = Instant::now();
        self.send(&Update::Standing(current.clone()))?;
        Ok(current)
    }

    fn offer_relays(&mut self) -> io::Result<()> {
        let observer_count = self.shared.queues.send_queues.count();
        let offers =
            self.shared.queues.send_queues.fanout.lock().offers(self.client.0, observer_count);
        if offers.is_empty() {
            Ok(())
        } else {
            self.write_frame(&update_frame(&Update::Feeders(offers))?)
        }
    }

    fn send(&mut self, update: &Update) -> io::Result<()> {
        self.write_frame(&update_frame(update)?)?;
        self.flush()
    }

    /// Buffers a small frame. Writes a large one in pieces, with urgent updates between them.
    fn write_frame(&mut self, frame: &[u8]) -> io::Result<()> {
        if self.buffer.len() + frame.len() > BUFFER_BYTES {
            self.flush()?;
        }
        if frame.len() > BUFFER_BYTES {
            return self.write_half.clone().write_in_pieces(frame, || self.send_urgent());
        }
        self.buffer.extend_from_slice(frame);
        Ok(())
    }

    /// Sends the updates that must not wait behind entries: a keep-alive ack, and the status if
    /// due.
    fn send_urgent(&mut self) -> io::Result<()> {
        if let Some(ack) = self.queue.take_keep_alive_ack() {
            self.write_half.write(&update_frame(&ack)?)?;
        }
        if self.status_sent_at.elapsed() >= STATUS_INTERVAL {
            self.status_sent_at = Instant::now();
            let update = Update::Standing(status::for_observer(&self.shared));
            self.write_half.write(&update_frame(&update)?)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send_urgent()?;
        if !self.buffer.is_empty() {
            self.write_half.write(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Sends queued entries, first filling any gap before them from the log.
    fn send_entries(&mut self, entries: &EntryFrame) -> io::Result<()> {
        while self.next <= entries.last && self.next != entries.first && self.send_from_log()? {}
        if self.next == entries.first {
            match self.shared.queues.send_queues.relay_digest(self.client, entries) {
                Some(digest) => self
                    .write_frame(&update_frame(&Update::Announced { first: self.next, digest })?)?,
                None => self.write_frame(&entries.frame)?,
            }
            self.next = entries.last + 1;
        }
        self.queue.mark_sent(entries);
        Ok(())
    }

    /// Resends entries from `from`, ahead of anything queued, because writers may be waiting for
    /// the observer to make them visible.
    fn resend(&mut self, from: Zxid) -> io::Result<()> {
        let sent = self.next;
        self.next = sent.min(from);
        while self.next < sent && self.send_from_log()? {}
        Ok(())
    }

    /// Sends the next run of applied entries from the log. Returns `false` if it has been
    /// compacted.
    fn send_from_log(&mut self) -> io::Result<bool> {
        let queues = &self.shared.queues;
        let applied = self.next..queues.send_queues.published() + 1;
        let read = queues.unsynced.read(&*self.shared.services.disk()?, applied, LOG_READ_BYTES);
        let entries = match read {
            Ok(entries) if entries.first().is_some_and(|entry| entry.index == self.next) => entries,
            _ => return Ok(false),
        };
        let Some(entries) = EntryFrame::new(&entries) else { return Ok(false) };
        self.write_frame(&entries.frame)?;
        self.next = entries.last + 1;
        Ok(true)
    }
}

fn has_changed(previous: &Standing, current: &Standing) -> bool {
    (previous.term, previous.leader, previous.quorum)
        != (current.term, current.leader, current.quorum)
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}
