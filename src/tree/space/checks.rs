//! The checks that a command makes before it adds anything to the tree.

use super::capacity::Capacity;
use super::usage::SubtreeUsage;
use crate::limits::LOCK_COMMAND_BYTES_MAX;
use crate::tree::level::LOCK_LIMIT_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Name, Refusal, SessionId, TicketInfo, Tree};

/// What a name adds to the quotas of its directory.
#[derive(Clone, Copy)]
pub(crate) struct NameCharge {
    parent: Ino,
    bytes: u64,
}

impl NameCharge {
    pub fn new(parent: Ino, name: &[u8]) -> NameCharge {
        NameCharge { parent, bytes: name.len() as u64 }
    }
}

impl Txn<'_> {
    /// Checks that the inode `at`, or the directory `at`, may grow by `inodes` and `bytes`.
    ///
    /// # Errors
    /// [`Refusal::OVER_QUOTA`], `NoSpace`.
    pub fn check_space(&self, at: Ino, inodes: u64, bytes: u64) -> Result<(), Refusal> {
        for quota in self.tree.ledger.quotas_of(at) {
            self.check_quota(quota, SubtreeUsage::new(inodes, bytes))?;
        }
        self.check_tree_space(inodes, bytes)
    }

    /// Returns `NoSpace` if the tree has no room for `inodes` and `bytes`.
    pub fn check_tree_space(&self, inodes: u64, bytes: u64) -> Result<(), Refusal> {
        let tree = &self.tree;
        let fits = |capacity: Capacity| {
            (bytes == 0 || tree.bytes.saturating_add(bytes) <= capacity.bytes)
                && (inodes == 0 || tree.inodes.len() as u64 + inodes <= capacity.inodes)
        };

        if self.fits_own_capacity(fits) { Ok(()) } else { Err(Refusal::NoSpace) }
    }

    /// Checks a change against the quota of `directory`.
    pub fn check_quota(&self, directory: Ino, change: SubtreeUsage) -> Result<(), Refusal> {
        let quota = self.tree.quota(directory).expect("the ledger lists only quotas");
        quota.check(change).or_else(|refusal| self.enforce_quota(refusal))
    }

    /// Returns the refusal of a quota, unless the entry is exempt.
    pub fn enforce_quota(&self, refusal: Refusal) -> Result<(), Refusal> {
        if self.is_exempt_from_quotas() { Ok(()) } else { Err(refusal) }
    }

    /// Checks that quotas have room for a file that gets the name `new`, in place of `old`.
    pub fn check_arrival(
        &self,
        ino: Ino,
        old: Option<NameCharge>,
        new: NameCharge,
    ) -> Result<(), Refusal> {
        let ledger = &self.tree.ledger;

        for quota in ledger.quotas_of(new.parent) {
            let freed = old.filter(|old| ledger.is_charged(old.parent, quota));

            let mut change = SubtreeUsage::of_resize(freed.map_or(0, |old| old.bytes), new.bytes);
            if !ledger.is_charged(ino, quota) {
                change += self.tree.charge_of(ino);
            }
            self.check_quota(quota, change)?;
        }
        Ok(())
    }

    /// Checks that an inode may move from one directory to another, apart from its name.
    ///
    /// # Errors
    /// `CrossDevice` if a directory would enter or leave a quota, because counting its contents
    /// is unbounded work. [`Refusal::OVER_QUOTA`].
    pub fn check_crossing(&self, ino: Ino, from: Ino, to: Ino) -> Result<(), Refusal> {
        let ledger = &self.tree.ledger;

        if ledger.quotas_of(from).eq(ledger.quotas_of(to)) {
            Ok(())
        } else if self.inode(ino)?.is_directory() {
            Err(Refusal::CrossDevice)
        } else {
            self.check_arrival(ino, None, NameCharge { parent: to, bytes: 0 })
        }
    }

    /// Returns whether the proposing host may have `added` more tickets or ranges.
    pub fn has_room_for_locks(&self, added: u64) -> bool {
        let total = self.tree.locks.len() as u64 + added;
        let fits = |capacity: Capacity| {
            let of_host = || self.tree.locks_of_host(self.session) + added;
            total <= capacity.host_locks
                || total <= capacity.locks && of_host() <= capacity.host_locks
        };

        self.tree.level < LOCK_LIMIT_LEVEL
            || self.fits_own_capacity(fits)
                && self.tree.token_has_room_for_locks(self.session, added as usize)
    }

    /// Returns `Invalid` if the description of a lock's process is too large to keep.
    pub fn check_lock_process(&self, process: &TicketInfo) -> Result<(), Refusal> {
        let is_too_large =
            self.tree.level >= LOCK_LIMIT_LEVEL && process.command.len() > LOCK_COMMAND_BYTES_MAX;
        if is_too_large { Err(Refusal::Invalid) } else { Ok(()) }
    }

    fn fits_own_capacity(&self, fits: impl Fn(Capacity) -> bool) -> bool {
        fits(self.tree.user_capacity())
            || self.has_root_rights() && fits(Capacity::of(self.tree.limits))
    }
}

impl Tree {
    /// Returns the tickets and ranges of all sessions that share a host with `session`.
    fn locks_of_host(&self, session: SessionId) -> u64 {
        let host = self.serving_host(session);
        let own = self.locks.counts().filter(|(other, _)| self.serving_host(*other) == host);
        own.map(|(_, count)| count as u64).sum()
    }

    /// Returns the host of a session, or of a ZooKeeper client's gateway.
    fn serving_host(&self, session: SessionId) -> Option<&Name> {
        self.host_of(session).or_else(|| self.host_of(self.znodes().session(session)?.gateway))
    }
}
