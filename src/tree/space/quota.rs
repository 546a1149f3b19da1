//! A quota, and the xattr that gives one to a directory.

use super::usage::SubtreeUsage;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Refusal, Reply, Tree};
use std::fmt;

/// The xattr that holds a directory's [`QuotaLimits`].
pub(crate) const QUOTA_XATTR: &[u8] = b"user.keepfs.quota";
/// The virtual xattr that shows what a directory with a quota uses, in the same form.
pub(crate) const USAGE_XATTR: &[u8] = b"user.keepfs.usage";

/// The bounds on a subtree. As text: `bytes=1048576 inodes=100`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct QuotaLimits {
    pub bytes: Option<u64>,
    pub inodes: Option<u64>,
}

impl QuotaLimits {
    /// Returns `None` unless the text sets one limit or both, once each.
    pub fn parse(text: &[u8]) -> Option<QuotaLimits> {
        let mut limits = QuotaLimits::default();

        for pair in str::from_utf8(text).ok()?.split_ascii_whitespace() {
            let (limit, value) = match pair.split_once('=')? {
                ("bytes", value) => (&mut limits.bytes, value),
                ("inodes", value) => (&mut limits.inodes, value),
                _ => return None,
            };
            if limit.replace(value.parse().ok()?).is_some() {
                return None;
            }
        }

        limits.if_any()
    }

    /// Returns `None` if nothing is limited.
    pub fn if_any(self) -> Option<QuotaLimits> {
        (self != QuotaLimits::default()).then_some(self)
    }
}

impl fmt::Display for QuotaLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.bytes.map(|bytes| format!("bytes={bytes}"));
        let inodes = self.inodes.map(|inodes| format!("inodes={inodes}"));
        f.write_str(&Vec::from_iter(bytes.into_iter().chain(inodes)).join(" "))
    }
}

/// The limits of a subtree, and what it uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub limits: QuotaLimits,
    pub used: SubtreeUsage,
}

impl Quota {
    /// Returns [`Refusal::OVER_QUOTA`] if a measure grows, and is then above its limit.
    pub(in crate::tree) fn check(&self, change: SubtreeUsage) -> Result<(), Refusal> {
        let exceeds = |limit: Option<u64>, used: i64, added: i64| {
            added > 0 && limit.is_some_and(|limit| (used + added) as u64 > limit)
        };
        let is_exceeded = exceeds(self.limits.bytes, self.used.bytes, change.bytes)
            || exceeds(self.limits.inodes, self.used.count, change.count);

        if is_exceeded { Err(Refusal::OVER_QUOTA) } else { Ok(()) }
    }
}

impl SubtreeUsage {
    /// Returns the value of [`USAGE_XATTR`].
    pub fn xattr_value(self) -> String {
        let SubtreeUsage { count, bytes } = self;
        QuotaLimits { bytes: Some(bytes as u64), inodes: Some(count as u64) }.to_string()
    }
}

impl Tree {
    /// Returns the limits in a directory's own xattr.
    pub(crate) fn quota_limits(&self, directory: Ino) -> Option<QuotaLimits> {
        QuotaLimits::parse(self.inodes.get(directory)?.ext.as_ref()?.xattrs.get(QUOTA_XATTR)?)
    }

    /// Returns a directory's own quota.
    pub(crate) fn quota(&self, directory: Ino) -> Option<Quota> {
        let limits = self.quota_limits(directory)?;
        Some(Quota { limits, used: self.quota_usage(directory) })
    }
}

impl Txn<'_> {
    /// Sets a directory's quota, or removes it if `value` is `None`. What exceeds it is kept.
    ///
    /// # Errors
    /// `Invalid`, `NotADirectory`, or `NotPermitted` for a change without root's rights.
    pub fn set_quota(&mut self, ino: Ino, value: Option<&[u8]>) -> Result<Reply, Refusal> {
        let new = value.map(|text| QuotaLimits::parse(text).ok_or(Refusal::Invalid)).transpose()?;
        self.linked_directory(ino)?;
        self.check_not_reserved(ino)?;

        // A user's graft restates all xattrs of a directory.
        let old = self.tree.quota_limits(ino);
        if old == new {
            return Ok(Reply::Done);
        }
        if !self.has_root_rights() {
            return Err(Refusal::NotPermitted);
        }

        let text = new.map(|limits| limits.to_string().into_bytes());
        self.update_inode(ino, |inode| {
            inode.update_ext(|rare| match text {
                Some(text) => rare.xattrs.insert(QUOTA_XATTR.into(), text.into()),
                None => rare.xattrs.remove(QUOTA_XATTR),
            })
        });
        match (old, new) {
            (None, _) => self.tree.open_total(ino),
            (_, None) => self.tree.close_total(ino),
            _ => {}
        }

        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }
}
