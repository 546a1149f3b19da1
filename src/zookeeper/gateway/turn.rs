//! One connection's turn: it responds to the requests that have their answers, and then starts
//! those in its input until one has to wait.

use super::buffer::Buffer;
use super::connection::{Connection, LastResponse, Phase};
use super::effects::{Caller, ConnectionId};
use super::pipeline::{Continuation, Pending};
use super::{Context, Shared};
use crate::cluster::{Answer, Failure};
use crate::limits::{ACL_BYTES_MAX, EPHEMERALS_MAX, ZNODE_DEPTH_MAX, ZNODE_PATH_BYTES_MAX};
use crate::tree::Refusal;
use crate::tree::Zxid;
use crate::tree::znodes::{Attachment, ZnodeCommand, ZnodeError, ZnodeReply};
use crate::zookeeper::auth::AuthFailed;
use crate::zookeeper::protocol::codes::{ErrorCode, opcode};
use crate::zookeeper::protocol::jute::{DecodeError, Reader};
use crate::zookeeper::protocol::request::Header;
use crate::zookeeper::protocol::response::{Body, Response};
use crate::zookeeper::protocol::{LENGTH_BYTES, first_frame};
use std::cell::Cell;
use std::time::Duration;

/// The requests that one turn starts. The tree is locked and other connections wait meanwhile.
const REQUESTS_PER_TURN: usize = 256;
/// The bytes read from the tree at which a turn ends early.
const READ_BYTES_PER_TURN: usize = 64 << 10;

/// The reason why a turn ends.
#[derive(Debug, PartialEq)]
pub(super) enum Stop {
    /// The next frame is incomplete.
    NeedsInput,
    /// The connection waits for its own answers, or for its client to read.
    Blocked,
    /// The gateway has too many calls in flight.
    Throttled,
    /// The connection has had its share, and can continue.
    Yielded,
    Close(CloseReason),
}

/// The reason why the gateway ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the client has finished")]
    Finished,
    #[error("this host has no quorum, or is not ready")]
    NotServing,
    #[error("its session has ended or moved")]
    SessionGone,
    #[error("a request failed: {0:?}")]
    Failed(Failure),
    #[error("a request was rejected: {0:?}")]
    Rejected(ErrorCode),
    #[error("its login failed: {0}")]
    LoginFailed(AuthFailed),
    #[error("malformed or oversized frame: {0}; the limit is zookeeper_max_request_size")]
    Malformed(DecodeError),
    #[error("it has seen zxid {0:#x}, which this cluster has not reached; restart the client")]
    AheadOfCluster(Zxid),
    #[error(
        "it has seen ZooKeeper's zxid {0:#x}, which the import lacks; import the newest data \
         again, or accept the loss and restart the client"
    )]
    AheadOfImport(Zxid),
    #[error("this host no longer has the changes that its watches may need")]
    EventsLost,
    #[error("this host no longer has the state that a pipelined read must see")]
    ReadOvertaken,
    #[error("it has too many unread responses or unfinished requests")]
    BuffersFull,
}

impl From<CloseReason> for Stop {
    fn from(reason: CloseReason) -> Stop {
        Stop::Close(reason)
    }
}

impl From<DecodeError> for Stop {
    fn from(error: DecodeError) -> Stop {
        Stop::Close(CloseReason::Malformed(error))
    }
}

/// A connection with access to the rest of the gateway. All events of the tree are delivered.
pub(super) struct Turn<'a> {
    pub id: ConnectionId,
    pub connection: &'a mut Connection,
    pub shared: &'a mut Shared,
    pub context: Context<'a>,
    pub read_bytes: Cell<usize>,
}

