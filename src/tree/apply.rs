//! The entry point of the state machine: deduplicates, authorizes and dispatches commands.

use super::meta::session::DedupResult;
use super::txn::Txn;
use super::{
    Change, Ino, Member, NameKey, Op, Outcome, Proposal, Refusal, Reply, STANDSTILL, Stamp, Tree,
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
        self.access_changes.clear();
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
        let mut txn = Txn::new(self, proposal.session);
        let reply = txn.execute(&proposal.command.op());
        let Txn { changes, session, .. } = txn;
        self.finish_record(session);
        self.cache_result(proposal.session, proposal.sequence, &reply);
        Outcome { reply, changes }
    }
}

impl Txn<'_> {
    /// Checks the feature level, observer restrictions and fences, then runs the command. A command
    /// that consists of others calls this again for each.
    pub fn execute(&mut self, op: &Op<'_>) -> Result<Reply, Refusal> {
        if op.level() > self.tree.level {
            return Err(Refusal::TooNew);
        }
        self.tree.note_command(op);
        self.note_actor(op);

        match self.admit(op)? {
            Some(node) => self.edit_own_strategy(node, |txn| txn.dispatch(op)),
            None => self.dispatch(op),
        }
    }

    /// Checks the rules for who may run a command. Returns the backup node whose strategy an
    /// observer edits with it, if any.
    pub fn admit(&self, op: &Op<'_>) -> Result<Option<Ino>, Refusal> {
        let own_node = self.check_observer(op)?;
        self.check_backup_nodes(op)?;
        self.check_fences(op)?;
        self.check_following(op)?;
        self.check_znode_rules(op)?;
        Ok(own_node)
    }

    fn dispatch(&mut self, op: &Op<'_>) -> Result<Reply, Refusal> {
        match *op {
            Op::OpenSession { host, client, replica, nonce, timeout_ms, seen } => {
                self.open_session((host, client), replica, (nonce, seen), timeout_ms)
            }
            Op::MoveSession { session, nonce, moves, replica } => {
                self.move_session(session, nonce, moves, replica)
            }
            Op::CloseSession => self.close_session(),
            Op::ExpireSessions { sessions } => self.expire_sessions(sessions),
            Op::Create(create) => self.create(create),
            Op::Link { ino, parent, name } => self.link(ino, parent, name),
            Op::Unlink { parent, name } => self.unlink(parent, name),
            Op::RemoveDirectory { parent, name } => self.remove_directory(parent, name),
            Op::Rename { from, name, to, new_name: n, how } => self.rename(from, name, to, n, how),
            Op::Write(write) => self.write(write),
            Op::SetAttributes { ino, set } => self.set_attributes(ino, set),
            Op::Allocate { ino, offset, length, how } => self.allocate(ino, offset, length, how),
            Op::Store(stored) => self.store(stored),
            Op::SetXattr { ino, name, value, how } => self.set_xattr(ino, name, value, how),
            Op::RemoveXattr { ino, name } => self.remove_xattr(ino, name),
            Op::LetGo { inodes } => self.release_orphans(inodes),
            Op::Orphans(ref payload) => self.execute_orphan_command(payload.decode()?),
            Op::Watermark(ref payload) => self.raise_watermark(payload.decode()?),
            Op::Lock(lock) => self.lock(lock),
            Op::Unlock { ino, owner, start, end } => self.unlock(ino, owner, start, end),
            Op::LeaveQueue { ino, waiter } => self.leave_queue(ino, waiter),
            Op::CancelWait { ino, waiter } => self.cancel_wait(ino, waiter),
            Op::JoinQueue { directory, name, ticket, create, wait } => {
                self.join_queue(directory, name, ticket, create, wait)
            }
            Op::DropTicket { directory, ticket } => self.drop_ticket(directory, ticket),
            Op::RecordSnapshot { host, name, size, manifest } => {
                self.record_snapshot(host, name, size, manifest)
            }
            Op::Found { cluster, members, limits, name_key } => {
                self.bootstrap_cluster(cluster, members, limits, name_key)
            }
            Op::Work => self.continue_deferred_work(),
            Op::IssueToken { token, terms } => self.issue_token(token, terms),
            Op::IssueScopedToken(ref payload) => self.issue_scoped_token(payload.decode()?),
            Op::IssueReadToken(ref payload) => self.issue_read_token(payload.decode()?),
            Op::RedeemToken { token, name, joiner } => self.redeem_token(token, name, joiner),
            Op::RevokeToken { token } => self.revoke_token(token),
            Op::SetMembers { members } => self.set_members(members),
            Op::DeclareProgram { replica, program } => self.declare_program(replica, program),
            Op::RaiseLevel { to } => self.raise_level(to),
            Op::Probe { .. } | Op::SkipZxids(_) => Ok(Reply::Done),
            Op::KeepSealed { ino, old, new } => self.set_sealed(ino, old.as_deref(), new),
            Op::AmendSnapshot { host, name, seen, manifest, shows } => {
                self.amend_snapshot((host, name), seen, manifest, shows.as_ref())
            }
            Op::ForgetSnapshot { host, name, seen } => self.drop_manifest(host, name, seen),
            Op::SetLimits { file_bytes: f, tree_bytes: t, inodes } => self.set_limits(f, t, inodes),
            Op::BreakLock { ino } => self.break_lock(ino),
            Op::EndEntry { parent, name, ino } => self.end_named(parent, name, ino),
            Op::EndEphemeral { ino, unrenewed } => self.end_ephemeral(ino, unrenewed),
            Op::AsOwner { users, deed } => self.execute_as_owner(users, deed),
            Op::DropSetId { ino, bits } => self.drop_set_id(ino, bits),
            Op::Znodes(_) | Op::Follow(_) | Op::Graft(_) => self.dispatch_in_session(op),
            Op::Erase(_) | Op::Writer(_) | Op::Publication(_) => self.dispatch_in_session(op),
            Op::Authored(ref payload) => self.execute_authored(payload.decode()?),
            Op::Attributed(ref payload) => self.execute_attributed(payload.decode()?),
            Op::Replace(ref payload) => self.execute_replace(payload.decode()?),
            Op::ConditionalBreak(ref payload) => self.execute_conditional_break(payload.decode()?),
        }
    }

    /// Runs a command with a payload that needs a session. `SessionExpired` precedes `Invalid`.
    fn dispatch_in_session(&mut self, op: &Op<'_>) -> Result<Reply, Refusal> {
        self.live_session()?;

        match op {
            Op::Znodes(payload) => self.execute_znode_command(payload.decode()?),
            Op::Follow(payload) => self.execute_follow(payload.decode()?),
            Op::Graft(payload) => self.execute_graft(payload.decode()?),
            Op::Erase(payload) => self.execute_erase(payload.decode()?),
            Op::Writer(payload) => self.execute_writer(payload.decode()?),
            Op::Publication(payload) => self.execute_publication(payload.decode()?),
            _ => unreachable!("`dispatch` runs the other commands"),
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
            self.set_members(members)?;
        }
        Ok(Reply::Done)
    }

    fn set_members(&mut self, members: &[Member]) -> Result<Reply, Refusal> {
        self.tree.members = members.to_vec();
        self.tree.prune_programs();
        self.emit(Change::Members);
        self.track_members();
        Ok(Reply::Done)
    }
}
