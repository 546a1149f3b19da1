//! The event loop of the observers' connections.
//!
//! Each iteration first reads the sockets that have input, and passes the requests to the driver.
//! It then gives each connection that has something to send one turn of limited size.

use super::jobs::Jobs;
use super::link::Link;
use super::turn::Turn;
use crate::node::api::status;
use crate::node::send_queue::Signal;
use crate::node::shared::Shared;
use crate::peers::rpc::observer::STATUS_INTERVAL;
use crate::peers::wire::polled::Blocked;
use crate::replica::ClientId;
use crate::util::mailbox::Taken;
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The key of the waker's events. The others have the id of their client.
const WAKER: u64 = u64::MAX;
/// The most sockets that one iteration reads.
const EVENTS_MAX: usize = 256;
/// The shortest time between two searches for observers whose status is due.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The observers that are told of a lost quorum at one time.
const WAVE_OBSERVERS: u32 = 32;
/// The limit on the requests that have arrived in part, from all observers together. The
/// connection with the most is then closed.
const UNPARSED_BYTES_MAX: usize = 256 << 20;

pub(super) struct Poller {
    shared: Arc<Shared>,
    epoll: OwnedFd,
    links: BTreeMap<ClientId, Link>,
    /// When each connection that has something to send gets its turn.
    turns: BTreeMap<ClientId, Instant>,
    /// `None` without connections.
    sweep_at: Option<Instant>,
    unparsed_bytes: usize,
}

impl Poller {
    pub fn new(shared: Arc<Shared>) -> io::Result<Poller> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let waker = &*shared.queues.send_queues.waker;
        epoll::add(&epoll, waker, EventData::new_u64(WAKER), EventFlags::IN)?;

