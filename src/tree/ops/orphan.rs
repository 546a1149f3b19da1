//! Orphans: unlinked inodes that a mount may still have open.
//!
//! Opening a file is not logged, so the tree assumes that every live session has a newly unlinked
//! inode open. The inode is freed once each of them has released it or ended. The sessions of
//! observers, which can be thousands, release it together by [`super::watermarks`].
//!
//! A mount that skipped part of the log asks the tree which orphans it holds.

use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::level::READ_SCOPE_LEVEL;
use crate::tree::locks::{Owner, Span};
use crate::tree::tracked::BeforeImage;
use crate::tree::txn::Txn;
use crate::tree::{Change, Command, Ino, LockMode, Refusal, Reply, SessionId, Tree, Zxid};
use std::sync::Arc;

/// Stands for the name of a ticket that waits behind another of the same name.
pub(in crate::tree) const UNLISTED: &[u8] = b".";

#[derive(Clone, Default)]
pub(crate) struct Orphan {
    /// The number of sessions that have not released the inode. `Tree::open_orphans` lists them.
    pub open_count: u32,
    /// The entry that unlinked it, or 0 if no watermark has to pass that.
    pub unlinked_at: Zxid,
    /// Its last path, which decides whose scope it is in. Recorded only while a token has a scope.
    pub path: Option<Arc<[u8]>>,
}

impl BeforeImage for Orphan {}

impl Tree {
    /// Records that an orphan was `name` in `parent`, if a scope may depend on that, or the
    /// projection of a job that has locked it.
    pub(in crate::tree) fn record_last_path(&mut self, ino: Ino, parent: Ino, name: &[u8]) {
        let is_needed = self.tokens.has_scopes() || self.locks.holder(ino).is_some();
        if self.level < READ_SCOPE_LEVEL || !is_needed {
            return;
        }

        let path = self.entry_path(parent, name);
        if let Some(orphan) = self.orphans.get_mut(ino) {
            orphan.path = path.map(Arc::from);
        }
    }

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
        let tree = &mut *self.tree;
        let mut orphan = Orphan::default();

        for (id, session) in tree.sessions.iter() {
            if session.has_watermark(tree.level) {
                orphan.unlinked_at = tree.zxid;
            } else {
                tree.open_orphans.insert((id, ino), ());
                orphan.open_count += 1;
            }
        }

        if orphan.unlinked_at != 0 {
            tree.watermarks.pending.insert((orphan.unlinked_at, ino), ());
        }
        tree.orphans.insert(ino, orphan);

        let lost_name = self.changes.iter().rev().find_map(|change| match change {
            Change::Removed { parent, name, ino: lost }
            | Change::Replaced { parent, name, old: lost, .. } => {
                (*lost == ino).then_some((*parent, name))
            }
            _ => None,
        });
        if let Some((parent, name)) = lost_name {
            tree.record_last_path(ino, parent, name);
        }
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
        let is_released = self.tree.orphans.get(ino).is_some_and(|orphan| {
            orphan.open_count == 0
                && !self.tree.watermarks.pending.contains((orphan.unlinked_at, ino))
        });
        if is_released && !self.tree.is_kept_by_holds(ino) && !self.tree.dirs_to_empty.contains(ino)
        {
            self.tree.orphans.remove(ino);
            self.free(ino);
        }
    }
}
