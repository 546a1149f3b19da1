//! The bounds on what clients can make one gateway hold.

use crate::limits::PROPOSALS_IN_FLIGHT_MAX;
use std::time::Duration;

/// The time for a new connection to get a session, and for a closing one to read its last bytes.
pub(crate) const UNATTACHED_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a handshake. Clients send 44 or 45 bytes.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 1024;

/// The requests of one connection that may wait for the cluster. Further ones stay in its input.
pub(super) const PIPELINE_DEPTH_MAX: usize = 1024;
/// The same for all connections together.
pub(super) const IN_FLIGHT_MAX: usize = PROPOSALS_IN_FLIGHT_MAX;
/// The total size of those requests.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// The estimated size of one connection's queued reads and their responses. A further read stays in
/// the input, and holds back later writes.
pub(super) const CONNECTION_QUEUED_READ_BYTES_MAX: usize = 512 << 10;
/// The same for all connections together. It bounds the time that reads add to applying the log.
pub(super) const QUEUED_READ_BYTES_MAX: usize = 8 << 20;
/// The responses in transit to the gateway at which no read may exceed its estimate any more.
pub(super) const EVALUATED_BYTES_MAX: usize = 32 << 20;

/// The buffered input at which a connection is no longer read, once its next frame is complete.
pub(super) const INPUT_PAUSE_BYTES: usize = 64 << 10;
/// The unsent output at which a connection's requests are no longer started.
pub(super) const OUTPUT_PAUSE_BYTES: usize = 256 << 10;
/// The unsent output at which a connection's events wait in its backlog.
pub(super) const EVENT_OUTPUT_BYTES: usize = 8 << 10;
/// The buffered bytes at which a connection is closed.
pub(super) const CONNECTION_BUFFER_BYTES_MAX: usize = 64 << 20;
/// The buffered bytes of all connections at which those with the most are closed.
pub(super) const BUFFER_BYTES_MAX: usize = 256 << 20;
/// The names and data in one response. A `multiRead` could otherwise ask for many gigabytes.
pub(super) const RESPONSE_BYTES_MAX: usize = crate::limits::ZOOKEEPER_RESPONSE_BYTES_MAX;
/// The ACLs of one request, after the scheme `auth` is expanded.
pub(super) const REQUEST_ACL_BYTES_MAX: usize = 4 << 20;

/// The bytes that a watch counts in addition to its path.
pub(super) const WATCH_OVERHEAD_BYTES: usize = 128;
/// The watches of one connection.
pub(super) const CONNECTION_WATCH_BYTES_MAX: usize = 64 << 20;
/// The watches of the connections from one address, so that one host leaves room for the others.
pub(super) const HOST_WATCH_BYTES_MAX: usize = WATCH_BYTES_MAX / 2;
/// The watches of all connections.
pub(super) const WATCH_BYTES_MAX: usize = 512 << 20;
