//! The entry point of the state machine: deduplicates, authorizes and dispatches commands.

use super::meta::session::DedupResult;
use super::txn::Txn;
use super::{
    Change, Command, Ino, Member, NameKey, Outcome, Proposal, Refusal, Reply, STANDSTILL, Stamp,
    Tree, TreeLimits, Zxid, digest,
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
        let reply = txn.execute(&proposal.command);
        let Txn { changes, session, .. } = txn;
        self.finish_record(session);
        self.cache_result(proposal.session, proposal.sequence, &reply);
        Outcome { reply, changes }
    }
}

impl Txn<'_> {
    /// Checks the feature level, observer restrictions and fences, then runs the command. A command
    /// that consists of others calls this again for each.
    pub fn execute(&mut self, command: &Command) -> Result<Reply, Refusal> {
        if command.level() > self.tree.level {
            return Err(Refusal::TooNew);
        }
        self.tree.note_command(command);
        self.note_actor(command);

        match self.admit(command)? {
            Some(node) => self.edit_own_strategy(node, |txn| txn.dispatch(command)),
            None => self.dispatch(command),
        }
    }

    /// Checks the rules for who may run a command. Returns the backup node whose strategy an
    /// observer edits with it, if any.
    pub fn admit(&self, command: &Command) -> Result<Option<Ino>, Refusal> {
        let own_node = self.check_observer(command)?;
        self.check_backup_nodes(command)?;
        self.check_fences(command)?;
        self.check_following(command)?;
        self.check_znode_rules(command)?;
        Ok(own_node)
    }

    fn dispatch(&mut self, command: &Command) -> Result<Reply, Refusal> {
        use Command::*;
        match *command {
            OpenSession { ref host, ref client, replica, nonce, timeout_ms, seen } => {
                self.open_session((host, client), replica, (nonce, seen), timeout_ms)
            }
            MoveSession { session, nonce, moves, replica } => {
                self.move_session(session, nonce, moves, replica)
            }
            CloseSession => self.close_session(),
            ExpireSessions { ref sessions } => self.expire_sessions(sessions),
            Create(ref create) => self.create(create),
            Link { ino, parent, ref name } => self.link(ino, parent, name),
            Unlink { parent, ref name } => self.unlink(parent, name),
            RemoveDirectory { parent, ref name } => self.remove_directory(parent, name),
            Rename { from, ref name, to, new_name: ref n, how } => {
                self.rename(from, name, to, n, how)
            }
            Write(ref write) => self.write(write),
            SetAttributes { ino, ref set } => self.set_attributes(ino, set),
            Allocate { ino, offset, length, how } => self.allocate(ino, offset, length, how),
            Store(ref stored) => self.store(stored),
            SetXattr { ino, ref name, ref value, how } => self.set_xattr(ino, name, value, how),
            RemoveXattr { ino, ref name } => self.remove_xattr(ino, name),
            LetGo { ref inodes } => self.release_orphans(inodes),
            Orphans(ref payload) => self.execute_orphan_command(payload.decode()?),
            Watermark(ref payload) => self.raise_watermark(payload.decode()?),
            Lock(ref lock) => self.lock(lock),
            Unlock { ino, owner, start, end } => self.unlock(ino, owner, start, end),
            LeaveQueue { ino, waiter } => self.leave_queue(ino, waiter),
            CancelWait { ino, waiter } => self.cancel_wait(ino, waiter),
            JoinQueue { directory, ref name, ref ticket, ref create, wait } => {
                self.join_queue(directory, name, ticket, create, wait)
            }
            DropTicket { directory, ticket } => self.drop_ticket(directory, ticket),
            RecordSnapshot { host, ref name, size, ref manifest } => {
                self.record_snapshot(host, name, size, manifest)
            }
            Found { cluster, ref members, limits, name_key } => {
                self.bootstrap_cluster(cluster, members, limits, name_key)
            }
            Work => self.continue_deferred_work(),
            IssueToken { token, ref terms } => self.issue_token(token, terms),
            IssueScopedToken(ref payload) => self.issue_scoped_token(payload.decode()?),
            IssueReadToken(ref payload) => self.issue_read_token(payload.decode()?),
            RedeemToken { token, ref name, joiner } => self.redeem_token(token, name, joiner),
            RevokeToken { token } => self.revoke_token(token),
            SetMembers { ref members } => self.set_members(members),
            DeclareProgram { replica, ref program } => self.declare_program(replica, program),
            RaiseLevel { to } => self.raise_level(to),
            Probe { .. } | SkipZxids(_) => Ok(Reply::Done),
            KeepSealed { ino, ref old, ref new } => self.set_sealed(ino, old.as_deref(), new),
            AmendSnapshot { host, ref name, seen, ref manifest, ref shows } => {
                self.amend_snapshot((host, name), seen, manifest, shows.as_ref())
            }
            ForgetSnapshot { host, ref name, seen } => self.drop_manifest(host, name, seen),
            SetLimits { file_bytes: f, tree_bytes: t, inodes } => self.set_limits(f, t, inodes),
            BreakLock { ino } => self.break_lock(ino),
            EndEntry { parent, ref name, ino } => self.end_named(parent, name, ino),
            EndEphemeral { ino, unrenewed } => self.end_ephemeral(ino, unrenewed),
            AsOwner { ref users, ref deed } => self.execute_as_owner(users, deed),
            DropSetId { ino, bits } => self.drop_set_id(ino, bits),
            Znodes(_) | Follow(_) | Graft(_) => self.dispatch_in_session(command),
            Erase(_) | Writer(_) | Publication(_) => self.dispatch_in_session(command),
            Authored(ref payload) => self.execute_authored(payload.decode()?),
            Attributed(ref payload) => self.execute_attributed(payload.decode()?),
            Replace(ref payload) => self.execute_replace(payload.decode()?),
            ConditionalBreak(ref payload) => self.execute_conditional_break(payload.decode()?),
        }
    }

    /// Runs a command with a payload that needs a session. `SessionExpired` precedes `Invalid`.
    fn dispatch_in_session(&mut self, command: &Command) -> Result<Reply, Refusal> {
        self.live_session()?;

        match command {
            Command::Znodes(payload) => self.execute_znode_command(payload.decode()?),
            Command::Follow(payload) => self.execute_follow(payload.decode()?),
            Command::Graft(payload) => self.execute_graft(payload.decode()?),
            Command::Erase(payload) => self.execute_erase(payload.decode()?),
            Command::Writer(payload) => self.execute_writer(payload.decode()?),
            Command::Publication(payload) => self.execute_publication(payload.decode()?),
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
