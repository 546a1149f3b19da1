//! The state that all requests to one host share.

use super::host::Host;
use super::member_view::MemberViewCache;
use super::pools::Pools;
use super::sampler::Samples;
use super::shared_tree::SharedTree;
use parking_lot::Mutex;
use std::sync::Arc;

/// The daemon's place in its lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    /// The mount and all listeners are up.
    Serving,
    Stopping,
}

pub(super) struct State {
    pub host: Host,
    pub phase: Mutex<Phase>,
    pub members: Arc<MemberViewCache>,
    pub pools: Pools,
    pub tree: Arc<SharedTree>,
    pub samples: Arc<Samples>,
}

impl State {
    pub fn new(host: Host) -> State {
        State {
            host,
            phase: Mutex::new(Phase::Starting),
            members: Arc::default(),
            pools: Pools::new(),
            tree: Arc::default(),
            samples: Arc::default(),
        }
    }
}
