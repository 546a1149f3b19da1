//! The entry point of the state machine: deduplicates, authorizes and dispatches commands.

use super::extension::Extension;
use super::meta::session::DedupResult;
use super::txn::Txn;
use super::{
    Change, Command, Member, NameKey, Outcome, Proposal, Refusal, Reply, STANDSTILL, Stamp, Tree,
    TreeLimits, Zxid, digest,
};
use crate::limits::FILE_BYTES_MAX;

impl Tree {
    /// Applies the log entry at `zxid` and returns its result and changes.
    ///
    /// An invalid command is rejected with a [`Refusal`]; it never causes a panic.
    ///
    /// If `stamp` is at most [`STANDSTILL`] behind the tree's time, as after a change to a leader
    /// with a slower clock, the tree's time stays unchanged. A larger step back is accepted as the
    /// correction of a wrong clock.
    pub fn apply(&mut self, zxid: Zxid, stamp: Stamp, proposal: &Proposal) -> Outcome {
        self.zxid = zxid;
        let step_back = self.stamp.saturating_sub(stamp);
        self.stamp = if step_back <= STANDSTILL { self.stamp.max(stamp) } else { stamp };
        let outcome = match self.deduplicate(proposal) {
            Ok(DedupResult::New) => self.execute(proposal),
            Ok(DedupResult::Duplicate(reply)) => Outcome { reply, changes: Vec::new() },
            Ok(DedupResult::Abandoned) => {
                Outcome { reply: Err(Refusal::GivenUp), changes: Vec::new() }
            }
            Err(refusal) => Outcome { reply: Err(refusal), changes: Vec::new() },
        };
        self.digest = digest::chain(self.digest, zxid, self.stamp, proposal, &outcome);
        outcome
    }

    /// Turns this tree into the initial state of a new cluster with the given id and members. This
    /// takes the place of one log entry.
    pub fn refound(&mut self, cluster: u128, members: Vec<Member>) {
        self.zxid += 1;
        self.cluster = Some(cluster);
        self.members = members;
        self.prune_programs();
    }

    fn execute(&mut self, proposal: &Proposal) -> Outcome {
        let mut txn = Txn { tree: self, session: proposal.session, changes: Vec::new() };
        let reply = txn.execute(&proposal.command);
        let Txn { changes, session, .. } = txn;
        self.finish_record(session);
        self.cache_result(proposal.session, proposal.sequence, &reply);
        Outcome { reply, changes }
    }
}

