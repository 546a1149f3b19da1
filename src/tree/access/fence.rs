//! Fences: files and subtrees that only the holder of a lock may modify.
//!
//! The xattr `user.keepfs.fence` contains the path of the lock. It protects the inode, its names
//! and everything below it.
//!
//! Level 1 has weaker rules (see `tree/meta/level_upgrade.rs`). They are kept so that old logs
//! replay with the same results.

use super::exempt_from_file_rules;
use crate::limits::{DEPTH_MAX, XATTR_VALUE_BYTES_MAX};
use crate::tree::txn::Txn;
use crate::tree::{Command, FIRST_LEVEL, Ino, OBSERVER_PREFIX, Refusal, Reply, SessionId, Tree};
use std::collections::BTreeSet;

/// The xattr that names the lock guarding a file or directory.
pub const FENCE_XATTR: &[u8] = b"user.keepfs.fence";
/// The xattr with [`Tree::fence_count`]. In its namespace, the kernel demands no permission to read
/// the file, which a user who can replace the file may lack.
pub(crate) const FENCE_COUNT_XATTR: &[u8] = b"system.keepfs.fences";
/// Like [`FENCE_COUNT_XATTR`], with 1 if the file is locked, and else 0.
pub(crate) const LOCKED_XATTR: &[u8] = b"system.keepfs.locked";
/// Like [`FENCE_COUNT_XATTR`], with the mode, uid and gid in decimal, whatever a mount shows.
pub(crate) const STORED_XATTR: &[u8] = b"system.keepfs.stored";

impl Txn<'_> {
    /// Checks that the proposing session holds the lock of every fence that `command` touches. Lock
    /// operations are exempt; otherwise a lock inside a fenced subtree could never be acquired.
    ///
    /// # Errors
    /// `Fenced`.
    pub fn check_fences(&self, command: &Command) -> Result<(), Refusal> {
        if self.tree.fenced.is_empty() {
            return Ok(());
        }
        let lookup = |parent: Ino, name: &[u8]| self.tree.lookup(parent, name).ok();
        let changed = match command {
            Command::Create(create) => vec![Some(create.parent)],
            Command::Link { ino, parent, .. } => vec![Some(*ino), Some(*parent)],
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                vec![Some(*parent), lookup(*parent, name)]
            }
            Command::Rename { from, name, to, new_name, .. } => {
                vec![Some(*from), lookup(*from, name), Some(*to), lookup(*to, new_name)]
            }
            Command::Write(write) => vec![Some(write.ino)],
            Command::Store(stored) => vec![Some(stored.ino)],
            // A fence does not protect its own xattr, so it can be removed without the lock.
            Command::SetXattr { ino, name, .. } | Command::RemoveXattr { ino, name }
                if name[..] == *FENCE_XATTR =>
            {
                self.tree.parents(*ino).map(Some).collect()
            }
            Command::SetAttributes { ino, .. }
            | Command::DropSetId { ino, .. }
            | Command::Allocate { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. } => vec![Some(*ino)],
            // The commands that these run are checked in turn.
            Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_) => return Ok(()),
            // It checks each znode after resolving its path.
            Command::Znodes(_) => return Ok(()),
            Command::Lock(_)
            | Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::ConditionalBreak(_)
            | Command::Erase(_)
            | exempt_from_file_rules!() => return Ok(()),
        };
        match changed.into_iter().flatten().all(|ino| self.tree.passes_fences(ino, self.session)) {
            true => Ok(()),
            false => Err(Refusal::Fenced),
        }
    }

    /// Sets the fence of an inode. An empty path removes it.
    ///
    /// # Errors
    /// `Invalid` if the path is too long or does not start at the tree's root, `NotFound` if it
    /// does not exist.
    pub fn set_fence(&mut self, ino: Ino, path: &[u8]) -> Result<Reply, Refusal> {
        self.check_not_reserved(ino)?;
        if !path.is_empty() {
            if path[0] != b'/' || path.len() > XATTR_VALUE_BYTES_MAX {
                return Err(Refusal::Invalid);
            }
            self.check_may_read_path(path)?;
            self.tree.at_path(path).ok_or(Refusal::NotFound)?;
        }
        self.check_space(ino, 0, path.len() as u64)?;
        self.store_fence(ino, (!path.is_empty()).then(|| path.into()));
        Ok(Reply::Done)
    }

    /// Sets or removes the fence of an inode, without any check.
    pub fn store_fence(&mut self, ino: Ino, fence: Option<Box<[u8]>>) {
        match fence.is_some() {
            true => drop(self.tree.fenced.insert(ino, ())),
            false => drop(self.tree.fenced.remove(ino)),
        }
        self.update_inode(ino, |inode| inode.update_ext(|rare| rare.fence = fence));
        self.touch_xattrs(ino);
    }
}

