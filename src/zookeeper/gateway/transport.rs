//! The gateway's side of the sockets: connections begin, exchange bytes and end.

use super::Gateway;
use super::backlog::Backlog;
use super::buffer::Buffer;
use super::connection::{Connection, Phase};
use super::effects::{ConnectionId, Effect};
use super::presence::{PULSE_VALIDITY_MIN, pulse_validity};
use super::turn::CloseReason;
use crate::zookeeper::auth::Login;
use crate::zookeeper::protocol::Password;
use core::net::SocketAddr;
use std::fmt::Arguments;
use std::time::Duration;

/// The minimum interval between warnings about clients, which could otherwise flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

impl Gateway {
    /// Adds a connection, or returns `None` if there are too many. `password` must be random.
    pub fn connect(
        &mut self,
        address: SocketAddr,
        login: Login,
        password: Password,
    ) -> Option<ConnectionId> {
        let (per_address, total) =
            (self.shared.settings.connections_per_address, self.connections_max);
        if per_address != 0 && self.connections.count_from(address.ip()) >= per_address {
            self.warn(format_args!(
                "refusing ZooKeeper client {address}: its host has {per_address} connections; \
                 raise zookeeper_connections_per_address"
            ));
            return None;
        }
        if self.connections.len() >= total {
            self.warn(format_args!(
                "refusing ZooKeeper client {address}: the limit of {total} connections is reached"
            ));
            return None;
        }
        Some(self.connections.insert(Connection::new(address, login, password, self.now)))
    }

    /// Authenticates a connection with the certificate that its TLS handshake has verified.
    pub fn add_certificate(&mut self, id: ConnectionId, certificate: &[u8]) {
        self.connections.edit(id, |connection| connection.login.add_certificate(certificate));
    }

    /// Returns whether the connection exists, even if it is closing.
    pub fn is_connected(&self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some()
    }

    /// Returns whether the host should read the socket. If not, an [`Effect::Wake`] follows.
    pub fn wants_input(&self, id: ConnectionId) -> bool {
        let frame_limit = self.shared.settings.max_request_bytes;
        self.connections.get(id).is_some_and(|connection| connection.wants_input(frame_limit))
    }

    /// Takes bytes from the client. An empty slice means that no more will follow.
    pub fn receive(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.connections.edit(id, |connection| {
            connection.input.append(bytes);
            connection.has_new_input |= !bytes.is_empty();
            connection.has_input_ended |= bytes.is_empty();
        });
        self.ready.push(id);
        self.enforce_buffer_limits();
    }

    /// Returns the bytes to send, or `None` if the host should close the socket and call
    /// [`Gateway::disconnect`].
    pub fn output(&self, id: ConnectionId) -> Option<&[u8]> {
        let connection = self.connections.get(id)?;
        if self.is_muted(connection) {
            return Some(&[]);
        }

        Some(connection.output.bytes())
            .filter(|bytes| !bytes.is_empty() || !connection.is_closing())
    }

    /// Returns whether a connection's output is held back, because a reaper may be timing its
    /// session.
    fn is_muted(&self, connection: &Connection) -> bool {
        let Phase::Attached(attachment) = connection.phase else { return false };
        let timeout = || self.shared.timers.timeout(attachment.session).unwrap_or_default();
        self.proof_age >= PULSE_VALIDITY_MIN && self.proof_age >= pulse_validity(timeout())
    }

    /// Records that the first `count` bytes of [`Gateway::output`] were sent.
    pub fn sent(&mut self, id: ConnectionId, count: usize) {
        self.connections.edit(id, |connection| {
            if connection.is_output_full() || !connection.backlog.is_empty() {
                self.ready.push(id);
            }
            connection.output.consume(count);

            // A response may have been held back, and the client counts from its arrival.
            if count > 0
                && connection.has_unsent_response
                && let Phase::Attached(attachment) = connection.phase
            {
                connection.has_unsent_response = connection.output.len() > 0;
                self.shared.timers.touch(attachment, id, self.now);
            }
        });
    }

    /// Forgets a connection and its unsent output. Its session lasts until its timeout.
    pub fn disconnect(&mut self, id: ConnectionId) {
        if let Some(from) = self.connections.get(id).and_then(|ended| ended.pipeline.reader()) {
            self.shared.queued_reads.lock().remove(from);
        }

        self.connections.remove(id);
        self.shared.watches.remove_connection(id);
        self.shared.outbox.effects.push(Effect::Wake(id));
    }

    /// Ends a connection after the output that it already has.
    pub(super) fn close(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(connection) = self.connections.get(id).filter(|one| !one.is_closing()) else {
            return;
        };

        // What was held back may describe a session that has expired since.
        let drops_output = self.is_muted(connection)
            && matches!(reason, CloseReason::NotServing | CloseReason::SessionGone);

        let address = connection.address;
        match reason {
            CloseReason::Finished | CloseReason::NotServing | CloseReason::SessionGone => {
                log::debug!("disconnecting ZooKeeper client {address}: {reason}");
            }
            _ => {
                let cause = connection.login.kerberos_error();
                let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                self.warn(format_args!(
                    "disconnecting ZooKeeper client {address}: {reason}{cause}"
                ));
            }
        }
        self.connections.edit(id, |connection| {
            if drops_output {
                connection.output = Buffer::default();
            }

            connection.phase = Phase::Closing { since: self.now };
            connection.backlog = Backlog::default();
        });
        self.shared.watches.remove_connection(id);
        self.shared.outbox.effects.push(Effect::Wake(id));
    }

    pub(super) fn enforce_buffer_limits(&mut self) {
        for id in self.connections.over_limit() {
            self.close(id, CloseReason::BuffersFull);
            self.disconnect(id);
        }
    }

    /// Logs a problem with a client: as a warning, unless one was logged just before.
    pub fn warn(&mut self, message: Arguments<'_>) {
        if self.now < self.next_warning {
            return log::debug!("{message}");
        }
        self.next_warning = self.now + WARNING_INTERVAL;
        log::warn!("{message}");
    }
}
