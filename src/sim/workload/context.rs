//! The interface between simulated clients and the simulator.

use crate::sim::check::Checker;
use crate::sim::rng::Rng;
use crate::tree::{Command, SessionId, Tree};

/// A client's view of its host during one turn.
pub(crate) struct ClientContext<'a> {
    /// The simulated time, in nanoseconds.
    pub now: u64,
    pub host: usize,
    /// The host's tree.
    pub tree: &'a Tree,
    /// The host's session, unless it is known to be lost.
    pub session: Option<SessionId>,
    /// Whether the host is being removed, in which case its operations may fail.
    pub leaving: bool,
    pub rng: &'a mut Rng,
    pub checker: &'a mut Checker,
    /// The actions that the client takes, in order.
    pub actions: &'a mut Vec<Action>,
}

impl ClientContext<'_> {
    /// Reports a failure other than a rejection, unless the host is being removed.
    pub fn failed(&mut self, message: String) {
        if !self.leaving {
            self.checker.failed(self.now, message);
        }
    }
}

pub(crate) enum Action {
    /// Submits a request to the host's replica. The reply carries `id`.
    Submit { id: u64, request: Request },
    /// Gives the client another turn `after` nanoseconds from now.
    Wake { client: usize, turn: u64, after: u64 },
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// A change in the given session, or in the next one if `None`.
    Change(Option<SessionId>, Command),
    /// Waits until all entries committed before now are applied.
    Barrier,
}