impl Txn<'_> {
    /// Checks the feature level, observer restrictions and fences, then runs the command.
    pub fn execute(&mut self, command: &Command) -> Result<Reply, Refusal> {
        if command.level() > self.tree.level {
            return Err(Refusal::TooNew);
        }
        match command.extension() {
            Some((Extension::Authored, encoded)) => return self.execute_authored(encoded),
            Some((Extension::Erase, encoded)) => return self.execute_erase(encoded),
            Some((Extension::Replace, encoded)) => return self.execute_replace(encoded),
            Some((Extension::Break, encoded)) => return self.execute_conditional_break(encoded),
            _ => self.tree.note_command(command),
        }
        let own_node = self.check_observer(command)?;
        if let Some((Extension::Znodes, encoded)) = command.extension() {
            return self.execute_znode_command(encoded);
        }
        if let Some((Extension::Graft, encoded)) = command.extension() {
            return self.execute_graft(encoded);
        }
        self.check_fences(command)?;
        self.check_znode_rules(command)?;
        match own_node {
            Some(node) => self.edit_own_strategy(node, |txn| txn.dispatch(command)),
            None => self.dispatch(command),
        }
    }

    fn dispatch(&mut self, command: &Command) -> Result<Reply, Refusal> {
        match command {
            Command::OpenSession { host, client, replica, nonce, timeout_ms, seen } => {
                self.open_session((host, client), *replica, (*nonce, *seen), *timeout_ms)
            }
            Command::MoveSession { session, nonce, moves, replica } => {
                self.move_session(*session, *nonce, *moves, *replica)
            }
            Command::CloseSession => self.close_session(),
            Command::ExpireSessions { sessions } => self.expire_sessions(sessions),
            Command::Create(create) => self.create(create),
            Command::Link { ino, parent, name } => self.link(*ino, *parent, name),
            Command::Unlink { parent, name } => self.unlink(*parent, name),
            Command::RemoveDirectory { parent, name } => self.remove_directory(*parent, name),
            Command::Rename { from, name, to, new_name, how } => {
                self.rename(*from, name, *to, new_name, *how)
            }
            Command::Write(write) => self.write(write),
            Command::SetAttributes { ino, set } => self.set_attributes(*ino, set),
            Command::Allocate { ino, offset, length, how } => {
                self.allocate(*ino, *offset, *length, *how)
            }
            Command::Store(stored) => self.store(stored),
            Command::SetXattr { ino, name, value, how } => self.set_xattr(*ino, name, value, *how),
            Command::RemoveXattr { ino, name } => self.remove_xattr(*ino, name),
            Command::LetGo { inodes } => self.release_orphans(inodes),
            Command::Lock(lock) => self.lock(lock),
            Command::Unlock { ino, owner, start, end } => self.unlock(*ino, *owner, *start, *end),
            Command::LeaveQueue { ino, waiter } => self.leave_queue(*ino, *waiter),
            Command::CancelWait { ino, waiter } => self.cancel_wait(*ino, *waiter),
            Command::JoinQueue { directory, name, ticket, create, wait } => {
                self.join_queue(*directory, name, ticket, create, *wait)
            }
            Command::DropTicket { directory, ticket } => self.drop_ticket(*directory, *ticket),
            Command::RecordSnapshot { host, name, size, manifest } => {
                self.record_snapshot(*host, name, *size, manifest)
            }
            Command::Found { cluster, members, limits, name_key } => {
                self.bootstrap_cluster(*cluster, members, *limits, *name_key)
            }
            Command::Work => self.continue_deferred_work(),
            Command::IssueToken { token, terms } => self.issue_token(*token, terms),
            Command::RedeemToken { token, name, joiner } => {
                self.redeem_token(*token, name, *joiner)
            }
            Command::RevokeToken { token } => self.revoke_token(*token),
            Command::SetMembers { members } => {
                self.set_members(members);
                Ok(Reply::Done)
            }
            Command::DeclareProgram { replica, program } => self.declare_program(*replica, program),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::Probe { .. } => Ok(Reply::Done),
            Command::KeepSealed { ino, old, new } => self.set_sealed(*ino, old.as_deref(), new),
            Command::AmendSnapshot { host, name, seen, manifest, shows } => {
                self.amend_snapshot((*host, name), *seen, manifest, shows.as_ref())
            }
            Command::ForgetSnapshot { host, name, seen } => self.drop_manifest(*host, name, *seen),
            Command::SetLimits { file_bytes, tree_bytes, inodes } => {
                self.set_limits(*file_bytes, *tree_bytes, *inodes)
            }
            Command::BreakLock { ino } => self.break_lock(*ino),
            Command::EndEntry { parent, name, ino } => self.end_named(*parent, name, *ino),
            Command::EndEphemeral { ino, unrenewed } => self.end_ephemeral(*ino, *unrenewed),
            Command::AsOwner { users, deed } => self.execute_as_owner(users, deed),
            Command::DropSetId { ino, bits } => self.drop_set_id(*ino, *bits),
        }
    }

    /// Sets the cluster's id, members, limits and cookie key. Only the first call has an effect.
    fn bootstrap_cluster(
        &mut self,
        cluster: u128,
        members: &[Member],
        limits: TreeLimits,
        key: NameKey,
    ) -> Result<Reply, Refusal> {
        if self.tree.cluster.is_none() {
            self.tree.cluster = Some(cluster);
            let file_bytes = limits.file_bytes.min(FILE_BYTES_MAX);
            self.tree.limits = TreeLimits { file_bytes, ..limits };
            self.tree.rekey(key);
            self.set_members(members);
        }
        Ok(Reply::Done)
    }

    fn set_members(&mut self, members: &[Member]) {
        self.tree.members = members.to_vec();
        self.tree.prune_programs();
        self.emit(Change::Members);
        self.track_members();
    }
}
