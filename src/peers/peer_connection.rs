//! An authenticated inbound connection from a replica, with the checks that its messages must pass.

use super::handshake::{Hello, Permissions};
use super::identity::Subject;
use super::wire::framed::{Frames, decode, invalid, kind};
use super::{PeerHandler, Shared};
use crate::replica::PeerMessage;
use crate::tree::ReplicaId;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;

/// Maximum messages that a connection's own thread delivers at once. A batch wakes the replica only
/// once.
const BATCH_MAX: usize = 256;

/// An inbound message connection that has completed the handshake.
pub struct PeerConnection {
    frames: Frames,
    subject: Subject,
    hello: Hello,
    permissions: Permissions,
    /// Whether the handler has recorded the peer's incarnation and boot id.
    is_recorded: bool,
}

impl PeerConnection {
    pub fn new(
        mut frames: Frames,
        subject: Subject,
        hello: Hello,
        permissions: Permissions,
    ) -> io::Result<PeerConnection> {
        frames.set_timeout(None)?;
        Ok(PeerConnection { frames, subject, hello, permissions, is_recorded: false })
    }

    pub fn id(&self) -> ReplicaId {
        self.hello.from
    }

    pub fn hello(&self) -> &Hello {
        &self.hello
    }

    pub fn stream(&self) -> &Arc<TcpStream> {
        self.frames.wire().stream()
    }

    /// Blocks until messages arrive, and returns them.
    ///
    /// The first message shows that the peer has accepted the handshake reply, including its own
    /// boot id check. Only then is its boot id recorded.
    pub fn receive(
        &mut self,
        shared: &Shared,
        handler: &dyn PeerHandler,
    ) -> io::Result<Vec<PeerMessage>> {
        let mut messages = Vec::new();
        self.read_message(&mut messages)?;
        while messages.len() < BATCH_MAX && self.frames.has_frame()? {
            self.read_message(&mut messages)?;
        }
        shared.listener.record_activity(&self.hello)?;
        if !self.is_recorded {
            let previous_boot_id = handler.remembered(self.id());
            if previous_boot_id != 0 && previous_boot_id != self.hello.start {
                // The peer restarted before its exit was detected.
                handler.deserted(self.id());
            }
            let recorded = handler.meet(self.id(), self.subject.incarnation, self.hello.start);
            recorded.map_err(io::Error::other)?;
            self.is_recorded = true;
        }
        self.check(shared)?;
        shared.record_message(self.id());
        Ok(messages)
    }

    /// Appends the available messages to `messages` without blocking. They are valid even if an
    /// error is returned. [`PeerConnection::receive`] must have succeeded before.
    pub fn try_receive(
        &mut self,
        shared: &Shared,
        messages: &mut Vec<PeerMessage>,
    ) -> io::Result<()> {
        shared.listener.record_activity(&self.hello)?;
        self.check(shared)?;

        // A connection is also readable when it ends or times out, which is no sign of life.
        let read_result = self.frames.take_in();
        if read_result.is_ok() || self.frames.has_frame()? {
            shared.record_message(self.id());
        }

        while self.frames.has_frame()? {
            self.read_message(messages)?;
        }
        if self.frames.unparsed_bytes() > 0 {
            shared.note_download();
        }
        read_result
    }

    /// Reads one message, and drops it if the peer may not send it.
    fn read_message(&mut self, messages: &mut Vec<PeerMessage>) -> io::Result<()> {
        let (kind, payload) = self.frames.next_frame()?;
        if kind != kind::MESSAGE {
            return Err(invalid(format!("expected a message, got a frame of kind {kind}")));
        }
        let message = decode(payload)?;
        if self.permissions.may_send(&message) {
            messages.push(message);
        }
        Ok(())
    }

    /// Checks that the peer's incarnation is still the member's.
    fn check(&self, shared: &Shared) -> io::Result<()> {
        if !shared.has_current_incarnation(self.id(), &self.subject) {
            let text = format!("{} now has another data directory", self.subject.name);
            return Err(io::Error::other(text));
        }
        Ok(())
    }
}
