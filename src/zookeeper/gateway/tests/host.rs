//! A host for one gateway, which commits its commands when the test says so.

use crate::cluster::Answer;
use crate::tree::znodes::tests::fixture::Fixture;
use crate::tree::{Proposal, Reply, SessionId, Zxid};
use crate::zookeeper::auth::Authenticator;
use crate::zookeeper::gateway::effects::Caller;
use crate::zookeeper::gateway::{Call, ConnectionId, Context, Effect, Gateway, TICK};
use crate::zookeeper::protocol::jute::{Reader, Writer};
use crate::zookeeper::settings::Settings;
use core::net::SocketAddr;
use std::collections::VecDeque;
use std::time::Duration;

pub(super) use crate::zookeeper::protocol::codes::{ErrorCode, opcode::*};
pub(super) use crate::zookeeper::protocol::tests::{create, multi, read, request, set};

/// The xid of a watch event.
pub const EVENT: i32 = -1;
pub const CONNECTIONS_MAX: usize = 100;
const PASSWORD: [u8; 16] = [5; 16];

pub struct Host {
    pub cluster: Fixture,
    pub gateway: Gateway,
    pub lease: Option<SessionId>,
    pub has_quorum: bool,
    pub answers_pulses: bool,
    pub pulse_delay: Duration,
    /// The pulses whose answers are on their way, with the time of arrival.
    pub pulses: VecDeque<(Duration, Call)>,
    pub keep_alives: usize,
    /// If not, entries take effect as they do through a Raft snapshot.
    pub runs_hook: bool,
    pub now: Duration,
}

/// A response or an event.
pub struct Received {
    pub xid: i32,
    pub zxid: Zxid,
    pub error: i32,
    pub body: Vec<u8>,
}

impl Host {
    pub fn new() -> Host {
        let cluster = Fixture::new().at_level_4();
        let gateway = Gateway::new(Settings::default(), None, CONNECTIONS_MAX);
        let lease = Some(cluster.gateway);
        Host {
            cluster,
            gateway,
            lease,
            has_quorum: true,
            answers_pulses: true,
            pulse_delay: Duration::ZERO,
            pulses: VecDeque::new(),
            keep_alives: 0,
            runs_hook: true,
            now: Duration::ZERO,
        }
    }

    pub fn dial(&mut self, from: u8) -> Option<ConnectionId> {
        let address = SocketAddr::from(([127, 0, 0, from], 4000));
        self.gateway.connect(address, Authenticator::default().connect(address.ip()), PASSWORD)
    }

    /// Dials, and asks for a session with a timeout of four seconds.
    pub fn greet(&mut self, session: SessionId, seen: Zxid) -> ConnectionId {
        let (id, mut frame) = (self.dial(1).unwrap(), Vec::new());
        let mut out = Writer::new(&mut frame);
        out.int(0).long(seen as i64).int(4000).long(session.0 as i64).buffer(Some(&PASSWORD));
        self.send(id, &[frame]);
        id
    }

    /// Returns a connection with a new session.
    pub fn open(&mut self) -> (ConnectionId, SessionId) {
        let id = self.greet(SessionId::NONE, 0);
        (id, self.finish_handshake(id))
    }

    pub fn finish_handshake(&mut self, id: ConnectionId) -> SessionId {
        self.settle();
        SessionId(Reader::new(&self.frames(id)[0][8..]).long().unwrap() as u64)
    }

    pub fn send(&mut self, id: ConnectionId, frames: &[Vec<u8>]) {
        let mut bytes = Vec::new();
        frames.iter().fold(&mut Writer::new(&mut bytes), |out, frame| out.buffer(Some(frame)));
        self.gateway.receive(id, &bytes);
    }

