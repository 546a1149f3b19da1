//! A simulated ZooKeeper client, which checks the protocol's guarantees on what it receives.
//!
//! All clients pipeline writes and watched reads of `/`, and create numbered znodes.

use crate::sim::check::Checker;
use crate::sim::check::linearizability::Operation;
use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, ZooKeeperCounts, layout};
use crate::tree::znodes::{ANY_VERSION, Namespace, Permissions};
use crate::tree::{SessionId, Tree, Zxid};
use crate::zookeeper::protocol::codes::opcode;
use crate::zookeeper::protocol::jute::{DecodeError, Reader, Writer};
use std::collections::VecDeque;

/// The checker's register for the data of `/`.
const REGISTER: usize = layout::REGISTERS;

const EVENT_XID: i32 = -1;
const PING_XID: i32 = -2;

#[derive(Default)]
pub(crate) struct ZooKeeperClient {
    number: usize,
    /// The timeout that it asks for, in nanoseconds.
    asked_timeout: u64,
    /// The one that it was last granted.
    pub timeout: u64,
    pub session: Option<SessionId>,
    password: Vec<u8>,
    connection: u64,
    pending: VecDeque<Pending>,
    last_xid: i32,
    last_zxid: Zxid,
    /// When the last request that was answered had been sent.
    last_contact: u64,
    /// The latest `mzxid` of `/` that a response has shown.
    seen: Zxid,
    is_watching: bool,
    /// The zxid of the last event on this connection.
    notified: Zxid,
    creations: Vec<Creation>,
}

struct Pending {
    xid: i32,
    sent: u64,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Handshake,
    Ping,
    Set,
    Sync,
    Get { after_sync: bool },
    Create { index: usize },
}

struct Creation {
    path: String,
    connection: u64,
    is_acknowledged: bool,
}

/// Where a client reports what it sees.
pub(crate) struct Findings<'a> {
    pub now: u64,
    pub checker: &'a mut Checker,
    pub counts: &'a mut ZooKeeperCounts,
}

impl Findings<'_> {
    pub fn require(&mut self, holds: bool, violation: &str) {
        if !holds {
            self.checker.violation(self.now, format!("ZooKeeper: {violation}"));
        }
    }
}

impl ZooKeeperClient {
    pub fn new(number: usize, timeout: u64) -> ZooKeeperClient {
        ZooKeeperClient { number, asked_timeout: timeout, timeout, ..ZooKeeperClient::default() }
    }

    /// Abandons the requests of the last connection, and returns the handshake for a new one.
    pub fn connect(&mut self, now: u64) -> Vec<u8> {
        (self.connection, self.is_watching) = (self.connection + 1, false);
        self.notified = 0;
        self.pending = [Pending { xid: 0, sent: now, kind: Kind::Handshake }].into();
        let (mut bytes, session) = (Vec::new(), self.session.unwrap_or(SessionId::NONE));
        Writer::new(&mut bytes).frame(|out| {
            out.int(0).long(self.last_zxid as i64).int((self.asked_timeout / MILLISECOND) as i32);
            out.long(session.0 as i64).buffer(Some(&self.password))
        });
        bytes
    }

    /// Returns how long the oldest request has waited, or `None` if all are answered.
    pub fn waited(&self, now: u64) -> Option<u64> {
        self.pending.front().map(|oldest| now - oldest.sent)
    }

    pub fn ping(&mut self, now: u64) -> Vec<u8> {
        self.pending.push_back(Pending { xid: PING_XID, sent: now, kind: Kind::Ping });

        let mut bytes = Vec::new();
        Writer::new(&mut bytes).frame(|out| out.int(PING_XID).int(opcode::PING));
        bytes
    }

    /// Returns the frames of a random request.
    pub fn request(&mut self, now: u64, rng: &mut Rng) -> Vec<u8> {
        let kinds = match rng.below(8) {
            0 => vec![Kind::Sync, Kind::Get { after_sync: true }],
            1 => vec![Kind::Get { after_sync: false }],
            2 => vec![Kind::Set, Kind::Get { after_sync: false }, Kind::Set],
            3..=4 => vec![Kind::Set],
            _ => vec![Kind::Create { index: self.creations.len() }],
        };
        let mut bytes = Vec::new();
        for kind in kinds {
            self.last_xid += 1;
            self.pending.push_back(Pending { xid: self.last_xid, sent: now, kind });
            Writer::new(&mut bytes).frame(|out| match (kind, out.int(self.last_xid)) {
                (Kind::Create { index }, out) => {
                    let (path, connection) = (format!("/{}.{index}", self.number), self.connection);
                    out.int(opcode::CREATE).string(&path).buffer(None);
                    self.creations.push(Creation { path, connection, is_acknowledged: false });
                    out.int(1)
                        .int(Permissions::ALL.0 as i32)
                        .string("world")
                        .string("anyone")
                        .int(0)
                }
                (Kind::Set, out) => {
                    out.int(opcode::SET_DATA).string("/").buffer(None).int(ANY_VERSION)
                }
                (Kind::Get { .. }, out) => out.int(opcode::EXISTS).string("/").bool(true),
                (Kind::Sync, out) => out.int(opcode::SYNC).string("/"),
                (Kind::Handshake | Kind::Ping, _) => unreachable!("it is not among `kinds`"),
            });
        }
        bytes
    }