impl Turn<'_> {
    pub fn run(&mut self) -> Stop {
        if self.connection.is_closing() {
            return Stop::Blocked;
        }
        let sent_before = self.connection.traffic.sent;
        // Requests borrow from the input while they change the connection.
        let mut input = std::mem::take(&mut self.connection.input);
        let mut unread = input.bytes();
        let stop = self.advance(&mut unread).err().unwrap_or(Stop::Yielded);
        input.consume(input.len() - unread.len());
        let is_stalled = stop == Stop::Blocked && self.connection.is_stalled(self.context.now);
        self.connection.input = if is_stalled { self.answer_pings(input.bytes()) } else { input };

        let connection = &mut *self.connection;
        let is_active =
            std::mem::take(&mut connection.has_new_input) || connection.traffic.sent != sent_before;
        if is_active && let Phase::Attached(attachment) = connection.phase {
            self.shared.timers.touch(attachment, self.id, self.context.now);
        }
        let is_drained = stop == Stop::NeedsInput && connection.pipeline.is_empty();
        if is_drained && connection.has_input_ended { CloseReason::Finished.into() } else { stop }
    }

    fn advance(&mut self, unread: &mut &[u8]) -> Result<(), Stop> {
        loop {
            self.send_backlog()?;
            if self.connection.is_output_full() && self.connection.pipeline.starts_with_read() {
                return Err(Stop::Blocked);
            }

            // A client that has closed its session relies on its ephemeral znodes being gone.
            let znodes = self.context.tree.znodes();
            if self.connection.pipeline.closing().is_some_and(|session| znodes.is_ending(session)) {
                return Err(Stop::Blocked);
            }

            let Some((pending, answer)) = self.connection.pipeline.pop() else { break };
            self.complete(pending, answer)?;
        }

        for _ in 0..REQUESTS_PER_TURN {
            let frame = match self.connection.phase {
                Phase::New { password, has_caught_up } => {
                    self.start_handshake(unread, password, has_caught_up)?
                }
                phase if !self.connection.is_output_full() => {
                    let from = phase.attachment().ok_or(Stop::Blocked)?;
                    let limit = self.shared.settings.max_request_bytes;
                    let frame = first_frame(unread, limit)?.ok_or(Stop::NeedsInput)?;
                    self.start_request(from, frame)?;
                    frame
                }
                _ => return Err(Stop::Blocked),
            };
            *unread = &unread[LENGTH_BYTES + frame.len()..];
            self.count_request();
            if self.read_bytes.get() >= READ_BYTES_PER_TURN {
                break;
            }
        }
        Ok(())
    }

    /// Sends the events that precede the next response. Fails if the client must first read.
    fn send_backlog(&mut self) -> Result<(), Stop> {
        while let Some(number) = self.connection.backlog.first() {
            let event = self.context.tree.znodes().event(number).ok_or(CloseReason::EventsLost)?;
            if self.connection.holds_back(event) {
                break;
            }
            if !self.connection.has_room_for_event() {
                return Err(Stop::Blocked);
            }

            self.connection.send_event(event, &mut self.shared.paths, &mut self.shared.traffic);
            self.connection.backlog.pop();
        }
        Ok(())
    }

    /// Names the limit that can have refused the last of `steps` in a request of `bytes`. The error
    /// alone does not tell it. Quotas have a message of their own.
    fn log_limit(&self, error: ZnodeError, steps: u64, bytes: usize) {
        let tree = self.context.tree;
        let hits = &self.shared.limit_hits;
        let mut usage = tree.usage();
        // A new znode can also turn its parent into a directory.
        usage.inodes += 2 * steps;
        let capacity = tree.user_capacity();
        let is_full = usage.inodes > capacity.inodes || usage.bytes + bytes as u64 > capacity.bytes;
        let ephemerals = match &self.connection.phase {
            Phase::Attached(it) => tree.znodes().ephemeral_count_of(it.session),
            _ => 0,
        };

        match error {
            ZnodeError::BadArguments if bytes as u64 > usage.limits.file_bytes => {
                hits.note(Refusal::FileTooBig, || usage)
            }
            ZnodeError::QuotaExceeded if is_full => hits.note(Refusal::NoSpace, || usage),
            ZnodeError::QuotaExceeded if ephemerals + steps as usize > EPHEMERALS_MAX => hits
                .record(
                    "ephemerals",
                    format!("a session has at most {EPHEMERALS_MAX} ephemeral znodes"),
                ),
            ZnodeError::BadArguments if bytes > 2 * ZNODE_DEPTH_MAX => hits.record(
                "path",
                format!(
                    "a path is invalid, or has more than {ZNODE_PATH_BYTES_MAX} bytes or \
                     {ZNODE_DEPTH_MAX} names"
                ),
            ),
            ZnodeError::InvalidAcl if bytes > ACL_BYTES_MAX => hits.record(
                "acl",
                format!("an ACL is invalid, or has more than {ACL_BYTES_MAX} bytes"),
            ),
            _ => {}
        }
    }

    /// Responds to a request that has its answer. If its outcome is unknown, the connection closes
    /// instead, because an error would tell the client that nothing happened.
    fn complete(&mut self, pending: Pending, answer: Answer) -> Result<(), Stop> {
        let Pending { header, started, continuation } = pending;
        let reply = ZnodeReply::from_reply(&answer.map_err(CloseReason::Failed)?);
        let latest = self.latest_zxid();
        let (zxid, response) = match (continuation, reply) {
            (Continuation::CatchUp, _) => return Ok(()),
            (Continuation::Read(from), _) => return self.complete_read(from, header, started),
            (Continuation::Attach(response), Some(reply)) => {
                return self.finish_handshake(response, &reply);
            }
            (Continuation::TicketCheck, _) => return self.finish_ticket_check(header),
            (Continuation::Sync { path }, _) => (latest, Ok(Body::Path(path, None))),
            (Continuation::Backup(slot), _) => (latest, self.finish_backup_call(header, &slot)),
            (
                Continuation::Update(format, namespace, _),
                Some(ZnodeReply::Updated { zxid, results }),
            ) => (zxid, format.success(results, namespace)),
            (Continuation::Update(format, _, bytes), Some(ZnodeReply::Aborted { step, error })) => {
                self.log_limit(error, step as u64 + 1, bytes);
                (latest, format.failure(step, error.into()))
            }
            (Continuation::CloseSession(_), Some(ZnodeReply::Done)) => {
                self.respond(header, &Ok(Body::Empty));
                return Err(CloseReason::Finished.into());
            }
            (_, Some(ZnodeReply::Rejected(ZnodeError::SessionExpired))) => {
                return Err(self.reject(header, ErrorCode::SessionExpired));
            }
            _ => return Err(CloseReason::SessionGone.into()),
        };
        self.respond_as_of(header, started, zxid, &response);
        Ok(())
    }

    /// Responds to a queued read, and evaluates it first if the apply hook has not.
    fn complete_read(
        &mut self,
        from: Attachment,
        header: Header,
        started: Duration,
    ) -> Result<(), Stop> {
        if let Some(zxid) = self.connection.held.release(&mut self.connection.output) {
            debug_assert!(zxid >= self.connection.last_response.zxid);
            self.connection.last_response = LastResponse { header, zxid, time: self.context.now };
            self.count_response(started);
            return Ok(());
        }

        let read = self.shared.queued_reads.lock().pop(from);
        if !self.context.tree.znodes().is_next(read.before) {
            return Err(CloseReason::ReadOvertaken.into());
        }

        let response = self.read(from.session, read.query, read.target(), read.watch);
        self.respond_as_of(header, started, self.latest_zxid(), &response);
        Ok(())
    }

    /// Returns the highest zxid that a response may carry. A client that restores its watches from
    /// a higher one would miss the events in the backlog.
    fn latest_zxid(&self) -> Zxid {
        let tree = self.context.tree;
        let before = |number| tree.znodes().event(number).map_or(0, |event| event.zxid - 1);
        let sent = self.connection.backlog.first().map_or(tree.zxid(), before);
        self.connection.held.oldest_zxid().map_or(sent, |seen| seen.min(sent))
    }

    /// Answers the pings in `unread` out of turn, so that the client outlasts a slow request.
    /// Returns the other input.
    fn answer_pings(&mut self, mut unread: &[u8]) -> Buffer {
        let mut kept = Buffer::default();
        while let Ok(Some(frame)) = first_frame(unread, self.shared.settings.max_request_bytes) {
            let (framed, rest) = unread.split_at(LENGTH_BYTES + frame.len());
            match Header::decode(&mut Reader::new(frame)) {
                Ok(header) if header.opcode == opcode::PING => {
                    self.count_request();
                    self.respond(header, &Ok(Body::Empty));
                }
                _ => kept.append(framed),
            }
            unread = rest;
        }
        kept.append(unread);
        kept
    }

    /// Fails unless all earlier requests of the connection have their response.
    pub fn require_idle(&self) -> Result<(), Stop> {
        if self.connection.pipeline.is_empty() { Ok(()) } else { Err(Stop::Blocked) }
    }

    /// Adds a request to the pipeline if there is room. The caller must then make one call.
    pub fn enqueue(&mut self, header: Header, continuation: Continuation) -> Result<Caller, Stop> {
        if !self.connection.pipeline.has_room() {
            return Err(Stop::Blocked);
        }
        if !self.shared.outbox.has_room() {
            return Err(Stop::Throttled);
        }
        let pending = Pending { header, started: self.context.now, continuation };
        Ok(Caller::Connection { id: self.id, serial: self.connection.pipeline.push(pending) })
    }

    pub fn submit(&mut self, caller: Caller, command: &ZnodeCommand) -> Result<(), Stop> {
        let session = self.shared.serving.ok_or(CloseReason::NotServing)?;
        self.shared.outbox.submit(caller, session, command);
        Ok(())
    }

    /// Responds with an error that also ends the connection.
    pub fn reject(&mut self, header: Header, error: ErrorCode) -> Stop {
        self.respond(header, &Err(error));
        CloseReason::Rejected(error).into()
    }

    pub fn respond(&mut self, header: Header, response: &Response<'_>) {
        self.respond_as_of(header, self.context.now, self.latest_zxid(), response);
    }

    fn respond_as_of(
        &mut self,
        header: Header,
        started: Duration,
        zxid: Zxid,
        response: &Response<'_>,
    ) {
        let (connection, time) = (&mut *self.connection, self.context.now);
        let zxid = zxid.max(connection.last_response.zxid);
        // Clients authenticate before they restore their watches. A zxid here could make them skip
        // the changes that they have missed.
        let shown = if matches!(header.opcode, opcode::AUTH | opcode::SASL) { 0 } else { zxid };
        connection.output.writer().response(header.xid, shown, response);
        connection.last_response = LastResponse { header, zxid, time };
        self.count_response(started);
    }

    fn count_request(&mut self) {
        self.connection.traffic.received += 1;
        self.shared.traffic.received += 1;
    }

    pub fn count_response(&mut self, started: Duration) {
        self.connection.has_unsent_response = true;
        for traffic in [&mut self.connection.traffic, &mut self.shared.traffic] {
            traffic.sent += 1;
            traffic.latency.record(self.context.now.saturating_sub(started));
        }
    }
}