impl Tree {
    /// Returns the path of the lock required to modify this inode or anything below it, if the
    /// inode itself has a fence.
    pub fn fence(&self, ino: Ino) -> Option<&[u8]> {
        self.inodes.get(ino)?.ext.as_ref()?.fence.as_deref()
    }

    /// Returns whether the inode can be modified only under a lock.
    pub(crate) fn is_fenced(&self, ino: Ino) -> bool {
        !self.passes_fences(ino, SessionId::NONE)
    }

    /// Returns whether the inode is a backup node, `/backup/node` or `/backup`. A fence there would
    /// keep keepfs from recording a node's failures.
    pub(crate) fn holds_node_reports(&self, ino: Ino) -> bool {
        let is_node = self.parent(ino) == Some(Ino::BACKUP_NODE)
            && self.attributes(ino).is_some_and(|it| it.is_directory());

        is_node || [Ino::BACKUP, Ino::BACKUP_NODE].contains(&ino)
    }

    /// Returns whether a fence keeps `host` from changing what a node's `backup` reads as. `None`
    /// stands for a client that can hold no lock.
    pub(crate) fn is_stream_fenced(&self, node: &str, host: Option<&str>) -> bool {
        let stream = self.at_path(format!("/backup/node/{node}/backup").as_bytes());
        let Some(stream) = stream.filter(|it| self.is_fenced(*it)) else { return false };

        let mut sessions = self.sessions();
        sessions.retain(|it| host.is_some_and(|host| *it.host == *host.as_bytes()));
        !sessions.iter().any(|it| self.passes_fences(stream, it.session))
    }

    /// Returns the number of fences on the inode and above any of its names. If its directory has
    /// fewer, a new inode in its place would lose one.
    pub(crate) fn fence_count(&self, ino: Ino) -> usize {
        let mut pending = vec![ino];
        let mut visited = BTreeSet::new();
        while let Some(current) = pending.pop() {
            if visited.insert(current) {
                pending.extend(self.parents(current));
            }
        }

        visited.into_iter().filter(|it| self.fence(*it).is_some()).count()
    }

    /// Returns whether a new inode at `path` would lack a fence that protects the present one.
    pub(crate) fn would_lose_fence(&self, path: &[u8]) -> bool {
        let slash = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let count = |path| self.at_path(path).map_or(0, |ino| self.fence_count(ino));
        count(path) > count(&path[..slash])
    }

    /// Returns whether the session holds the locks of all fences on the inode and its ancestors.
    pub(crate) fn passes_fences(&self, ino: Ino, session: SessionId) -> bool {
        let is_lock = self.attributes(ino).is_some_and(|found| found.role.has_tickets());
        if is_lock || self.locks.ticket(ino).is_some() {
            return true;
        }
        let (mut pending, mut visited) = (vec![ino], BTreeSet::new());
        while let Some(current) = pending.pop() {
            if (self.level == FIRST_LEVEL && visited.len() > DEPTH_MAX) || !visited.insert(current)
            {
                continue;
            }
            if let Some(path) = self.fence(current)
                && !self.at_path(path).is_some_and(|lock| self.holds_fence_lock(session, lock))
            {
                return false;
            }
            pending.extend(self.parents(current));
        }
        true
    }

    /// Returns whether the session counts as a holder of `lock` for the purpose of fencing.
    fn holds_fence_lock(&self, session: SessionId, lock: Ino) -> bool {
        let locks = &self.locks;
        match self.level {
            FIRST_LEVEL => {
                locks.has_a_byte(lock, session)
                    || locks.is_held_by(lock, |candidate| candidate == session)
            }
            _ => locks.is_held_by(lock, |holder| self.are_same_host(session, holder)),
        }
    }

    /// Returns whether two sessions count as the same holder. All processes on a mount share one
    /// session. Without a mount, each process has its own, and they are matched by their
    /// certificate.
    fn are_same_host(&self, one: SessionId, other: SessionId) -> bool {
        let certificate = |session| {
            let (host, client) = self.client_of(session)?;
            Some((host, client.strip_prefix(OBSERVER_PREFIX)?.split(|byte| *byte == b'.').next()))
        };
        one == other || certificate(one).is_some_and(|ours| certificate(other) == Some(ours))
    }

    /// Returns the directories that contain a name of the inode; at level 1, at most 64.
    pub(in crate::tree) fn parents(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let hints = self.inodes.get(ino).into_iter().flat_map(|inode| inode.parent_hints());
        let limit = if self.level == FIRST_LEVEL { 64 } else { usize::MAX };
        hints.take(limit).filter_map(|hint| hint.parent())
    }
}
