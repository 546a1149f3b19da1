//! The gateway: the ZooKeeper server of one host, as a state machine without I/O or a clock.
//!
//! Its host, which is the socket server or the simulator, drives it in a loop:
//!
//! 1. Pass it bytes ([`transport`]) and the cluster's answers ([`Gateway::answer`]).
//! 2. Call [`Gateway::step`] while [`Gateway::has_work`], and when the tree has changed. Call
//!    [`Gateway::tick`] every [`TICK`].
//! 3. Perform the effects from [`Gateway::take_effects`].
//!
//! The host also runs [`Gateway::apply_hook`], which evaluates [`queued_reads`] between entries.
//!
//! A step first delivers the tree's new [`events`], and then gives one connection a [`turn`] on the
//! same tree. An event therefore precedes every response that shows its change.
//!
//! All writes go through one keepfs session, whose lease is also the right to answer reads and
//! pings. The gateway expires the ZooKeeper [`sessions`] attached through it. When the lease ends,
//! all connections close. While the gateway cannot prove its [`presence`], it holds their output.
//! In both cases the reaper expires the sessions that are not resumed.
//!
//! The writes from one pass over the sockets reach the driver as one batch. The driver wakes the
//! gateway once for each batch of answers. A gateway without watches is not woken by other hosts'
//! writes.
//!
//! # Pipelined reads
//!
//! A queued read is evaluated just before its connection's next write is applied. The gateway takes
//! these results together with the tree's events, in log order. It holds each reply until the
//! earlier requests have theirs, and holds later events behind it. Meanwhile no reply carries a
//! later zxid, from which `setWatches` would miss those events.
//!
//! A read is queued only if the estimated size of its reply fits the limits. Otherwise it holds
//! back later writes. If a Raft snapshot skips a queued read's position, the connection closes.
//!
//! # Watches
//!
//! The tree's primitive operations record an event, with path and ACL, for each change of a znode
//! by a client or a mount. A gateway takes all new events before it answers a read, under the same
//! lock, so an event precedes any reply that shows its change. The change feed only wakes the
//! gateway: it names inodes, whose paths may be gone by the time it is read.
//!
//! A host retains 8 MiB of events, and up to 256 MiB of those that its gateway has yet to send. The
//! entry with the most events does not count toward that. When a session ends, its events share the
//! paths of their directories, so they take about as much memory as the znodes' names did.
//!
//! A connection buffers 8 KiB of events. For each further one it keeps a bit, and sends it from the
//! tree's copy when the client has read on (`zookeeper/gateway/backlog.rs`). Its replies wait
//! behind these events. If the host drops one, only that connection closes. If a Raft snapshot
//! replaces the tree, all connections with watches close. Clients then set their watches again.
//!
//! # Sessions of a failed gateway
//!
//! 1. Every 300 ms a gateway sends a *pulse*: a keep-alive and a read barrier. It sends to a client
//!    only while a successful pulse is *valid*: for 1.5 s, or a tenth of the client's timeout if
//!    that is longer (`zookeeper/gateway/presence.rs`).
//! 2. After a second without a keep-alive, the leader records in the tree that the gateway is
//!    *absent*. A gateway that sees this holds its output, and ends the absence with an entry of
//!    its own. A false alarm thus closes no connection.
//! 3. A session expires when the absence has lasted for that validity plus its timeout. The end of
//!    the gateway's keepfs session counts as an absence.
//!
//! A gateway whose pulses are answered too late to be valid still times its sessions. One that has
//! had no answer for the shortest validity among them cannot tell whether a quorum works, and
//! leaves them to the reaper: its pulses carry no keep-alive, it does not end its absence, and
//! handshakes wait. One that has closed its connections gives its sessions up.
//!
//! Every replica counts that time while it has a quorum, and the leader saves the count in the
//! tree. Elections and restarts therefore only pause it. A gateway that starts to serve leaves the
//! sessions of its predecessor to the reaper. The header of `zookeeper/reaper.rs` has the argument
//! for safety.
//!
//! One entry ends a session and deletes 1,000 of its ephemeral znodes. The rest is deferred work
//! (`tree/deferred.rs`), because a longer entry could cost the gateways their leases. For the same
//! reason, sessions expire in rounds of about 2,000 sessions and znodes.
//!
//! # Lock queues
//!
//! Joining a queue walks over none of its contenders. In a directory with the role `lock`, a ticket
//! is found from its alias by bisection, because the numbers in aliases rise along the queue. Only
//! the `getChildren` of a client's recipe is linear, as its reply is.
//!
//! # Kerberos
//!
//! keepfs loads MIT's GSSAPI library at run time, so that one binary builds and runs without it.
//! Verifying a ticket reads the keytab and writes the replay cache. A thread of its own does that,
//! and only the ticket's connection waits.

