//! Keeps the hosts of a scoped token within its [`Scope`].
//!
//! A command may change an inode only if each of its names is at or below one of the scope's paths.
//! A change to an entry is a change to its directory, so the paths themselves cannot be removed or
//! renamed, and nothing moves or is linked across the boundary. Taking a lock counts as a change,
//! because it makes other hosts wait. The registration of a job delays nobody outside the scope.
//!
//! The paths are resolved for each command, without following symbolic links.
//!
//! If the host reads only some [`Subtrees`], no result of a command depends on another path.

use super::observer_certificate;
use crate::tree::jobs::{LAST_BYTE, REGISTRY};
use crate::tree::level::TEAMS_LEVEL;
use crate::tree::meta::scope::is_within;
use crate::tree::txn::Txn;
use crate::tree::{
    Command, Ino, Lock, LockMode, Reach, Refusal, Scope, SessionId, Subtrees, Tree, Write,
};

impl Tree {
    /// Returns whether root is mapped to `nobody` on the hosts that enrolled with `token`.
    pub(crate) fn token_squashes_root(&self, token: u64) -> bool {
        self.squashes_root() || self.token_scope(token).is_some_and(|scope| scope.root_squash)
    }

    /// Returns whether the paths of `token` let its hosts change the inode.
    pub(crate) fn token_may_write(&self, token: u64, ino: Ino) -> bool {
        self.token_scope(token).is_none_or(|scope| self.is_in_scope(scope, ino))
    }

    /// Like [`Tree::token_may_write`], for the token of the session's host.
    pub(crate) fn session_may_write(&self, session: SessionId, ino: Ino) -> bool {
        self.session_scope(session).is_none_or(|scope| self.is_in_scope(scope, ino))
            && (!self.is_orphan(ino) || self.session_may_read(session, ino))
    }

    /// Returns whether the hosts of `token` get the inode with all that it holds.
    pub(crate) fn token_may_read(&self, token: u64, ino: Ino) -> bool {
        self.token_subtrees(token).is_none_or(|it| self.reach(it, ino) == Reach::Inside)
    }

    /// Like [`Tree::token_may_read`], for the token of the session's host.
    pub(in crate::tree) fn session_may_read(&self, session: SessionId, ino: Ino) -> bool {
        self.scoped_token_of_session(session).is_none_or(|token| self.token_may_read(token, ino))
    }

    /// Returns a session of the host with this certificate. All have the same scope, and pass the
    /// same fences.
    pub(crate) fn any_session_of(&self, certificate: u64) -> Option<SessionId> {
        let mut sessions = self.sessions.iter();
        Some(sessions.find(|it| observer_certificate(&it.1.state.client) == Some(certificate))?.0)
    }

    fn session_subtrees(&self, session: SessionId) -> Option<&Subtrees> {
        self.token_subtrees(self.scoped_token_of_session(session)?)
    }

    /// Returns the scope of the session's host, or `None` if it is unrestricted.
    pub(crate) fn session_scope(&self, session: SessionId) -> Option<&Scope> {
        self.token_scope(self.scoped_token_of_session(session)?)
    }

    /// Returns the token of the session's host, if that token has a scope.
    pub(in crate::tree) fn scoped_token_of_session(&self, session: SessionId) -> Option<u64> {
        if !self.tokens.has_scoped_hosts() {
            return None;
        }
        self.scoped_token_of(observer_certificate(self.client_of(session)?.1)?)
    }

    /// Returns whether the paths of `scope` cover the inode.
    pub(in crate::tree) fn is_in_scope(&self, scope: &Scope, ino: Ino) -> bool {
        let Some(paths) = &scope.write else { return true };
        if let Some(last) = self.orphans.get(ino).and_then(|orphan| orphan.path.as_ref()) {
            return paths.iter().any(|top| is_within(last, top.trim_end_matches('/').as_bytes()));
        }

        // Programs use unlinked files for temporary data, and not every one has a recorded path.
        // For a missing inode, the command itself reports the error.
        let Some(inode) = self.inodes.get(ino).filter(|inode| inode.links > 0) else {
            return !paths.is_empty();
        };

        let tops = Vec::from_iter(paths.iter().filter_map(|path| self.at_path(path.as_bytes())));
        let is_inside = |directory: Ino| {
            tops.contains(&directory) || self.above(directory).any(|it| tops.contains(&it))
        };

        // A ticket that waits behind another of its name has no directory entry.
        let queue = self.locks.ticket_place(ino).map(|(directory, ..)| directory);
        let mut directories = self.parents(ino).chain(queue).peekable();
        let is_top = tops.contains(&ino) && (inode.is_directory() || inode.links == 1);
        is_top || directories.peek().is_some() && directories.all(is_inside)
    }
}