        Ok(Poller {
            shared,
            epoll,
            links: BTreeMap::new(),
            turns: BTreeMap::new(),
            sweep_at: None,
            unparsed_bytes: 0,
        })
    }

    /// Runs until the send queues stop.
    pub fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut jobs = Jobs::default();
        let mut events = Vec::with_capacity(EVENTS_MAX);
        let mut signals = Vec::new();

        while self.wait(&mut events, &mut signals, jobs.due_at()) {
            jobs.observer_count = self.links.len();
            let turn = &mut Turn::new(&shared, &mut jobs);

            events.drain(..).for_each(|event| self.handle_event(turn, event));
            signals.drain(..).for_each(|signal| self.handle_signal(turn, signal));
            turn.send_jobs();

            self.sweep(turn.now);
            self.send_due(turn);
        }

        self.links.keys().for_each(|client| shared.queues.send_queues.close(*client));
    }

    /// Waits for events, signals or a deadline. Returns `false` if the loop must end.
    fn wait(
        &self,
        events: &mut Vec<Event>,
        signals: &mut Vec<Signal>,
        jobs_due_at: Option<Instant>,
    ) -> bool {
        let mailbox = &self.shared.queues.send_queues.signals;
        let deadline = match mailbox.look(signals, true) {
            Taken::Closed => return false,
            Taken::Items => Some(Instant::now()),
            Taken::TimedOut => {
                self.turns.values().copied().chain(self.sweep_at).chain(jobs_due_at).min()
            }
        };

        let timeout = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let timeout = timeout.map(|left| Timespec::try_from(left).expect("a deadline is near"));
        match epoll::wait(&self.epoll, spare_capacity(events), timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("cannot poll the observers' sockets: {error}"),
        }

        if signals.is_empty() {
            mailbox.look(signals, false);
        }
        true
    }

    fn handle_event(&mut self, turn: &mut Turn, Event { flags, data, .. }: Event) {
        if data.u64() == WAKER {
            return self.shared.queues.send_queues.waker.hush();
        }

        let client = ClientId(data.u64());
        if flags.contains(EventFlags::OUT) {
            self.turns.insert(client, turn.now);
        }
        if flags != EventFlags::OUT {
            self.receive(turn, client);
        }
    }

    fn handle_signal(&mut self, turn: &mut Turn, signal: Signal) {
        match signal {
            Signal::Ready(client) => _ = self.turns.insert(client, turn.now),
            Signal::StatusChanged => self.announce_status(turn.now),
            Signal::Shed { kept } => {
                let with_session = self.links.values().filter(|link| link.has_session());
                // One that has returned is the newest, and so leaves last.
                for client in Vec::from_iter(with_session.rev().skip(kept).map(|link| link.client))
                {
                    self.close(turn, client, &io::ErrorKind::UnexpectedEof.into());
                }
            }
            Signal::Superseded(client) if self.links.contains_key(&client) => {
                self.close(turn, client, &io::ErrorKind::UnexpectedEof.into());
            }
            Signal::Superseded(_) => {}
            Signal::Connected(arrival) => {
                self.add(turn, Link::new(turn.shared.next_client(), *arrival));
            }
            Signal::LogRead(result) => {
                if let Some(link) = self.links.get_mut(&result.client) {
                    self.turns.insert(result.client, turn.now);
                    link.finish_read(result);
                }
            }
        }
    }

    /// Brings every status forward. An observer that hears of no quorum soon dials all replicas,
    /// so that news goes out in waves, and an election is over before most have it.
    fn announce_status(&mut self, now: Instant) {
        let has_quorum = status::for_observer(&self.shared).quorum;
        let pause = if has_quorum { Duration::ZERO } else { SWEEP_INTERVAL };

        for (position, link) in (0..).zip(self.links.values_mut()) {
            link.hasten_status(now + pause * (position / WAVE_OBSERVERS));
        }
        self.sweep_at = Some(now);
    }

    fn add(&mut self, turn: &mut Turn, link: Link) {
        let client = link.client;
        let key = EventData::new_u64(client.0);
        if let Err(error) = epoll::add(&self.epoll, link.socket(), key, EventFlags::IN) {
            return link.close(turn, &error.into());
        }

        self.unparsed_bytes += link.unparsed_bytes();
        self.links.insert(client, link);
        self.sweep_at.get_or_insert(turn.now + STATUS_INTERVAL);

        // The handshake may have left input in a buffer.
        self.receive(turn, client);
    }

    fn receive(&mut self, turn: &mut Turn, client: ClientId) {
        let Some(link) = self.links.get_mut(&client) else { return };
        self.unparsed_bytes -= link.unparsed_bytes();
        let received = link.receive(turn);
        self.unparsed_bytes += link.unparsed_bytes();

        if let Err(error) = received {
            self.close(turn, client, &error);
        }
        if self.unparsed_bytes > UNPARSED_BYTES_MAX
            && let Some(largest) = self.links.values().max_by_key(|link| link.unparsed_bytes())
        {
            let cause = format!("incomplete requests exceed {UNPARSED_BYTES_MAX} bytes");
            self.close(turn, largest.client, &io::Error::other(cause));
        }
    }

    /// Gives a turn to the connections whose status is due. One that is blocked thus also notices
    /// its timeout.
    fn sweep(&mut self, now: Instant) {
        if self.sweep_at.take_if(|at| *at <= now).is_none() || self.links.is_empty() {
            return;
        }

        let mut next = now + STATUS_INTERVAL;
        for (client, link) in &self.links {
            match link.status_due() {
                Some(due) if due <= now => _ = self.turns.insert(*client, now),
                Some(due) => next = next.min(due),
                None => {}
            }
        }
        self.sweep_at = Some(next.max(now + SWEEP_INTERVAL));
    }

    fn send_due(&mut self, turn: &mut Turn) {
        let due = self.turns.iter().filter(|(_, at)| **at <= turn.now);
        for client in Vec::from_iter(due.map(|(client, _)| *client)) {
            self.turns.remove(&client);
            if let Err(error) = self.send(turn, client) {
                self.close(turn, client, &error);
            }
        }
    }

    /// Gives a connection its turn, and arranges the next.
    fn send(&mut self, turn: &mut Turn, client: ClientId) -> io::Result<()> {
        let Some(link) = self.links.get_mut(&client) else { return Ok(()) };
        let blocked = link.send(turn)?;
        if let Some(Blocked::Until(at)) = blocked {
            self.turns.insert(client, at);
        }

        let awaits_socket = blocked == Some(Blocked::OnSocket);
        if std::mem::replace(&mut link.awaits_socket, awaits_socket) != awaits_socket {
            let mut flags = EventFlags::IN;
            flags.set(EventFlags::OUT, awaits_socket);
            epoll::modify(&self.epoll, link.socket(), EventData::new_u64(client.0), flags)?;
        }
        Ok(())
    }

    fn close(&mut self, turn: &mut Turn, client: ClientId, cause: &io::Error) {
        let link = self.links.remove(&client).expect("a connection is closed once");
        self.unparsed_bytes -= link.unparsed_bytes();

        // Closing the descriptor would not do this while a forked process has a copy.
        let _ = epoll::delete(&self.epoll, link.socket());
        link.close(turn, cause);
    }
}