mod availability;
mod backlog;
mod backup_call;
mod buffer;
mod connection;
mod connections;
mod dispatch;
mod effects;
mod events;
mod handshake;
mod held_output;
mod limits;
mod logins;
mod pipeline;
mod presence;
mod queued_reads;
mod read_only;
mod reads;
mod sessions;
#[cfg(test)]
mod tests;
mod transport;
mod turn;
mod watches;
mod words;
mod writes;

pub(crate) use availability::Announcement;
pub(crate) use effects::{Call, ConnectionId, Effect};
pub(crate) use limits::UNATTACHED_TIMEOUT;
pub(crate) use presence::takeover_wait;
pub(crate) use sessions::expiry_budget;

use super::monitoring::Traffic;
use super::settings::Settings;
use crate::cluster::Answer;
use crate::cluster::pipelining::ApplyHook;
use crate::tree::znodes::{PathBuffer, ZnodeCommand};
use crate::tree::{SessionId, Tree, Zxid};
use crate::util::rules::Rule;
use availability::Availability;
use connections::{Connections, RunQueue};
use effects::{Caller, Outbox};
use parking_lot::Mutex;
use presence::Presence;
use queued_reads::QueuedReads;
use sessions::SessionTimers;
use std::sync::Arc;
use std::time::Duration;
use turn::{CloseReason, Stop, Turn};
use watches::Watches;

/// The interval between calls of [`Gateway::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// The interval between scans for connections that are overdue or stalled.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of sessions that one command expires.
pub(super) const SESSIONS_PER_COMMAND: usize = 100;

/// The state of the host during one call.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub tree: &'a Tree,
    /// The gateway's keepfs session, if its lease is valid now.
    pub lease: Option<SessionId>,
    /// The monotonic time since the gateway started.
    pub now: Duration,
}

/// The state that all connections use in their turns.
#[derive(Default)]
struct Shared {
    settings: Settings,
    /// The keepfs session under which clients are served, if they are.
    serving: Option<SessionId>,
    /// Whether clients that allow it are served without a quorum, in place of `serving`.
    is_read_only: bool,
    /// Whether the gateway's pulses are answered, as of the last step or tick.
    is_attending: bool,
    timers: SessionTimers,
    watches: Watches,
    queued_reads: Arc<Mutex<QueuedReads>>,
    outbox: Outbox,
    paths: PathBuffer,
    limit_hits: crate::cluster::LimitHits,
    traffic: Traffic,
}

/// The ZooKeeper server of one host.
pub(crate) struct Gateway {
    shared: Shared,
    availability: Availability,
    presence: Presence,
    /// The age of its proof at the last step or tick; zero while no sessions are served.
    proof_age: Duration,
    /// The number of unanswered commands that expire sessions.
    expiries_in_flight: usize,
    connections: Connections,
    connections_max: usize,
    /// The connections that may be able to make progress.
    ready: RunQueue,
    /// The connections that wait for room in the outbox.
    throttled: RunQueue,
    /// The last entry whose events were delivered.
    cursor: Zxid,
    /// The time of the last step or tick.
    now: Duration,
    next_scan: Duration,
    next_warning: Duration,
}

impl Gateway {
    /// Creates a gateway. Only a replica that publishes its address has an `announcement`.
    pub fn new(
        settings: Settings,
        announcement: Option<Announcement>,
        connections_max: usize,
    ) -> Gateway {
        let shared = Shared { settings, ..Shared::default() };
        shared.queued_reads.lock().open_exists = shared.settings.open_exists;

        Gateway {
            shared,
            availability: Availability::new(announcement),
            presence: Presence::default(),
            proof_age: Duration::ZERO,
            expiries_in_flight: 0,
            connections: Connections::default(),
            connections_max,
            ready: RunQueue::default(),
            throttled: RunQueue::default(),
            cursor: 0,
            now: Duration::ZERO,
            next_scan: Duration::ZERO,
            next_warning: Duration::ZERO,
        }
    }

