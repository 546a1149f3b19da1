//! Graceful shutdown: ends the clients' sessions and transfers leadership, each with a timeout.
//!
//! Leadership can also be transferred earlier, before the caller closes anything that other hosts
//! wait for.

use super::{Driver, clock};
use crate::replica::{Input, Moment, PeerMessage};
use crate::session::signals::Position;
use crossbeam_channel::Sender;
use std::time::{Duration, Instant};

/// The time allowed for the sessions' ends to commit.
const SESSION_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A leadership transfer in progress.
pub(super) struct LeaderTransfer {
    /// The time at which shutdown proceeds even if the transfer has not finished.
    deadline: Instant,
    /// Dropped when the transfer ends, which wakes the caller.
    _on_done: Option<Sender<()>>,
}

/// A shutdown in progress. Sessions end first; then the replica resigns if it is the leader.
pub(super) struct Shutdown {
    /// Ids of the requests that end the sessions.
    closing: Vec<u64>,
    deadline: Instant,
    resigned: bool,
}

impl Driver {
    /// Starts a snapshot if it shortens the next start. Drops `on_done` once none is in progress.
    pub(super) fn prepare_restart(&mut self, on_done: Sender<()>) {
        if self.snapshot_trigger.is_due_before_restart() {
            self.start_snapshot();
        }
        if self.snapshot_trigger.is_busy() {
            self.snapshot_waiters.push(on_done);
        }
    }

    /// Starts transferring leadership. Waiting for the transfer interrupts writes for less time
    /// than an election would.
    pub(super) fn start_leader_transfer(&mut self, now: Moment, on_done: Option<Sender<()>>) {
        let deadline = Instant::now() + self.shared.config.election_timeout;
        self.leader_transfer = Some(LeaderTransfer { deadline, _on_done: on_done });
        self.replica.step(now, Input::Resign);
    }

    /// Starts the shutdown by ending every session that is not kept. Does nothing if it has started
    /// already.
    pub(super) fn start_shutdown(&mut self, now: Moment) {
        if self.shutdown.is_some() {
            return;
        }
        let deadline = Instant::now() + SESSION_CLOSE_TIMEOUT;
        let mut closing = Vec::new();
        for client in self.clients.keys().copied().collect::<Vec<_>>() {
            let id = self.register_request(Box::new(|_| {}));
            self.replica.step(now, Input::EndSession { client, id });
            closing.push(id);
        }
        self.shutdown = Some(Shutdown { closing, deadline, resigned: false });
    }

    /// Completes a finished leadership transfer, and resigns once the sessions have ended or timed
    /// out.
    pub(super) fn advance_shutdown(&mut self, now: Moment) {
        let is_finished = |transfer: &mut LeaderTransfer| {
            let has_resigned = !self.replica.is_resigning() || Instant::now() >= transfer.deadline;
            has_resigned && !self.replica.has_observer_leases(now)
        };
        drop(self.leader_transfer.take_if(is_finished));
        let Some(shutdown) = &mut self.shutdown else { return };
        let is_waiting = shutdown.closing.iter().any(|id| self.pending.contains_key(id));
        let closed = !is_waiting || Instant::now() >= shutdown.deadline;
        if closed && !shutdown.resigned {
            shutdown.resigned = true;
            self.start_leader_transfer(now, None);
        }
    }

    /// Waits until no read lease is left of which the next process would not know. After an orderly
    /// stop of the mounts, none is.
    pub(super) fn outlast_read_leases(&self) {
        std::thread::sleep(Duration::from_nanos(self.replica.read_leases_left(clock::now())));
    }

    /// Reports every zxid as visible to the other members, so that no reply waits for this replica
    /// to time out. It serves no more reads.
    pub(super) fn release_visibility_waits(&self) {
        if let Some((leader, message)) = self.replica.return_read_leases(clock::now()) {
            self.shared.queue(leader, message);
        }

        let members = self.shared.tree.read().members().to_vec();
        for member in members.iter().filter(|member| member.id != self.shared.id) {
            self.shared.queue(member.id, PeerMessage::Visible { zxid: Position::Nowhere.encode() });
        }
        self.shared.services.peers.flush();
    }

    /// Returns whether the shutdown has nothing left to wait for.
    pub(super) fn is_shutdown_complete(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|shutdown| shutdown.resigned)
            && self.leader_transfer.is_none()
    }
}
