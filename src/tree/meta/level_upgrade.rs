//! The feature level of each command, and the commands that raise the cluster's level.
//!
//! Level 1 is everything that no later level lists.
//!
//! # Level 2
//!
//! - `AsOwner`, `DropSetId`, `LeaveQueue`, `EndEntry` and `Place::Truncated`. At level 1, mounts
//!   send the nearest level 1 command instead.
//! - `RenameHow::Claim`, and one claim on an inode at a time.
//! - Section 9 of a Raft snapshot.
//! - One mount at a time for SQLite's `-shm` file.
//! - A fence requires all bytes of its lock instead of any, and checks all names of a file instead
//!   of 64. It treats clients with one certificate as one host.
//! - A file that exceeds a lowered size limit can be shortened, and modified within its length.
//! - Under `root_squash`, an owner may name the group that an inode already has, and the
//!   set-group-ID bit that a directory already has.
//!
//! # Level 3
//!
//! - Znodes and ZooKeeper sessions. Their commands (`src/tree/znodes/request.rs`) are the bincode
//!   value of a `SetXattr` with the name `zk` on inode 0. The result is the name in a `Created`
//!   reply.
//! - Grafts, which `keepfs tree restore` and `keepfs undo` need. Their edits
//!   (`src/tree/graft/command.rs`) travel in the same way, under the name `graft`.
//! - Commands with their author, under the name `by`, and erasures from the history, under `erase`
//!   (`src/tree/history/commands.rs`).
//! - The console's compare-and-set of a file's content, under `replace`
//!   (`src/tree/ops/replace.rs`).
//! - The break of a lock by its fencing token, under `break` (`src/tree/ops/conditional_break.rs`).
//! - Observers that run backups.
//! - Section 10 of a Raft snapshot, from the first start of a ZooKeeper listener on.
//!
//! # Level 4
//!
//! - Commands with their origin, under `from` (`src/tree/history/origin.rs`), and the guards among
//!   a graft's edits (`src/tree/graft/guard.rs`).
//! - Tokens with a scope, under `token` (`src/tree/meta/tokens.rs`), and the rules for their
//!   sessions (`src/tree/access/scope.rs`). Section 11 of a Raft snapshot, once there is such a
//!   token.
//! - A skip of zxids, under `skip` (`src/tree/recovery.rs`). Its value is the new index. The log
//!   continues there after a snapshot, without this entry and those behind it
//!   (`src/replica/skip.rs`).
//! - An `ip` entry of an ACL with leading zeros, such as `010.0.0.1`, permits writes
//!   (`src/tree/znodes/acl.rs`).
//! - `UpdateWithinQuotas`, a request under `zk` that fails beyond a hard quota
//!   (`src/tree/znodes/quotas.rs`).
//! - The absences of ZooKeeper gateways: `Attendance` under `zk` (`src/tree/znodes/request.rs`),
//!   and a record for each among the znodes of a Raft snapshot.
//! - `Work` deletes the ephemeral znodes of an ended session beyond the first 1,000
//!   (`src/tree/znodes/sessions.rs`). A Raft snapshot has a record for each such session.
//! - The commands that follow a ZooKeeper ensemble, under `follow`
//!   (`src/tree/znodes/follow/command.rs`). Until the cut-over, a last record among a Raft
//!   snapshot's znodes (`src/tree/znodes/following.rs`).
//! - The rules that keep observers out of other hosts' backup nodes
//!   (`src/tree/access/backup_nodes.rs`).
//! - The withdrawal of one replica's client address removes all (`src/tree/znodes/built_in.rs`).
//!
//! # Level 5
//!
//! - Up to 16,384 sessions instead of 4,096 (`src/tree/meta/session.rs`), and 8,192 uses of a token
//!   instead of 64 (`src/tree/meta/tokens.rs`).
//! - Quotas of directories, in the xattr `user.keepfs.quota` (`src/tree/space/quota.rs`). An orphan
//!   lists its quotas in `user.keepfs.charged`. An exceeded quota is the refusal `XattrTooBig`.
//! - ZooKeeper's hard quotas hold for mounts (`src/tree/znodes/mount_quotas.rs`).
//! - Root's reserve, and the limits on locks (`src/tree/space/checks.rs`). A host sends every
//!   command of a user with its author or origin, if the command can have one.
//! - The envelopes `orphans` and `watermark`, by which observers release orphans, and `reader`, a
//!   token with paths to read. Section 12 of a snapshot has the watermarks and the orphans' last
//!   paths.
//! - Images and patches take the place of entries for such a token's hosts, on the wire and in
//!   their cache (`src/tree/projection/record.rs`).
//!
//! # Level 6
//!
//! - The holds of writers, under `writer` (`src/tree/writers/command.rs`), in section 12 of a
//!   snapshot, and in images and patches.
//! - Atomic directories, in the xattr `user.keepfs.atomic`. A new `/zk` has it. There, each write
//!   in place counts as an append.
//! - Publications, under `publish` (`src/tree/graft/publication.rs`).

