//! The limits that a server imposes on its clients.

use crate::util::descriptors;
use std::time::Duration;

/// Bounds on the connections, memory and time that clients can take. The size of a request body is
/// for its handler to limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of open connections. Further ones are closed without a response.
    pub connections: usize,
    /// What the connections count as in the budget of descriptors, which may allow fewer.
    pub kind: descriptors::Kind,
    /// Maximum size of the request line and headers, in bytes. A larger request gets status 431.
    pub header_bytes: usize,
    /// Maximum number of headers. A request with more gets status 431.
    pub headers: usize,
    /// Time limit from the first byte of a request, or of the TLS handshake before it, to the end
    /// of its headers. Also how long a new connection may stay silent.
    pub header_timeout: Duration,
    /// How long a client may stay silent between requests, or stall while it sends or receives a
    /// body. The time that a handler takes does not count.
    pub idle_timeout: Duration,
    /// Maximum bytes discarded from a body that the handler did not read, so that the client
    /// receives the response. If more remain, the connection is closed.
    pub discard_bytes: u64,
}