    /// Returns the function that the host must call before it applies a proposal to its tree.
    pub fn apply_hook(&self) -> ApplyHook {
        let reads = Arc::clone(&self.shared.queued_reads);
        Arc::new(move |tree, proposal| reads.lock().evaluate_before(tree, proposal))
    }

    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// Returns whether clients can get a session.
    pub fn is_serving(&self) -> bool {
        self.shared.serving.is_some()
    }

    /// Returns whether any client has a watch. If none has, changes can wait for the next tick.
    pub fn has_watches(&self) -> bool {
        !self.shared.watches.is_empty()
    }

    /// Returns whether a connection is due for a [`Gateway::step`].
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.throttled.is_empty() && self.shared.outbox.has_room()
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.shared.outbox.effects)
    }

    /// Takes the cluster's answer to a call.
    pub fn answer(&mut self, call: Call, answer: Answer) {
        match self.shared.outbox.finish(call) {
            Caller::Setup => self.availability.record_answer(&answer),
            Caller::Expiry => self.expiries_in_flight -= 1,
            Caller::Presence => self.presence.record_report(&answer),
            Caller::Pulse { started } => self.presence.record_pulse(started, &answer, self.now),
            Caller::Connection { id, serial } => {
                self.connections.edit(id, |connection| connection.pipeline.answer(serial, answer));
                self.ready.push(id);
            }
        }
    }

    /// Delivers the tree's new events, and gives the next connection its turn.
    pub fn step(&mut self, context: Context<'_>) {
        self.now = context.now;
        self.catch_up(context);
        let unthrottled = if self.shared.outbox.has_room() { self.throttled.pop() } else { None };
        let Some(id) = unthrottled.or_else(|| self.ready.pop()) else { return };
        let (frame_limit, shared) = (self.shared.settings.max_request_bytes, &mut self.shared);
        let stop = self.connections.edit(id, |connection| {
            let was_paused = !connection.wants_input(frame_limit);
            let stop = Turn { id, connection, shared, context, read_bytes: 0.into() }.run();
            if was_paused || connection.output.len() > 0 {
                shared.outbox.effects.push(Effect::Wake(id));
            }
            stop
        });
        match stop {
            Some(Stop::Yielded) => self.ready.push(id),
            Some(Stop::Throttled) => self.throttled.push(id),
            Some(Stop::Close(reason)) => self.close(id, reason),
            Some(Stop::NeedsInput | Stop::Blocked) | None => {}
        }
        self.enforce_buffer_limits();
    }

    /// Runs the timers.
    pub fn tick(&mut self, context: Context<'_>, has_quorum: bool) {
        let now = context.now;
        self.now = now;
        self.availability.record_quorum(has_quorum, now);
        self.availability.set_up(context, &mut self.shared.outbox);
        self.catch_up(context);
        self.retain_events(context);
        self.attend_to_sessions(context, has_quorum);
        if now >= self.next_scan {
            self.next_scan = now + SCAN_INTERVAL;
            let overdue = self.connections.select(|connection| connection.is_overdue(now));
            overdue.into_iter().for_each(|id| self.disconnect(id));
            let stalled =
                self.connections.select(|it| it.is_stalled(now) || it.pipeline.closing().is_some());
            stalled.into_iter().for_each(|id| self.ready.push(id));
        }
    }

    fn attend_to_sessions(&mut self, context: Context<'_>, has_quorum: bool) {
        self.presence.shortest_validity = self.shared.timers.shortest_validity();

        let Some(session) = self.shared.serving else {
            return self.presence.resign(context, &mut self.shared.outbox);
        };
        self.presence.report(session, context, &mut self.shared.outbox);
        let answer_age = self.presence.answer_age(self.now);
        let age = if Rule::SlowGatewayCounts.holds() { answer_age } else { self.proof_age };
        self.shared.timers.count(has_quorum, age, self.now);
        if self.expiries_in_flight > 0 {
            return;
        }

        let silent = self.shared.timers.take_silent(context.tree.znodes());
        for id in silent.iter().filter_map(|silent| silent.connection) {
            self.close(id, CloseReason::SessionGone);
        }
        for chunk in silent.chunks(SESSIONS_PER_COMMAND) {
            let attachments = chunk.iter().map(|silent| silent.attachment).collect();
            let command = ZnodeCommand::ExpireSessions(attachments);
            self.shared.outbox.submit(Caller::Expiry, session, &command);
            self.expiries_in_flight += 1;
        }
    }
}
