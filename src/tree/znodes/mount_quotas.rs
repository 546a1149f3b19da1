//! Holds a mount's commands to the hard limits of ZooKeeper's quotas.

use super::path::{self, DATA_NAME};
use super::quotas::Limits;
use super::request::Namespace;
use super::view::Znodes;
use crate::tree::inode::Inode;
use crate::tree::level::DIRECTORY_QUOTA_LEVEL;
use crate::tree::ops::rename::EntryPath;
use crate::tree::space::{Quota, SubtreeUsage};
use crate::tree::txn::Txn;
use crate::tree::{Ino, Refusal};

/// What a directory entry adds to the quotas above the znode at `path`.
struct Share {
    path: String,
    usage: SubtreeUsage,
}

impl Znodes<'_> {
    /// Returns the hard limits that hold for a mount's changes to an inode.
    pub(in crate::tree) fn hard_quotas_of(self, ino: Ino) -> Vec<Quota> {
        let Some(path) = self.path_for_quotas(ino) else { return Vec::new() };

        let above = self.quotas_above(&path).into_iter();
        let quotas = above.filter_map(|quota| {
            Some(Quota {
                limits: quota.limits().hard.if_any()?,
                used: self.usage_at(quota.subject),
            })
        });
        quotas.collect()
    }

    /// Returns the limits of the quota that the znode `ino` itself has.
    pub(crate) fn own_quota_limits(self, ino: Ino) -> Option<Limits> {
        let path = self.path_for_quotas(ino)?;
        let innermost = self.quotas_above(&path).pop()?;
        (innermost.subject == path).then(|| innermost.limits())
    }

    /// Returns what counts against that quota.
    pub(crate) fn own_quota_usage(self, ino: Ino) -> Option<SubtreeUsage> {
        self.own_quota_limits(ino)?;
        Some(self.usage_at(&self.path_for_quotas(ino)?))
    }

    /// Returns the path of the znode that holds an inode, unless no quota can apply to it.
    fn path_for_quotas(self, ino: Ino) -> Option<String> {
        if !self.is_enabled() || self.0.level < DIRECTORY_QUOTA_LEVEL {
            return None;
        }

        let location = self.holding(ino).filter(|_| self.has_quotas())?.location()?;
        (location.namespace == Namespace::Main).then_some(location.path)
    }

    fn share_of(self, parent: Ino, name: &[u8], data_length: u64) -> Option<Share> {
        let above = self.path_for_quotas(parent)?;
        if name == DATA_NAME {
            return Some(Share { path: above, usage: SubtreeUsage::new(0, data_length) });
        }

        let path = path::join(&above, &String::from_utf8_lossy(name));
        Some(Share { path, usage: SubtreeUsage::of_znode(data_length) })
    }

    /// Returns the length of a file, or of the data of a directory's znode.
    fn length_of(self, ino: Ino) -> u64 {
        self.0.inodes.get(self.data_file(ino).unwrap_or(ino)).map_or(0, Inode::file_length)
    }
}

impl Txn<'_> {
    /// Checks that a file may get the length `new`.
    pub fn check_znode_length(&mut self, file: Ino, new: u64) -> Result<(), Refusal> {
        let znodes = self.tree.znodes();
        let Some(path) = znodes.path_for_quotas(file) else { return Ok(()) };

        let usage = SubtreeUsage::of_resize(znodes.length_of(file), new);
        self.check_hard_quotas(Share { path, usage }, None)
    }

    /// Checks that `parent` may get an empty entry.
    pub fn check_new_znode(&mut self, parent: Ino, name: &[u8]) -> Result<(), Refusal> {
        self.check_new_znode_of(parent, name, 0)
    }

    /// Checks that `parent` may get a file of this length.
    pub fn check_new_znode_of(
        &mut self,
        parent: Ino,
        name: &[u8],
        length: u64,
    ) -> Result<(), Refusal> {
        let added = self.tree.znodes().share_of(parent, name, length);
        added.map_or(Ok(()), |added| self.check_hard_quotas(added, None))
    }

    /// Checks a rename, which never moves a znode that has children.
    pub fn check_znode_move(
        &mut self,
        moved: Ino,
        from: &EntryPath,
        to: &EntryPath,
    ) -> Result<(), Refusal> {
        let znodes = self.tree.znodes();
        let share =
            |at: &EntryPath, ino| znodes.share_of(at.parent, &at.name, znodes.length_of(ino));
        let Some(mut added) = share(to, moved) else { return Ok(()) };

        let replaced = self.tree.lookup(to.parent, &to.name).ok().and_then(|old| share(to, old));
        added.usage += replaced.map_or_else(SubtreeUsage::default, |replaced| -replaced.usage);

        let removed = share(from, moved);
        self.check_hard_quotas(added, removed)
    }

    fn check_hard_quotas(&mut self, added: Share, removed: Option<Share>) -> Result<(), Refusal> {
        let above = self.tree.znodes().quotas_above(&added.path).into_iter();
        let hard =
            Vec::from_iter(above.filter_map(|it| Some((it.subject, it.limits().hard.if_any()?))));

        for (subject, limits) in hard {
            let is_inside = |share: &&Share| {
                let rest = share.path.strip_prefix(subject);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            };
            let mut change = added.usage;
            if let Some(removed) = removed.as_ref().filter(is_inside) {
                change += -removed.usage;
            }

            self.tree.keep_total(subject);
            let quota = Quota { limits, used: self.tree.znodes().usage_at(subject) };
            quota.check(change).or_else(|refusal| self.enforce_quota(refusal))?;
        }
        Ok(())
    }
}
