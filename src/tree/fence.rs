//! Fences: what may be changed only by who holds a lock. The xattr `user.keepfs.fence` of a file or
//! a directory is the lock's path; it holds for that inode, its name, and all that is below.
//!
//! At the first level a fence is weaker (docs/formats.md), and its logs mean what they meant.

use super::edit::Edit;
use super::{Command, FIRST_LEVEL, Ino, OBSERVER_PREFIX, Refusal, Reply, SessionId, Tree};
use crate::limits::{DEPTH_MAX, XATTR_VALUE_BYTES_MAX};
use std::collections::BTreeSet;

/// The attribute that names the lock which fences a file or a directory.
pub const FENCE_XATTR: &[u8] = b"user.keepfs.fence";

impl Edit<'_> {
    /// Whether the session that proposes `command` holds the locks that it takes. Locks themselves
    /// are free to everyone, wherever they are: else nobody could take one behind a fence.
    ///
    /// # Errors
    /// `Fenced`.
    pub fn check_fences(&self, command: &Command) -> Result<(), Refusal> {
        if self.tree.fenced.is_empty() {
            return Ok(());
        }
        let named = |parent: Ino, name: &[u8]| self.tree.lookup(parent, name).ok();
        let changed = match command {
            Command::Create(create) => vec![Some(create.parent)],
            Command::Link { ino, parent, .. } => vec![Some(*ino), Some(*parent)],
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                vec![Some(*parent), named(*parent, name)]
            }
            Command::Rename { from, name, to, new_name, .. } => {
                vec![Some(*from), named(*from, name), Some(*to), named(*to, new_name)]
            }
            Command::Write(write) => vec![Some(write.ino)],
            Command::Store(stored) => vec![Some(stored.ino)],
            // Whoever may set a fence may take it away.
            Command::SetXattr { ino, name, .. } | Command::RemoveXattr { ino, name }
                if **name == *FENCE_XATTR =>
            {
                self.tree.parents(*ino).map(Some).collect()
            }
            Command::SetAttributes { ino, .. }
            | Command::DropSetId { ino, .. }
            | Command::Allocate { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. } => vec![Some(*ino)],
            Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::CloseSession
            | Command::ExpireSessions { .. }
            | Command::LetGo { .. }
            | Command::Lock(_)
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::LeaveQueue { .. }
            | Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::RecordSnapshot { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::KeepSealed { .. }
            | Command::Found { .. }
            | Command::SetMembers { .. }
            | Command::Work
            | Command::IssueToken { .. }
            | Command::RedeemToken { .. }
            | Command::RevokeToken { .. }
            | Command::DeclareProgram { .. }
            | Command::RaiseLevel { .. }
            | Command::Probe { .. }
            | Command::BreakLock { .. }
            | Command::SetLimits { .. }
            | Command::AsOwner { .. }
            | Command::EndEntry { .. }
            | Command::EndEphemeral { .. } => return Ok(()),
        };
        match changed.into_iter().flatten().all(|ino| self.tree.admits(ino, self.session)) {
            true => Ok(()),
            false => Err(Refusal::Fenced),
        }
    }

    /// An empty path takes the fence away.
    ///
    /// # Errors
    /// `Invalid` for a path that does not begin at the root of the tree, `NotFound` if no such lock
    /// is there.
    pub fn set_fence(&mut self, ino: Ino, path: &[u8]) -> Result<Reply, Refusal> {
        self.check_users(ino)?;
        if !path.is_empty() {
            if path[0] != b'/' || path.len() > XATTR_VALUE_BYTES_MAX {
                return Err(Refusal::Invalid);
            }
            self.tree.at_path(path).ok_or(Refusal::NotFound)?;
        }
        self.check_space(0, path.len() as u64)?;
        let fence = (!path.is_empty()).then(|| path.into());
        match fence.is_some() {
            true => drop(self.tree.fenced.insert(ino, ())),
            false => drop(self.tree.fenced.remove(ino)),
        }
        self.change_stored(ino, |inode| inode.rare_mut(|rare| rare.fence = fence));
        self.touch_meaning(ino);
        Ok(Reply::Done)
    }
}

impl Tree {
    /// The path of the lock that whoever changes this inode, or what is below it, has to hold.
    pub fn fence(&self, ino: Ino) -> Option<&[u8]> {
        self.inodes.get(ino)?.rare.as_ref()?.fence.as_deref()
    }

    /// Whether the session holds the locks of all fences around the inode.
    fn admits(&self, ino: Ino, session: SessionId) -> bool {
        let is_lock = self.attributes(ino).is_some_and(|found| found.role.has_tickets());
        if is_lock || self.locks.ticket(ino).is_some() {
            return true;
        }
        let (mut around, mut seen) = (vec![ino], BTreeSet::new());
        while let Some(at) = around.pop() {
            if (self.level == FIRST_LEVEL && seen.len() > DEPTH_MAX) || !seen.insert(at) {
                continue;
            }
            if let Some(path) = self.fence(at)
                && !self.at_path(path).is_some_and(|lock| self.holds(session, lock))
            {
                return false;
            }
            around.extend(self.parents(at));
        }
        true
    }

    fn holds(&self, session: SessionId, lock: Ino) -> bool {
        let locks = &self.locks;
        match self.level {
            FIRST_LEVEL => {
                locks.has_a_byte(lock, session) || locks.is_held_by(lock, |it| it == session)
            }
            _ => locks.is_held_by(lock, |holder| self.are_one_host(session, holder)),
        }
    }

    /// The processes of a mount have one session. Without a mount each has its own, and what they
    /// have in common is their certificate.
    fn are_one_host(&self, one: SessionId, other: SessionId) -> bool {
        let certificate = |session| {
            let (host, client) = self.client_of(session)?;
            Some((host, client.strip_prefix(OBSERVER_PREFIX)?.split(|it| *it == b'.').next()))
        };
        one == other || certificate(one).is_some_and(|ours| certificate(other) == Some(ours))
    }

    /// The directories in which an inode has its names.
    pub(super) fn parents(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let homes = self.inodes.get(ino).into_iter().flat_map(|inode| inode.homes());
        let most = if self.level == FIRST_LEVEL { 64 } else { usize::MAX };
        homes.take(most).filter_map(|home| home.parent())
    }
}