    /// Steps the gateway until it is idle, and returns its commands and barriers.
    pub fn propose(&mut self) -> Vec<Effect> {
        let context = Context { tree: &self.cluster.tree, lease: self.lease, now: self.now };
        let mut proposed = Vec::new();
        let mut has_news = true;
        while std::mem::take(&mut has_news) {
            self.gateway.step(context);
            while self.gateway.has_work() {
                self.gateway.step(context);
            }

            for effect in self.gateway.take_effects() {
                self.keep_alives += usize::from(matches!(effect, Effect::Pulse(_)));
                match effect {
                    Effect::Pulse(call) | Effect::Barrier(call)
                        if matches!(call.caller, Caller::Pulse { .. }) =>
                    {
                        let is_answered = self.has_quorum && self.answers_pulses;
                        let arrival = self.now + self.pulse_delay;
                        self.pulses.extend(is_answered.then_some((arrival, call)));
                    }
                    Effect::Submit { .. } | Effect::Barrier(_) => proposed.push(effect),
                    _ => {}
                }
            }

            while self.pulses.front().is_some_and(|(arrival, _)| *arrival <= self.now) {
                let (_, call) = self.pulses.pop_front().unwrap();
                self.gateway.answer(call, Ok(Reply::Done));
                has_news = true;
            }
        }
        proposed
    }

    /// Performs an effect from [`Host::propose`], and returns its answer.
    pub fn apply(&mut self, effect: Effect) -> (Call, Answer) {
        match effect {
            Effect::Submit { session, command, call } => {
                let proposal = Proposal { session, sequence: 0, acknowledged: 0, command };
                if self.runs_hook {
                    self.gateway.apply_hook()(&self.cluster.tree, &proposal);
                }
                (call, Ok(self.cluster.apply(session, proposal.command).unwrap()))
            }
            Effect::Barrier(call) => (call, Ok(Reply::Done)),
            _ => panic!("the effect is not for the cluster"),
        }
    }

    /// Steps the gateway until it is idle, applies its commands, and returns their answers.
    pub fn commit(&mut self) -> Vec<(Call, Answer)> {
        self.propose().into_iter().map(|effect| self.apply(effect)).collect()
    }

    pub fn answer(&mut self, answers: impl IntoIterator<Item = (Call, Answer)>) {
        answers.into_iter().for_each(|(call, answer)| self.gateway.answer(call, answer));
    }

    /// Commits and answers until nothing is left to do.
    pub fn settle(&mut self) {
        loop {
            let answers = self.commit();
            if answers.is_empty() {
                return;
            }
            self.answer(answers);
        }
    }

    pub fn wait(&mut self, milliseconds: u64) {
        let end = self.now + Duration::from_millis(milliseconds);
        while self.now < end {
            self.now += TICK;
            let context = Context { tree: &self.cluster.tree, lease: self.lease, now: self.now };
            self.gateway.tick(context, self.has_quorum);
            self.settle();
        }
    }

    pub fn frames(&mut self, id: ConnectionId) -> Vec<Vec<u8>> {
        let output = self.gateway.output(id).unwrap_or_default().to_vec();
        self.gateway.sent(id, output.len());
        let mut reader = Reader::new(&output);
        std::iter::from_fn(|| reader.buffer().ok()?.map(Vec::from)).collect()
    }

    /// Settles, and reads the connection's output.
    pub fn receive(&mut self, id: ConnectionId) -> Vec<Received> {
        self.settle();
        let decode = |frame: Vec<u8>| {
            let mut reader = Reader::new(&frame);
            let xid = reader.int().unwrap();
            let zxid = reader.long().unwrap() as Zxid;
            let error = reader.int().unwrap();
            Received { xid, zxid, error, body: reader.remaining().into() }
        };
        self.frames(id).into_iter().map(decode).collect()
    }

    pub fn xids(&mut self, id: ConnectionId) -> Vec<i32> {
        self.receive(id).iter().map(|received| received.xid).collect()
    }

    /// Sends a request, and returns its response.
    pub fn call(&mut self, id: ConnectionId, frame: Vec<u8>) -> Received {
        self.send(id, &[frame]);
        self.receive(id).pop().unwrap()
    }

    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.gateway.output(id).is_some()
    }

    pub fn is_alive(&self, session: SessionId) -> bool {
        self.cluster.tree.znodes().session(session).is_some()
    }
}

pub fn ping() -> Vec<u8> {
    request(PING, |out| out)
}

pub fn watch_recursively(path: &str) -> Vec<u8> {
    request(ADD_WATCH, |out| out.string(path).int(1))
}
