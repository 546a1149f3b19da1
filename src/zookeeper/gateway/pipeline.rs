//! The requests of one connection that wait for the cluster, or for earlier requests.
//!
//! Answers arrive in any order, and leave in the order of the requests.

use super::backup_call::ResultSlot;
use super::limits::PIPELINE_DEPTH_MAX;
use super::writes::ResultFormat;
use crate::cluster::Answer;
use crate::tree::znodes::{Attachment, Namespace};
use crate::tree::{Reply, SessionId};
use crate::zookeeper::protocol::request::Header;
use crate::zookeeper::protocol::response::ConnectResponse;
use std::collections::VecDeque;
use std::time::Duration;

/// The remaining work for a request when its answer arrives.
pub(super) enum Continuation {
    /// Retry the handshake, now that the local tree has caught up.
    CatchUp,
    Attach(ConnectResponse),
    /// With the size of the request.
    Update(ResultFormat, Namespace, usize),
    /// Respond to the oldest of the [queued reads](super::queued_reads). It needs no answer.
    Read(Attachment),
    Backup(ResultSlot),
    /// Continue a Kerberos login.
    TicketCheck,
    Sync {
        path: String,
    },
    CloseSession(SessionId),
}

/// A request that has no response yet.
pub(super) struct Pending {
    pub header: Header,
    pub started: Duration,
    pub continuation: Continuation,
}

#[derive(Default)]
pub(super) struct Pipeline {
    slots: VecDeque<(Pending, Option<Answer>)>,
    /// The serial number of the first slot.
    first: u64,
    /// The length of the largest write since the pipeline was last empty.
    pub largest_write: usize,
}

impl Pipeline {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the number of `sync` requests.
    pub fn syncs(&self) -> usize {
        let pending = self.slots.iter().map(|(pending, _)| &pending.continuation);
        pending.filter(|it| matches!(it, Continuation::Sync { .. })).count()
    }

    pub fn oldest(&self) -> Option<&Pending> {
        self.slots.front().map(|(pending, _)| pending)
    }

    /// Returns whether another request may join.
    pub fn has_room(&self) -> bool {
        self.len() < PIPELINE_DEPTH_MAX && !self.is_exclusive()
    }

    pub fn starts_with_read(&self) -> bool {
        self.oldest().is_some_and(|oldest| matches!(oldest.continuation, Continuation::Read(_)))
    }

    /// Returns the session that the oldest request closes, if it does.
    pub fn closing(&self) -> Option<SessionId> {
        match self.oldest()?.continuation {
            Continuation::CloseSession(session) => Some(session),
            _ => None,
        }
    }

    /// Returns the attachment under which reads are queued, if any are pending.
    pub fn reader(&self) -> Option<Attachment> {
        self.slots.iter().find_map(|(pending, _)| match pending.continuation {
            Continuation::Read(from) => Some(from),
            _ => None,
        })
    }

    /// Returns whether a request is pending that no other may run beside.
    fn is_exclusive(&self) -> bool {
        self.oldest().is_some_and(|oldest| {
            matches!(oldest.continuation, Continuation::Backup(_) | Continuation::TicketCheck)
        })
    }

    /// Appends a request, and returns its serial number.
    pub fn push(&mut self, pending: Pending) -> u64 {
        let is_read = matches!(pending.continuation, Continuation::Read(_));
        self.slots.push_back((pending, is_read.then_some(Ok(Reply::Done))));
        self.first + self.slots.len() as u64 - 1
    }

    pub fn answer(&mut self, serial: u64, answer: Answer) {
        self.slots[(serial - self.first) as usize].1 = Some(answer);
    }

    /// Removes the oldest request if it has its answer.
    pub fn pop(&mut self) -> Option<(Pending, Answer)> {
        let answer = self.slots.front_mut()?.1.take()?;
        let (pending, _) = self.slots.pop_front()?;
        self.first += 1;
        if self.slots.is_empty() {
            self.slots.shrink_to_fit();
            self.largest_write = 0;
        }
        Some((pending, answer))
    }
}
