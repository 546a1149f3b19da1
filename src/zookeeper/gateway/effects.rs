//! A gateway's output to its host, and the bound on requests that the cluster has not answered.

use super::backup_call::BackupCall;
use super::limits::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX};
use crate::tree::znodes::ZnodeCommand;
use crate::tree::{Command, SessionId};
use crate::zookeeper::auth::TicketCheck;
use crate::zookeeper::settings::Word;
use std::time::Duration;

/// The number of a connection. A gateway never reuses one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnectionId(pub u64);

/// An action for the host. It must perform them in order.
pub(crate) enum Effect {
    /// Submit the command, and pass its answer to [`super::Gateway::answer`].
    Submit { session: SessionId, command: Command, call: Call },
    /// Wait for a read barrier, and pass its answer to [`super::Gateway::answer`].
    Barrier(Call),
    /// Like [`Effect::Barrier`], and also send a keep-alive for the gateway's keepfs session.
    Pulse(Call),
    /// Run a request for `/backup`, and pass its answer to [`super::Gateway::answer`].
    Backup(Box<BackupCall>, Call),
    /// Run the check on another thread, and then pass any success to [`super::Gateway::answer`].
    CheckTicket(TicketCheck, Call),
    /// Pass the answer to a four-letter word to [`super::Gateway::answer_word`].
    Word(ConnectionId, Word),
    /// Serve the socket: the connection has output, accepts input again, or has ended.
    Wake(ConnectionId),
}

/// A request to the cluster. The host must answer each exactly once.
#[derive(Debug)]
pub(crate) struct Call {
    pub(super) caller: Caller,
    bytes: usize,
}

/// The part of the gateway that waits for an answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    Setup,
    Expiry,
    Presence,
    Pulse { started: Duration },
    Connection { id: ConnectionId, serial: u64 },
}

/// The effects that the host has not taken, and the load of unanswered calls.
#[derive(Default)]
pub(super) struct Outbox {
    pub effects: Vec<Effect>,
    in_flight: usize,
    in_flight_bytes: usize,
}

impl Outbox {
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns whether a connection may make another call.
    pub fn has_room(&self) -> bool {
        self.in_flight < IN_FLIGHT_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    pub fn submit(&mut self, caller: Caller, session: SessionId, command: &ZnodeCommand) {
        let command = command.to_command();
        let call = self.begin(caller, command.data_bytes());
        self.effects.push(Effect::Submit { session, command, call });
    }

    /// Requests a read barrier, during which the caller holds `bytes`.
    pub fn barrier(&mut self, caller: Caller, bytes: usize) {
        let call = self.begin(caller, bytes);
        self.effects.push(Effect::Barrier(call));
    }

    /// Requests a pulse. It adds nothing to the load.
    pub fn pulse(&mut self, started: Duration) {
        self.effects.push(Effect::Pulse(Call { caller: Caller::Pulse { started }, bytes: 0 }));
    }

    /// Like [`Outbox::pulse`], without the keep-alive.
    pub fn quiet_pulse(&mut self, started: Duration) {
        self.effects.push(Effect::Barrier(Call { caller: Caller::Pulse { started }, bytes: 0 }));
    }

    pub fn begin(&mut self, caller: Caller, bytes: usize) -> Call {
        self.in_flight += 1;
        self.in_flight_bytes += bytes;
        Call { caller, bytes }
    }

    pub fn finish(&mut self, call: Call) -> Caller {
        if !matches!(call.caller, Caller::Pulse { .. }) {
            self.in_flight -= 1;
            self.in_flight_bytes -= call.bytes;
        }
        call.caller
    }
}