use crate::tree::level::{
    FIRST_LEVEL, FOLLOW_LEVEL, GRAFT_LEVEL, HISTORY_LEVEL, LEVEL, Level, ORIGIN_LEVEL, Program,
    READ_SCOPE_LEVEL, SCOPE_LEVEL, SKIP_LEVEL, WATERMARK_LEVEL, WRITERS_LEVEL,
};
use crate::tree::txn::Txn;
use crate::tree::{
    Change, Command, Refusal, RenameMode, ReplicaId, Reply, SetAttributes, Tree, Write,
    WritePosition,
};

impl Command {
    /// Returns the feature level that introduced this command. Clusters at a lower level reject it.
    pub fn level(&self) -> Level {
        match self {
            Command::Probe { level } => (*level).max(FIRST_LEVEL),
            Command::Znodes(payload) => payload.level(),
            Command::Follow(_) => FOLLOW_LEVEL,
            Command::Graft(_) => GRAFT_LEVEL,
            Command::SkipZxids(_) => SKIP_LEVEL,
            Command::IssueScopedToken(_) => SCOPE_LEVEL,
            Command::IssueReadToken(_) => READ_SCOPE_LEVEL,
            Command::Orphans(_) | Command::Watermark(_) => WATERMARK_LEVEL,
            Command::Authored(_) | Command::Erase(_) => HISTORY_LEVEL,
            Command::Attributed(_) => ORIGIN_LEVEL,
            Command::Writer(_) | Command::Publication(_) => WRITERS_LEVEL,
            Command::Replace(_) | Command::ConditionalBreak(_) => 3,
            Command::Write(Write { place: WritePosition::Truncated { .. }, .. })
            | Command::AsOwner { .. }
            | Command::DropSetId { .. }
            | Command::Rename { how: RenameMode::Claim(_), .. }
            | Command::EndEntry { .. }
            | Command::LeaveQueue { .. } => 2,
            Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::CloseSession
            | Command::ExpireSessions { .. }
            | Command::Create(_)
            | Command::Link { .. }
            | Command::Unlink { .. }
            | Command::RemoveDirectory { .. }
            | Command::Rename { .. }
            | Command::Write(_)
            | Command::SetAttributes { .. }
            | Command::Allocate { .. }
            | Command::Store(_)
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::LetGo { .. }
            | Command::Lock(_)
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::RecordSnapshot { .. }
            | Command::Found { .. }
            | Command::SetMembers { .. }
            | Command::Work
            | Command::IssueToken { .. }
            | Command::RedeemToken { .. }
            | Command::RevokeToken { .. }
            | Command::DeclareProgram { .. }
            | Command::RaiseLevel { .. }
            | Command::KeepSealed { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::BreakLock { .. }
            | Command::SetLimits { .. }
            | Command::EndEphemeral { .. } => 1,
        }
    }
}

impl Tree {
    /// Returns the cluster's feature level. Commands of a higher level are rejected.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns a new tree at the highest level that this version supports. A cluster's tree starts
    /// at the first level instead, like [`Tree::new`].
    pub fn of_this_level() -> Tree {
        Tree { level: LEVEL, ..Tree::new() }
    }

    /// Returns `command`, or its closest older equivalent if it exceeds the cluster's level.
    pub fn lowered(&self, command: Command) -> Command {
        match command {
            command if command.level() <= self.level => command,
            Command::Write(
                write @ Write { place: WritePosition::Truncated { offset, .. }, .. },
            ) => Command::Write(Write {
                place: WritePosition::Replace(offset.unwrap_or(0)),
                ..write
            }),
            Command::AsOwner { deed, .. } => deed.into(),
            Command::DropSetId { ino, bits } => {
                let mode = self.inodes.get(ino).map(|inode| inode.mode() & !bits);
                Command::SetAttributes { ino, set: SetAttributes { mode, ..Default::default() } }
            }
            Command::LeaveQueue { ino, waiter } => Command::CancelWait { ino, waiter },
            Command::EndEntry { ino, .. } => Command::EndEphemeral { ino, unrenewed: false },
            other => other,
        }
    }

