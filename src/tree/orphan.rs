//! Inodes without a name that a mount may still have open.

use super::edit::Edit;
use super::locks::{Owner, Span};
use super::{Change, Command, Ino, LockMode, Refusal, Reply, SessionId, Tree};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;

#[derive(Clone, Copy, Default)]
pub(super) struct Orphan {
    /// How many sessions have not let go of it: which, is in `Tree::open`.
    pub open_in: u32,
}

/// So many entries let go at a time.
const ENTRIES_MAX: usize = 32;

impl Tree {
    /// What a client without a mount has to propose now and then. It has no file open, but may have
    /// locked one.
    pub fn letting_go(&self, session: SessionId) -> Vec<Command> {
        let nobody = Owner { session: SessionId::NONE, owner: 0 };
        let all = Span { start: 0, end: u64::MAX };
        let mut free = self.kept_for(session);
        free.retain(|ino| self.lock_conflict(*ino, nobody, all, LockMode::Exclusive).is_none());
        let pieces = free.chunks(WORK_IN_ONE_ENTRY_MAX).take(ENTRIES_MAX);
        pieces.map(|inodes| Command::LetGo { inodes: inodes.to_vec() }).collect()
    }
}

impl Edit<'_> {
    /// The proposing session has none of these open. Inodes that are no orphans are passed over:
    /// this may meet the end of another session.
    pub fn let_go(&mut self, inodes: &[Ino]) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        if inodes.len() > WORK_IN_ONE_ENTRY_MAX {
            return Err(Refusal::Invalid);
        }
        for ino in inodes {
            self.let_go_of(*ino, session);
        }
        Ok(Reply::Done)
    }

    /// One name of the inode is gone; a directory has only one. Without a name it is an orphan
    /// until every live session has let go of it.
    pub fn drop_link(&mut self, ino: Ino) {
        let now = self.now();
        let inode = self.inode_of(ino);
        inode.ctime = now;
        let fewer = inode.links.checked_sub(1).expect("every name of an inode is counted");
        inode.links = if inode.is_directory() { 0 } else { fewer };
        if inode.links > 0 {
            return self.change(Change::Attributes { ino });
        }
        let is_full = inode.directory().is_some_and(|directory| !directory.entries.is_empty());
        if self.tree.sessions.is_empty() && !is_full {
            return self.free(ino);
        }
        if is_full {
            self.tree.doomed.insert(ino, ());
        }
        self.orphan(ino);
        self.change(Change::Orphaned { ino });
    }

    /// An inode without a name: kept while a session has it open, or it is not empty.
    fn orphan(&mut self, ino: Ino) {
        let sessions: Vec<SessionId> = self.tree.sessions.iter().map(|(id, _)| id).collect();
        for session in &sessions {
            self.tree.open.insert((*session, ino), ());
        }
        self.tree.orphans.insert(ino, Orphan { open_in: sessions.len() as u32 });
    }

    pub fn let_go_of(&mut self, ino: Ino, session: SessionId) {
        if self.tree.open.remove((session, ino)).is_none() {
            return;
        }
        if let Some(orphan) = self.tree.orphans.get_mut(ino) {
            orphan.open_in -= 1;
            self.free_if_let_go(ino);
        }
    }

    pub fn free_if_let_go(&mut self, ino: Ino) {
        let is_let_go = self.tree.orphans.get(ino).is_some_and(|orphan| orphan.open_in == 0);
        if is_let_go && !self.tree.doomed.contains(ino) {
            self.tree.orphans.remove(ino);
            self.free(ino);
        }
    }
}
