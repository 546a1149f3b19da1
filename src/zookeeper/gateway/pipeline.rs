//! The requests of one connection that wait for the cluster.
//!
//! Answers arrive in any order, and leave in the order of the requests.

use super::backup_call::ResultSlot;
use super::writes::ResultFormat;
use crate::cluster::Answer;
use crate::tree::znodes::Namespace;
use crate::zookeeper::protocol::request::Header;
use crate::zookeeper::protocol::response::ConnectResponse;
use std::collections::VecDeque;
use std::time::Duration;

/// The remaining work for a request when its answer arrives.
pub(super) enum Continuation {
    /// Retry the handshake, now that the local tree has caught up.
    CatchUp,
    Attach(ConnectResponse),
    Update(ResultFormat, Namespace),
    Backup(ResultSlot),
    Sync {
        path: String,
    },
    CloseSession,
}

/// A request that was passed to the cluster.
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
}

impl Pipeline {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn oldest(&self) -> Option<&Pending> {
        self.slots.front().map(|(pending, _)| pending)
    }

    /// Returns whether a request is pending that no other may run beside.
    pub fn is_exclusive(&self) -> bool {
        self.oldest().is_some_and(|oldest| matches!(oldest.continuation, Continuation::Backup(_)))
    }

    /// Appends a request, and returns its serial number.
    pub fn push(&mut self, pending: Pending) -> u64 {
        self.slots.push_back((pending, None));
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
        }
        Some((pending, answer))
    }
}
