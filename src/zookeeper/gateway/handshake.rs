//! The first frame of a connection: it opens or resumes a session, or is a four-letter word.

use super::connection::Phase;
use super::effects::Effect;
use super::limits::HANDSHAKE_BYTES_MAX;
use super::pipeline::Continuation;
use super::turn::{CloseReason, Stop, Turn};
use crate::tree::SessionId;
use crate::tree::znodes::{ZnodeCommand, ZnodeError, ZnodeReply};
use crate::util::rules::Rule;
use crate::zookeeper::protocol::jute::Reader;
use crate::zookeeper::protocol::request::{ConnectRequest, Header};
use crate::zookeeper::protocol::response::ConnectResponse;
use crate::zookeeper::protocol::{LENGTH_BYTES, Password, first_frame};
use crate::zookeeper::settings::Word;
use sha2::{Digest, Sha256};
use std::time::Duration;

impl Turn<'_> {
    /// Starts the handshake at the front of `input`, and returns its frame.
    pub fn start_handshake<'i>(
        &mut self,
        input: &'i [u8],
        password: Password,
        has_caught_up: bool,
    ) -> Result<&'i [u8], Stop> {
        self.require_idle()?;
        if let Some(word) = input.get(..LENGTH_BYTES).and_then(Word::parse) {
            self.connection.phase = Phase::Word;
            self.shared.outbox.effects.push(Effect::Word(self.id, word));
            return Ok(&[]);
        }
        let frame = first_frame(input, HANDSHAKE_BYTES_MAX)?.ok_or(Stop::NeedsInput)?;
        let request = ConnectRequest::decode(&mut Reader::new(frame))?;
        if self.shared.is_read_only && request.allows_read_only == Some(true) {
            let response = self.connect_response(&request, password);
            return self.attach_read_only(&request, response).map(|()| frame);
        }

        self.shared.serving.ok_or(CloseReason::NotServing)?;
        // An attachment would end the gateway's absence, and with it the reaper's count.
        if !self.shared.is_attending {
            let is_given_up = self.connection.has_input_ended;
            return Err(if is_given_up { CloseReason::Finished.into() } else { Stop::Blocked });
        }
        if self.context.tree.is_lost_by_import(request.last_zxid_seen) {
            return Err(CloseReason::AheadOfImport(request.last_zxid_seen).into());
        }

        // A resume needs the session's timeout.
        let is_unknown =
            request.session != SessionId::NONE && self.timeout_of(request.session).is_none();
        if request.last_zxid_seen <= self.context.tree.zxid() && (has_caught_up || !is_unknown) {
            return self.attach(&request, password).map(|()| frame);
        }
        if has_caught_up {
            return Err(CloseReason::AheadOfCluster(request.last_zxid_seen).into());
        }
        let caller = self.enqueue(Header::default(), Continuation::CatchUp)?;
        self.shared.outbox.barrier(caller, 0);
        self.connection.phase = Phase::New { password, has_caught_up: true };
        Err(Stop::Blocked)
    }

    fn timeout_of(&self, session: SessionId) -> Option<u32> {
        self.context.tree.znodes().session(session).map(|state| state.timeout_ms)
    }

    /// Returns the answer that grants the request, still without the id of a new session.
    fn connect_response(
        &self,
        request: &ConnectRequest<'_>,
        new_password: Password,
    ) -> ConnectResponse {
        let settings = &self.shared.settings;
        let timeout_ms = Duration::from_millis(request.timeout_ms.max(0) as u64)
            .clamp(settings.min_session_timeout, settings.max_session_timeout)
            .as_millis() as u32;

        ConnectResponse {
            timeout_ms,
            session: request.session,
            password: secret(request, &new_password).try_into().unwrap_or_default(),
            has_read_only_flag: request.allows_read_only.is_some(),
            is_read_only: false,
        }
    }

    fn attach(&mut self, request: &ConnectRequest<'_>, new_password: Password) -> Result<(), Stop> {
        // A resume never shortens the timeout. The client may have given this handshake up, and
        // rely on what a server with other settings has granted.
        let mut response = self.connect_response(request, new_password);
        let kept = self.timeout_of(request.session).filter(|_| Rule::ResumeKeepsTimeout.holds());
        response.timeout_ms = response.timeout_ms.max(kept.unwrap_or(0));

        let ConnectResponse { session, timeout_ms, .. } = response;
        let caller = self.enqueue(Header::default(), Continuation::Attach(response))?;

        let password = Sha256::digest(secret(request, &new_password)).into();
        let address = self.connection.address.to_string();
        let command = match session {
            SessionId::NONE => ZnodeCommand::OpenSession { password, timeout_ms, address },
            _ => ZnodeCommand::ResumeSession { session, password, timeout_ms, address },
        };
        self.submit(caller, &command)
    }

    pub fn finish_handshake(
        &mut self,
        response: ConnectResponse,
        reply: &ZnodeReply,
    ) -> Result<(), Stop> {
        let (timers, now) = (&mut self.shared.timers, self.context.now);
        match *reply {
            ZnodeReply::Attached(attachment) if timers.touch(attachment, self.id, now) => {
                let response = ConnectResponse { session: attachment.session, ..response };
                self.connection.output.writer().connect_response(&response);
                self.connection.phase = Phase::Attached(attachment);
                self.connection.last_response.time = now;
                self.count_response(self.connection.established);
                Ok(())
            }
            ZnodeReply::Rejected(ZnodeError::SessionExpired) => {
                self.connection.output.writer().connect_response(&response.expired());
                Err(CloseReason::SessionGone.into())
            }
            ZnodeReply::Rejected(error) => Err(CloseReason::Rejected(error.into()).into()),
            _ => Err(CloseReason::SessionGone.into()),
        }
    }
}

/// Returns the password of the session that the client asks for.
fn secret<'a>(request: &ConnectRequest<'a>, new_password: &'a Password) -> &'a [u8] {
    if request.session == SessionId::NONE { new_password } else { request.password }
}
