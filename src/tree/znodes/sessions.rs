//! The sessions of ZooKeeper clients.
//!
//! Unlike a keepfs session, such a session has no lease and holds no files open, and its requests
//! are applied strictly in order. Its gateway's own session makes each of them apply once.
//!
//! The tree also records the *absence* of a gateway, during which the reaper times its sessions.
//! `zookeeper/reaper.rs` explains why that is safe.
//!
//! The tree stores a session's timeout, its gateway, the SHA-256 of its password, and its *epoch*:
//! the entry that opened or last resumed it. Requests and expiries name an epoch, and have no
//! effect once the session has moved on.

use super::event_path::SharedPaths;
use super::events::EventKind;
use super::request::{Attachment, Attendance, PasswordHash, Request, ZnodeError, ZnodeReply};
use super::table::{Absence, ClientSession};
use crate::limits::{NAME_BYTES_MAX, ZOOKEEPER_SESSIONS_MAX};
use crate::tree::level::DEFERRED_EPHEMERALS_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{Ino, SessionId, Zxid};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Txn<'_> {
    /// Attaches a connection at the proposing gateway to the session `resumed`, or to a new one.
    pub(super) fn attach_client(
        &mut self,
        resumed: Option<SessionId>,
        password: PasswordHash,
        timeout_ms: u32,
        address: String,
    ) -> Result<ZnodeReply, ZnodeError> {
        if address.len() > NAME_BYTES_MAX {
            return Err(ZnodeError::BadArguments);
        }
        let (epoch, gateway) = (self.zxid(), self.session);
        let session = resumed.unwrap_or(SessionId(epoch));
        let sessions = &mut self.tree.znodes.sessions;
        let opened = match (resumed, sessions.get(session)) {
            (Some(_), Some(known)) if known.password == password => known.opened,
            (Some(_), _) => return Err(ZnodeError::SessionExpired),
            (None, None) if sessions.len() < ZOOKEEPER_SESSIONS_MAX => self.tree.stamp,
            (None, _) => return Err(ZnodeError::QuotaExceeded),
        };
        let state = ClientSession {
            epoch,
            gateway,
            timeout_ms,
            address,
            opened,
            password,
            next_sequence: 0,
        };
        sessions.insert(session, Arc::new(state));
        // The time for which the gateway was absent must not count against this client.
        self.tree.znodes.absences.remove(&gateway);
        let token = self.tree.scoped_token_of_session(gateway);
        self.tree.tokens.set_of_client(session, token);

        let attachment = Attachment { session, epoch };
        self.record_event(EventKind::Attached(attachment));
        Ok(ZnodeReply::Attached(attachment))
    }

    /// Applies a request if it is the next one of the session's current connection.
    pub(super) fn apply_client_request(
        &mut self,
        from: Attachment,
        sequence: u64,
        request: &Request,
    ) -> Result<ZnodeReply, ZnodeError> {
        let session = self.tree.znodes.sessions.get_mut(from.session);
        let session = Arc::make_mut(session.ok_or(ZnodeError::SessionExpired)?);
        if session.epoch != from.epoch || session.gateway != self.session {
            return Err(ZnodeError::SessionMoved);
        }
        if sequence != session.next_sequence {
            return Err(ZnodeError::OutOfOrder);
        }
        session.next_sequence += 1;
        self.session = from.session;
        Ok(match request {
            Request::Update { namespace, credentials, operations } => {
                self.tree.note_zookeeper_update(credentials, operations);
                self.update_znodes(*namespace, credentials, operations, None)
            }
            Request::UpdateWithinQuotas { credentials, operations } => {
                self.tree.note_zookeeper_update(credentials, operations);
                self.update_within_quotas(credentials, operations)
            }
            Request::Close => {
                self.end_client_session(from);
                ZnodeReply::Done
            }
        })
    }

    /// Ends a session unless it was resumed after `attachment`. As in ZooKeeper, its ephemeral
    /// znodes go in this entry, unless there are so many that this would stall the cluster.
    pub(super) fn end_client_session(&mut self, attachment: Attachment) {
        let defers = self.tree.level >= DEFERRED_EPHEMERALS_LEVEL;
        let budget = if defers { self.tree.work_budget } else { usize::MAX };
        self.end_client_session_within(attachment, budget);
    }

    /// Like [`Txn::end_client_session`], but deletes any number of ephemeral znodes now.
    pub(super) fn end_client_session_at_once(&mut self, attachment: Attachment) {
        self.end_client_session_within(attachment, usize::MAX);
    }

    fn end_client_session_within(&mut self, attachment: Attachment, mut budget: usize) {
        if self.remove_client_session(attachment) {
            self.delete_ephemerals(attachment.session, &mut budget);
        }
    }

    /// Deletes the remaining ephemeral znodes of ended sessions, within `budget`.
    pub fn clean_up_client_sessions(&mut self, budget: &mut usize) {
        while *budget > 0
            && let Some(session) = self.tree.znodes.ending.first().copied()
        {
            self.delete_ephemerals(session, budget);
        }
    }

    /// Returns `false` if the session has ended or was resumed since.
    fn remove_client_session(&mut self, attachment: Attachment) -> bool {
        let Attachment { session, epoch } = attachment;
        if self.tree.znodes().session(session).is_none_or(|known| known.epoch != epoch) {
            return false;
        }

        self.tree.znodes.sessions.remove(session);
        self.tree.tokens.set_of_client(session, None);
        self.record_event(EventKind::SessionEnded(session));
        true
    }

    /// Deletes the oldest ephemeral znodes of an ended session, and defers those beyond `budget`.
    fn delete_ephemerals(&mut self, session: SessionId, budget: &mut usize) {
        let owned: Vec<Ino> = self.tree.znodes.ephemerals_of(session).take(*budget).collect();
        *budget -= owned.len();

        // Only files are deleted, so the paths of directories stay valid.
        self.tree.znodes.events.shared_paths = Some(SharedPaths::default());
        owned.into_iter().for_each(|ino| self.delete_znode(ino));
        self.tree.znodes.events.shared_paths = None;

        if *budget == 0 && self.tree.znodes.ephemeral_count(session) > 0 {
            self.tree.znodes.ending.insert(session);
        } else {
            self.tree.znodes.ending.remove(&session);
        }
    }

    pub(super) fn record_attendance(&mut self, change: Attendance) {
        let absences = &mut self.tree.znodes.absences;
        match change {
            Attendance::Absent { gateway } => self.begin_absence(gateway, 0),
            Attendance::Waited { gateway, since, milliseconds } => {
                if let Some(absence) = absences.get_mut(&gateway).filter(|it| it.since == since) {
                    absence.waited_ms = absence.waited_ms.max(milliseconds);
                }
            }
            Attendance::Expire { gateway, since, sessions } => {
                if absences.get(&gateway).is_some_and(|absence| absence.since == since) {
                    sessions.into_iter().for_each(|session| self.end_client_session(session));
                }
            }
            Attendance::Present { serving_since } => {
                let ended = absences.remove(&self.session);
                self.give_up_sessions(serving_since, ended.map_or(0, |ended| ended.waited_ms));
            }
        }
    }

    /// Begins an absence unless the gateway has one, and drops all that concern no session.
    fn begin_absence(&mut self, gateway: SessionId, waited_ms: u64) {
        let since = self.zxid();
        let table = &mut self.tree.znodes;
        table.absences.entry(gateway).or_insert(Absence { since, waited_ms });

        let in_use: BTreeSet<SessionId> = table.sessions.iter().map(|(_, it)| it.gateway).collect();
        table.absences.retain(|gateway, _| in_use.contains(gateway));
    }

    /// Moves the proposing gateway's sessions that were attached up to `last_epoch` to a gateway
    /// that never existed, and has been absent for `waited_ms`.
    fn give_up_sessions(&mut self, last_epoch: Zxid, waited_ms: u64) {
        // Only the entry that opens a keepfs session gives it its id.
        let nobody = SessionId(self.zxid());
        let sessions = self.tree.znodes().sessions();
        let given_up: Vec<Attachment> = sessions
            .filter(|(_, state)| state.gateway == self.session && state.epoch <= last_epoch)
            .map(|(session, state)| Attachment { session, epoch: state.epoch })
            .collect();

        for attachment in given_up {
            let state = self.tree.znodes.sessions.get_mut(attachment.session);
            Arc::make_mut(state.expect("the session was just listed")).gateway = nobody;
            self.record_event(EventKind::Attached(attachment));
        }
        self.begin_absence(nobody, waited_ms);
    }
}
