//! Per-client state that lives outside the replica state machine.

use crate::cluster::Done;
use crate::cluster::session_lease::SessionLease;
use crate::session::{Client, ClientId};
use std::sync::atomic::AtomicU64;

/// The state shared between a client and the driver.
pub struct ClientState {
    pub id: ClientId,
    pub lease: SessionLease,
    /// The highest zxid that the client has made visible. Used only while it subscribes.
    pub visible: AtomicU64,
}

impl ClientState {
    pub fn new(id: ClientId) -> ClientState {
        ClientState { id, lease: SessionLease::default(), visible: AtomicU64::new(0) }
    }
}

/// A client's session and pending requests, in transit between two nodes.
///
/// If it is dropped, the pending requests are never answered.
#[non_exhaustive]
pub struct DetachedClient {
    /// The session state.
    pub client: Client,
    /// The callbacks of the pending requests, indexed by the request ids in `client`.
    pub asked: Vec<Done>,
}
