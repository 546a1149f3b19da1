//! Derives new trees from a tree: one with a single subtree, and one that starts a new cluster.

use super::caller::Caller;
use super::command::EditBatch;
use super::plan::{Extra, PlanError, Planner};
use crate::limits::FILE_BYTES_MAX;
use crate::tree::txn::Txn;
use crate::tree::{BackupOrigin, Ino, Refusal, SessionId, Stamp, Tree, TreeLimits};

impl Tree {
    /// Returns a new tree that has only the subtree at `path`, and the directories above it.
    pub(crate) fn extract(&self, path: &[u8]) -> Result<Tree, PlanError> {
        let source = &self.without_sessions();
        if source.at_path(path).is_none() {
            return Err(PlanError { path: path.to_vec(), refusal: Refusal::NotFound });
        }
        let Tree { zxid, stamp, next_ino, .. } = *self;
        // Existing data may exceed limits that were lowered.
        let limits =
            TreeLimits { file_bytes: FILE_BYTES_MAX, tree_bytes: u64::MAX, inodes: u64::MAX };
        let level = self.level.max(EditBatch::LEVEL);
        let mut part = Tree { zxid, stamp, next_ino, limits, level, ..Tree::new() };
        part.rekey(self.name_key);
        for ino in Ino::OWNED_BY_DAEMON {
            if let Some((new, old)) = part.inodes.get_mut(ino).zip(self.inodes.get(ino)) {
                (new.uid, new.gid, new.mode) = (old.uid, old.gid, old.mode);
            }
        }
        let (caller, extra, session) = (&Caller::ROOT, Extra::Remove, SessionId::NONE);
        Planner { source, from: path, to: path, caller, extra, floor: None, session }
            .plan(&mut part)?;
        part.limits = self.limits;
        Ok(part)
    }

    /// Returns the tree from which a new cluster starts at the time `now`.
    pub(crate) fn to_seed(&self, now: Stamp) -> Tree {
        let mut tree = self.without_sessions();
        tree.zxid = self.successor_zxid(now);
        if self.sealed(Ino::BACKUP).is_some() && !self.is_rehearsal() {
            tree.set_backup_origin(BackupOrigin::Copied);
        }

        tree.members.clear();
        tree.programs.clear();
        Txn::new(&mut tree, SessionId::NONE).track_members();
        tree
    }
}
