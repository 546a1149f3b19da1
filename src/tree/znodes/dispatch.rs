//! The entry point of znode commands.

use super::request::{ZnodeCommand, ZnodeError, ZnodeReply};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Refusal, Reply, SessionId};

impl Txn<'_> {
    /// Runs a [`ZnodeCommand`].
    pub fn execute_znode_command(&mut self, command: ZnodeCommand) -> Result<Reply, Refusal> {
        let result = match command {
            // A mount sends this one, and expects an errno.
            ZnodeCommand::Promote { .. } if !self.scope_admits(&command) => {
                return Err(Refusal::Squashed);
            }
            _ if !self.scope_admits(&command) => Err(ZnodeError::NoAuth),
            ZnodeCommand::Enable => self.enable_znodes().map(|()| ZnodeReply::Done),
            _ if !self.tree.znodes().is_enabled() => Err(ZnodeError::NoNode),
            ZnodeCommand::Announce { replica, address } => self.announce(replica, address),
            ZnodeCommand::OpenSession { password, timeout_ms, address } => {
                self.attach_client(None, password, timeout_ms, address)
            }
            ZnodeCommand::ResumeSession { session, password, timeout_ms, address } => {
                self.attach_client(Some(session), password, timeout_ms, address)
            }
            ZnodeCommand::ExpireSessions(sessions) => {
                sessions.into_iter().for_each(|session| self.end_client_session(session));
                Ok(ZnodeReply::Done)
            }
            ZnodeCommand::Request { from, sequence, request } => {
                self.apply_client_request(from, sequence, &request)
            }
            ZnodeCommand::Sweep(candidates) => {
                self.sweep_znodes(&candidates);
                Ok(ZnodeReply::Done)
            }
            ZnodeCommand::Attendance(change) => {
                self.record_attendance(change);
                Ok(ZnodeReply::Done)
            }
            ZnodeCommand::Promote { ino, role } => return self.promote_with_role(ino, &role),
        };
        Ok(result.unwrap_or_else(ZnodeReply::Rejected).to_reply())
    }

    fn sweep_znodes(&mut self, candidates: &[Ino]) {
        for ino in candidates.iter().take(WORK_IN_ONE_ENTRY_MAX) {
            if self.tree.znodes().of(*ino).is_some_and(|view| view.is_due_for_sweep(self.stamp())) {
                self.delete_znode(*ino);
            }
        }
    }

    fn promote_with_role(&mut self, ino: Ino, role: &[u8]) -> Result<Reply, Refusal> {
        if self.tree.znodes().of(ino).ok_or(Refusal::Stale)?.owner() != SessionId::NONE {
            return Err(Refusal::NotADirectory);
        }
        if !self.tree.passes_fences(ino, self.session) {
            return Err(Refusal::Fenced);
        }
        self.check_znode_role(ino, role)?;
        self.check_space(ino, 1, 0)?;
        // In an `ephemeral` directory, the new entry would otherwise belong to the mount.
        self.session = SessionId::NONE;
        let directory = self.promote_znode(ino);
        self.set_role(directory, role)
    }
}
