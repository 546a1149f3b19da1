//! The state of one client connection.

use super::backlog::Backlog;
use super::buffer::Buffer;
use super::held_output::HeldOutput;
use super::limits::{
    EVENT_OUTPUT_BYTES, INPUT_PAUSE_BYTES, OUTPUT_PAUSE_BYTES, UNATTACHED_TIMEOUT,
};
use super::pipeline::Pipeline;
use crate::tree::znodes::{Attachment, EventKind, Namespace, PathBuffer, ZnodeEvent};
use crate::tree::{SessionId, Zxid};
use crate::zookeeper::auth::Login;
use crate::zookeeper::backup::{self, BackupLogin};
use crate::zookeeper::monitoring::Traffic;
use crate::zookeeper::protocol::request::Header;
use crate::zookeeper::protocol::response::WatchEvent;
use crate::zookeeper::protocol::{Password, first_frame};
use core::net::SocketAddr;
use sha2::{Digest, Sha256};
use std::time::Duration;

/// The age of the oldest pending request at which pings no longer wait for their turn.
const STALL_TIME: Duration = Duration::from_millis(500);

/// The stages of a connection, in order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Phase {
    /// The handshake is due. `password` is for a new session.
    New {
        password: Password,
        has_caught_up: bool,
    },
    /// The host is answering a four-letter word.
    Word,
    Attached(Attachment),
    /// In place of `Attached`, the client reads without a quorum. Silence for `timeout` ends that.
    ReadOnly {
        session: SessionId,
        timeout: Duration,
    },
    /// The client has asked to close its session, and later requests are ignored.
    Leaving,
    /// The connection ends when its output is sent.
    Closing {
        since: Duration,
    },
}

impl Phase {
    /// Returns the session in which requests are started. A read-only one has no epoch.
    pub fn attachment(self) -> Option<Attachment> {
        match self {
            Phase::Attached(attachment) => Some(attachment),
            Phase::ReadOnly { session, .. } => Some(Attachment { session, epoch: 0 }),
            _ => None,
        }
    }
}

/// The latest response on a connection.
#[derive(Clone, Copy, Default)]
pub(super) struct LastResponse {
    pub header: Header,
    pub zxid: Zxid,
    pub time: Duration,
}

pub(super) struct Connection {
    pub address: SocketAddr,
    pub established: Duration,
    pub login: Login,
    pub backup_login: Option<Box<BackupLogin>>,
    pub sasl_nonce: [u8; 16],
    pub phase: Phase,
    pub input: Buffer,
    /// Whether input has arrived since the connection's last turn.
    pub has_new_input: bool,
    pub has_input_ended: bool,
    pub output: Buffer,
    /// Whether `output` holds a response, and not only events.
    pub has_unsent_response: bool,
    pub held: HeldOutput,
    pub backlog: Backlog,
    pub pipeline: Pipeline,
    /// The number of requests that the connection has put into the log.
    pub next_sequence: u64,
    pub last_response: LastResponse,
    pub traffic: Traffic,
}

impl Connection {
    pub fn new(address: SocketAddr, login: Login, password: Password, now: Duration) -> Connection {
        let derived = Sha256::new_with_prefix("SASL nonce").chain_update(password).finalize();
        Connection {
            address,
            established: now,
            login,
            backup_login: None,
            sasl_nonce: std::array::from_fn(|index| derived[index]),
            phase: Phase::New { password, has_caught_up: false },
            input: Buffer::default(),
            has_new_input: false,
            has_input_ended: false,
            output: Buffer::default(),
            has_unsent_response: false,
            held: HeldOutput::default(),
            backlog: Backlog::default(),
            pipeline: Pipeline::default(),
            next_sequence: 0,
            last_response: LastResponse::default(),
            traffic: Traffic::default(),
        }
    }

    pub fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing { .. })
    }

    /// Returns whether the client must read before more of its requests are started.
    pub fn is_output_full(&self) -> bool {
        self.output.len() >= OUTPUT_PAUSE_BYTES
    }

    pub fn buffered_bytes(&self) -> usize {
        self.input.len() + self.output.len() + self.held.bytes() + self.backlog.bytes()
    }

    /// Returns whether the socket should be read, given the maximum length of a frame.
    pub fn wants_input(&self, frame_limit: usize) -> bool {
        let needs_more = || first_frame(self.input.bytes(), frame_limit) == Ok(None);
        !self.has_input_ended && (self.input.len() < INPUT_PAUSE_BYTES || needs_more())
    }

    /// Returns whether the connection has spent too long without a session.
    pub fn is_overdue(&self, now: Duration) -> bool {
        match self.phase {
            Phase::New { .. } | Phase::Word => now >= self.established + UNATTACHED_TIMEOUT,
            Phase::ReadOnly { timeout, .. } => now >= self.last_response.time + timeout,
            Phase::Closing { since } => now >= since + UNATTACHED_TIMEOUT,
            Phase::Attached(_) | Phase::Leaving => false,
        }
    }

    /// Returns whether a slow request holds up the client's later ones.
    pub fn is_stalled(&self, now: Duration) -> bool {
        matches!(self.phase, Phase::Attached(_))
            && !self.pipeline.starts_with_read()
            && self.pipeline.oldest().is_some_and(|oldest| now >= oldest.started + STALL_TIME)
    }

    /// Returns whether an event must wait for a held response that does not show its change.
    pub fn holds_back(&self, event: &ZnodeEvent) -> bool {
        self.held.oldest_zxid().is_some_and(|seen| seen < event.zxid)
    }

    pub fn has_room_for_event(&self) -> bool {
        self.output.len() < EVENT_OUTPUT_BYTES
    }

    /// Adds the change of a znode to the output.
    pub fn send_event(&mut self, event: &ZnodeEvent, paths: &mut PathBuffer, total: &mut Traffic) {
        let EventKind::Changed { change, namespace, ref path, .. } = event.kind else {
            unreachable!("only the change of a znode fires a watch");
        };

        let path = paths.spell(path);
        let in_lock = (namespace == Namespace::BackupLock).then(|| backup::lock_path(path));
        let path = in_lock.as_deref().unwrap_or(path);
        self.notify(WatchEvent { change, path, zxid: Some(event.zxid) }, total);
    }

    /// Adds a watch event to the output, and counts it here and in `total`.
    pub fn notify(&mut self, event: WatchEvent<'_>, total: &mut Traffic) {
        self.output.writer().event(event);

        self.traffic.sent += 1;
        total.sent += 1;
    }
}