impl Txn<'_> {
    /// Returns `Squashed` if the inode is outside the scope of the proposing session.
    pub fn check_may_write(&self, ino: Ino) -> Result<(), Refusal> {
        if self.tree.session_may_write(self.session, ino) { Ok(()) } else { Err(Refusal::Squashed) }
    }

    /// Returns `Squashed` if the proposing session's host may not know what is at `path`.
    pub fn check_may_read_path(&self, path: &[u8]) -> Result<(), Refusal> {
        let Some(subtrees) = self.tree.session_subtrees(self.session) else { return Ok(()) };

        if subtrees.reach(path) == Reach::Inside { Ok(()) } else { Err(Refusal::Squashed) }
    }

    /// Returns whether `command` registers a job, for a host that may take some lock.
    fn may_register(&self, command: &Command) -> bool {
        let Command::Lock(lock) = command else { return false };
        let paths = self.tree.session_scope(self.session).and_then(|scope| scope.write.as_ref());
        let is_registration = matches!(
            lock,
            Lock {
                ino: REGISTRY,
                mode: LockMode::Shared,
                start: 0,
                end: LAST_BYTE,
                wait: false,
                ..
            }
        );

        self.tree.level >= TEAMS_LEVEL && is_registration && paths.is_some_and(|it| !it.is_empty())
    }

    /// Returns whether `command` leaves a partial range. The registry then holds far fewer jobs.
    fn splits_registry(&self, command: &Command) -> bool {
        let Command::Unlock { ino: REGISTRY, start, end, .. } = *command else { return false };
        self.tree.level >= TEAMS_LEVEL && (start > 0 || end < LAST_BYTE)
    }

    /// Returns `Squashed` if `command` changes an inode outside the scope of the proposing session.
    pub fn check_scope(&self, command: &Command) -> Result<(), Refusal> {
        if self.tree.session_scope(self.session).is_none() || self.may_register(command) {
            return Ok(());
        }

        let check = |ino: Ino| self.check_may_write(ino);
        match *command {
            Command::Create(ref create) => check(create.parent),
            Command::Lock(ref lock) => check(lock.ino),
            Command::Link { ino, parent, .. } => check(ino).and(check(parent)),
            Command::Rename { from, to, .. } => check(from).and(check(to)),
            Command::Unlink { parent: ino, .. }
            | Command::RemoveDirectory { parent: ino, .. }
            | Command::JoinQueue { directory: ino, .. }
            | Command::Write(Write { ino, .. })
            | Command::SetAttributes { ino, .. }
            | Command::Allocate { ino, .. }
            | Command::DropSetId { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. }
            | Command::BreakLock { ino } => check(ino),
            Command::Store(ref stored) => check(stored.ino),
            Command::Unlock { ino, .. } if self.splits_registry(command) => check(ino),
            // What these run is checked in turn, for znodes in `tree/znodes/scope.rs`.
            Command::Znodes(_)
            | Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_)
            | Command::ConditionalBreak(_) => Ok(()),
            // These give up what the session has.
            Command::CloseSession
            | Command::LetGo { .. }
            | Command::Orphans(_)
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::LeaveQueue { .. }
            | Command::DropTicket { .. }
            | Command::EndEntry { .. }
            | Command::EndEphemeral { .. }
            | Command::Probe { .. } => Ok(()),
            // No observer may propose these in a session.
            Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::ExpireSessions { .. }
            | Command::RecordSnapshot { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::KeepSealed { .. }
            | Command::Found { .. }
            | Command::SetMembers { .. }
            | Command::Work
            | Command::IssueToken { .. }
            | Command::IssueScopedToken(_)
            | Command::IssueReadToken(_)
            | Command::Watermark(_)
            | Command::RedeemToken { .. }
            | Command::RevokeToken { .. }
            | Command::DeclareProgram { .. }
            | Command::RaiseLevel { .. }
            | Command::Follow(_)
            | Command::SetLimits { .. }
            | Command::SkipZxids(_)
            | Command::Erase(_) => Err(Refusal::Squashed),
        }
    }
}