    /// Returns the build that a member has declared, if any.
    pub fn program(&self, member: ReplicaId) -> Option<&Program> {
        self.programs.get(&member)
    }

    /// Returns the highest level that all members support, including unreachable ones.
    pub fn level_of_all(&self) -> Level {
        let supported_level = |id| self.program(id).map_or(FIRST_LEVEL, |program| program.level);
        self.members.iter().map(|member| supported_level(member.id)).min().unwrap_or(FIRST_LEVEL)
    }

    /// Drops the declared builds of former members.
    pub(crate) fn prune_programs(&mut self) {
        let members = &self.members;
        self.programs.retain(|id, _| members.iter().any(|member| member.id == *id));
    }
}

impl Txn<'_> {
    pub fn declare_program(
        &mut self,
        replica: ReplicaId,
        program: &Program,
    ) -> Result<Reply, Refusal> {
        if !self.tree.members.iter().any(|member| member.id == replica) {
            return Err(Refusal::NotFound);
        }
        if !program.is_printable() {
            return Err(Refusal::Invalid);
        }
        self.tree.programs.insert(replica, program.clone());
        self.emit(Change::Programs);
        Ok(Reply::Done)
    }

    /// Raises the cluster's level. Support is checked again here, because a member may have been
    /// downgraded since the leader proposed the entry.
    pub fn raise_level(&mut self, to: Level) -> Result<Reply, Refusal> {
        if to > self.tree.level_of_all() {
            return Err(Refusal::NotPermitted);
        }
        if to > self.tree.level {
            self.tree.level = to;
            self.emit(Change::Level { level: to });
        }
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{
        Create, Ino, Member, NewNode, Newer, Proposal, SQUASH_XATTR, SessionId, XattrMode,
    };

    type Answer = Result<Reply, Refusal>;

    fn apply(tree: &mut Tree, command: Command) -> Answer {
        let (session, sequence, acknowledged) = (SessionId::NONE, 0, 0);
        let proposal = Proposal { session, sequence, acknowledged, command };
        tree.apply(tree.zxid() + 1, 0, &proposal).reply
    }

    fn members(ids: &[u64]) -> Command {
        let member = |id: &u64| Member {
            id: ReplicaId(*id),
            name: format!("n{id}"),
            address: format!("h{id}:1"),
            learner: false,
            incarnation: 1,
        };
        Command::SetMembers { members: ids.iter().map(member).collect() }
    }

    fn declare(tree: &mut Tree, id: u64, level: Level) -> Result<Reply, Refusal> {
        let program = Program { level, version: "1.2.3-rc+4".to_owned() };
        apply(tree, Command::DeclareProgram { replica: ReplicaId(id), program })
    }

    #[test]
    fn the_level_rises_when_all_members_support_it_and_never_falls() {
        let mut tree = Tree::new();
        let raise = |tree: &mut Tree, to| apply(tree, Command::RaiseLevel { to });
        let probe = |tree: &mut Tree, level| apply(tree, Command::Probe { level });
        apply(&mut tree, members(&[1, 2])).unwrap();
        declare(&mut tree, 1, 3).unwrap();
        assert_eq!(
            raise(&mut tree, 2),
            Err(Refusal::NotPermitted),
            "member 2 has not declared a level"
        );
        assert_eq!(probe(&mut tree, 2), Err(Refusal::TooNew));
        declare(&mut tree, 2, 2).unwrap();
        assert_eq!(
            raise(&mut tree, 3),
            Err(Refusal::NotPermitted),
            "member 2 does not support level 3"
        );
        assert_eq!((raise(&mut tree, 2), tree.level()), (Ok(Reply::Done), 2));
        assert_eq!(probe(&mut tree, 2), Ok(Reply::Done));
        assert_eq!(probe(&mut tree, 3), Err(Refusal::TooNew));
        assert_eq!((raise(&mut tree, 1), tree.level()), (Ok(Reply::Done), 2));
        // Removed members no longer count. New members count as level 1 until they declare.
        apply(&mut tree, members(&[1])).unwrap();
        assert_eq!((tree.level_of_all(), tree.program(ReplicaId(2))), (3, None));
        apply(&mut tree, members(&[1, 9])).unwrap();
        assert_eq!((tree.level_of_all(), tree.level()), (1, 2));
    }

    /// Opens a session for the client `name` and returns a function that applies commands in it.
    fn client(tree: &mut Tree, name: &str) -> impl Fn(&mut Tree, Command) -> Answer + use<> {
        let (host, client, replica) = (b"h"[..].into(), name.as_bytes().into(), ReplicaId(1));
        let open =
            Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 9000, seen: 0 };
        let Ok(Reply::Session { session }) = apply(tree, open) else { panic!("no session") };
        let last_sequence = std::cell::Cell::new(0);
        move |tree, command| {
            let acknowledged = last_sequence.replace(last_sequence.get() + 1);
            let proposal =
                Proposal { session, sequence: last_sequence.get(), acknowledged, command };
            tree.apply(tree.zxid() + 1, 0, &proposal).reply
        }
    }