    /// Checks whole frames from the server.
    pub fn receive(&mut self, bytes: &[u8], findings: &mut Findings<'_>) {
        let mut frames = Reader::new(bytes);
        while let Ok(Some(frame)) = frames.buffer() {
            let decoded = self.receive_frame(&mut Reader::new(frame), findings);
            findings.require(decoded.is_ok(), "a response is malformed");
        }
    }

    fn receive_frame(
        &mut self,
        frame: &mut Reader<'_>,
        findings: &mut Findings<'_>,
    ) -> Result<(), DecodeError> {
        let xid = frame.int()?;
        if xid == EVENT_XID {
            findings.require(std::mem::take(&mut self.is_watching), "an event has no watch");
            self.notified = frame.long()? as Zxid;
            findings.require(self.notified > self.last_zxid, "an event came after its zxid");
            findings.counts.events += 1;
            return Ok(());
        }
        let Some(Pending { sent, kind, .. }) = self.pending.pop_front().filter(|it| it.xid == xid)
        else {
            findings.require(false, "a response is out of order");
            return Ok(());
        };
        if kind == Kind::Handshake {
            let (timeout_ms, session) = (frame.int()?, SessionId(frame.long()? as u64));
            let session = Some(session).filter(|id| *id != SessionId::NONE);
            findings.require(
                self.session.is_none_or(|own| session == Some(own)),
                "a live session was not resumed",
            );
            findings.counts.resumed += u64::from(self.session.is_some());
            (self.session, self.last_contact) = (session, sent);
            self.timeout = self.asked_timeout.max(timeout_ms as u64 * MILLISECOND);
            self.password = frame.buffer()?.unwrap_or_default().into();
            return Ok(());
        }
        let (zxid, error) = (frame.long()? as Zxid, frame.int()?);
        if error != 0 {
            findings.require(self.session.is_none(), "a request failed in a live session");
            return Ok(());
        }
        if kind == Kind::Ping {
            self.last_contact = sent;
            return Ok(());
        }
        findings.require(zxid >= self.last_zxid, "the zxid went back");
        (self.last_zxid, self.last_contact) = (zxid, sent);
        findings.counts.responses += 1;
        match kind {
            Kind::Create { index } => self.creations[index].is_acknowledged = true,
            Kind::Set | Kind::Get { .. } => {
                let (_czxid, at) = (frame.long()?, frame.long()? as Zxid);
                let write = kind == Kind::Set;
                findings.require(at >= self.seen + u64::from(write), "requests ran out of order");
                findings.require(
                    at == self.seen || !self.is_watching,
                    "a change came before its event",
                );
                findings.require(write || at >= self.notified, "a read is older than an event");
                findings.require(at <= zxid, "a response shows a change after its zxid");
                (self.seen, self.is_watching) = (at, !write);
                if kind != (Kind::Get { after_sync: false }) {
                    let operation = Operation { invoked: sent, answered: findings.now, at, write };
                    findings.checker.register(REGISTER, operation);
                }
            }
            Kind::Sync | Kind::Handshake | Kind::Ping => {}
        }
        Ok(())
    }

    /// Forgets the session if `tree` has ended it, which only its timeout may cause.
    pub fn check_session(&mut self, tree: &Tree, findings: &mut Findings<'_>) {
        let has_ended =
            |id: &mut SessionId| id.0 <= tree.zxid() && tree.znodes().session(*id).is_none();
        if self.session.take_if(has_ended).is_some() {
            // The margin allows for clock drift.
            let is_due = findings.now - self.last_contact >= self.timeout * 97 / 100;
            findings.require(is_due, "a session expired before its timeout");
            findings.counts.expired += 1;
        }
    }

    /// Checks that the creations took effect in order: on each connection a prefix of them, which
    /// includes all that were acknowledged.
    pub fn check_creations(&self, tree: &Tree, findings: &mut Findings<'_>) {
        let (mut last_czxid, mut cut_connection) = (0, None);
        for Creation { path, connection, is_acknowledged } in &self.creations {
            if let Some(znode) = tree.znodes().get(Namespace::Main, path) {
                let in_order =
                    znode.stat().czxid > last_czxid && cut_connection != Some(connection);
                findings.require(in_order, &format!("{path} was created out of order"));
                last_czxid = znode.stat().czxid;
            } else {
                findings.require(!is_acknowledged, &format!("{path} is lost"));
                cut_connection = Some(connection);
            }
        }
    }
}
