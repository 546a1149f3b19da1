//! Orphans: unlinked inodes that a mount may still have open.
//!
//! Opening a file is not logged, so the tree assumes that every live session has a newly unlinked
//! inode open. The inode is freed once each of them has released it or ended.

use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::locks::{Owner, Span};
use crate::tree::txn::Txn;
use crate::tree::{Change, Command, Ino, LockMode, Refusal, Reply, SessionId, Tree};

#[derive(Clone, Copy, Default)]
pub(crate) struct Orphan {
    /// The number of sessions that have not released the inode. `Tree::open_orphans` lists them.
    pub open_count: u32,
}

impl Tree {
    /// Returns the commands that release the orphans of a client without a mount, which must
    /// propose them periodically. Such a client has no open files but may hold a lock, so locked
    /// orphans are kept.
    pub fn letting_go(&self, session: SessionId) -> Vec<Command> {
        let no_owner = Owner { session: SessionId::NONE, owner: 0 };

        let mut unlocked = self.kept_for(session);
        unlocked.retain(|ino| {
            self.lock_conflict(*ino, no_owner, Span::WHOLE, LockMode::Exclusive).is_none()
        });
        let batches = unlocked.chunks(WORK_IN_ONE_ENTRY_MAX);
        batches.map(|inodes| Command::LetGo { inodes: inodes.to_vec() }).collect()
    }
}

impl Txn<'_> {
    /// Releases orphans on behalf of the proposing session. Inodes that are not orphans are
    /// ignored, because this command may race with the end of another session.
    pub fn release_orphans(&mut self, inodes: &[Ino]) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        if inodes.len() > WORK_IN_ONE_ENTRY_MAX {
            return Err(Refusal::Invalid);
        }
        for ino in inodes {
            self.release_orphan(*ino, session);
        }
        Ok(Reply::Done)
    }

    /// Decrements the link count; a directory loses all its links. An inode without links becomes
    /// an orphan until every live session has released it.
    pub fn drop_link(&mut self, ino: Ino) {
        let now = self.now();
        let inode = self.inode_mut(ino);
        inode.ctime = now;
        let remaining =
            inode.links.checked_sub(1).expect("the link count includes every name of the inode");
        inode.links = if inode.is_directory() { 0 } else { remaining };
        if inode.links > 0 {
            return self.emit(Change::Attributes { ino });
        }
        let has_entries = inode.directory().is_some_and(|directory| !directory.entries.is_empty());
        if self.tree.sessions.is_empty() && !has_entries {
            return self.free(ino);
        }
        if has_entries {
            self.tree.dirs_to_empty.insert(ino, ());
        }
        self.make_orphan(ino);
        self.emit(Change::Orphaned { ino });
    }

    /// Marks an unlinked inode as possibly open in every live session.
    fn make_orphan(&mut self, ino: Ino) {
        let sessions: Vec<SessionId> = self.tree.sessions.iter().map(|(id, _)| id).collect();
        for session in &sessions {
            self.tree.open_orphans.insert((*session, ino), ());
        }
        self.tree.orphans.insert(ino, Orphan { open_count: sessions.len() as u32 });
    }

    /// Releases one session's reference to an orphan, and frees the inode if it was the last.
    pub fn release_orphan(&mut self, ino: Ino, session: SessionId) {
        if self.tree.open_orphans.remove((session, ino)).is_none() {
            return;
        }
        if let Some(orphan) = self.tree.orphans.get_mut(ino) {
            orphan.open_count -= 1;
            self.free_if_released(ino);
        }
    }

    /// Frees an orphan that all sessions have released, unless it is a directory still being
    /// emptied.
    pub fn free_if_released(&mut self, ino: Ino) {
        let is_released = self.tree.orphans.get(ino).is_some_and(|orphan| orphan.open_count == 0);
        if is_released && !self.tree.dirs_to_empty.contains(ino) {
            self.tree.orphans.remove(ino);
            self.free(ino);
        }
    }
}