    /// Creates an inode owned by user 7 and group 0.
    fn create_inode(tree: &mut Tree, name: &str, node: NewNode) -> Ino {
        let (parent, mode, uid, gid, ticket, wait) = (Ino::ROOT, 0o2755, 7, 0, None, false);
        let propose = client(tree, name);
        let create =
            Create { parent, name: name.as_bytes().into(), node, mode, uid, gid, ticket, wait };
        let Ok(Reply::Created { ino, .. }) = propose(tree, Command::Create(create)) else {
            panic!()
        };
        ino
    }

    #[test]
    fn a_file_over_a_lowered_limit_can_be_truncated_from_level_2() {
        for (level, expected) in [(1, Err(Refusal::FileTooBig)), (2, Ok(Reply::Done))] {
            let mut tree = Tree { level, ..Tree::new() };
            let (ino, propose) =
                (create_inode(&mut tree, "f", NewNode::File), client(&mut tree, ""));
            let resize = |size| {
                let set = SetAttributes { size: Some(size), ..Default::default() };
                Command::SetAttributes { ino, set }
            };
            propose(&mut tree, resize(9000)).unwrap();
            tree.limits.file_bytes = 4096;
            assert_eq!(propose(&mut tree, resize(9001)), Err(Refusal::FileTooBig));
            assert_eq!(propose(&mut tree, resize(8000)), expected);
        }
    }

    #[test]
    fn root_squash_allows_keeping_group_0_from_level_2_but_never_assigning_it() {
        for (level, kept) in [(1, Err(Refusal::Squashed)), (2, Ok(Reply::Done))] {
            let mut tree = Tree { level, ..Tree::new() };
            let file = create_inode(&mut tree, "f", NewNode::File);
            let directory = create_inode(&mut tree, "d", NewNode::Directory);
            let (name, value, how) = (SQUASH_XATTR.into(), b"1"[..].into(), XattrMode::Set);
            let squash = Command::SetXattr { ino: Ino::ROOT, name, value, how };
            client(&mut tree, "")(&mut tree, squash).unwrap();
            let observer = client(&mut tree, "mount-1");
            let mut set = |ino, gid, mode| {
                let set = SetAttributes { gid, mode, ..Default::default() };
                observer(&mut tree, Command::SetAttributes { ino, set })
            };
            assert_eq!(set(file, Some(0), None), kept);
            assert_eq!(set(directory, Some(0), Some(0o2775)), kept);
            assert_eq!(set(file, None, Some(0o2775)), Err(Refusal::Squashed));
            assert_eq!(set(file, Some(7), None), Ok(Reply::Done));
            assert_eq!(set(file, Some(0), None), Err(Refusal::Squashed));
        }
    }

    #[test]
    fn declarations_need_a_member_and_a_printable_version() {
        let mut tree = Tree::new();
        apply(&mut tree, members(&[1])).unwrap();
        assert_eq!(declare(&mut tree, 7, 2), Err(Refusal::NotFound));
        for version in ["two\nlines", "\u{1b}[2J", &"a".repeat(65)] {
            let program = Program { level: 2, version: version.to_owned() };
            let command = Command::DeclareProgram { replica: ReplicaId(1), program };
            assert_eq!(apply(&mut tree, command), Err(Refusal::Invalid), "{version:?}");
        }
    }

    #[test]
    fn a_snapshot_keeps_its_level_and_older_versions_reject_it() {
        let mut tree = Tree::new();
        apply(&mut tree, members(&[1])).unwrap();
        declare(&mut tree, 1, 2).unwrap();
        apply(&mut tree, Command::RaiseLevel { to: 2 }).unwrap();
        let mut bytes = Vec::new();
        tree.write_snapshot(&mut bytes).unwrap();
        let read = Tree::read_snapshot(&mut &*bytes, 2).unwrap();
        assert_eq!((read.level(), read.program(ReplicaId(1))), (2, tree.program(ReplicaId(1))));
        let error = Tree::read_snapshot(&mut &*bytes, 1).map(drop).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);
        assert_eq!(error.to_string(), Newer { level: 2, can: 1 }.to_string());
    }
}
