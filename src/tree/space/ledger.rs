//! The usage of the directories that have a quota.
//!
//! An inode is *charged* to each quota that has a name of it at or below its directory, once. An
//! orphan stays charged to the quotas of its last name, which it lists in an xattr. The
//! [`Ledger`] is derived from that, so it is part of neither snapshots nor the state hash.

use super::usage::SubtreeUsage;
use crate::limits::FREE_DELAY_MAX;
use crate::tree::inode::Inode;
use crate::tree::txn::{INODE_EXISTS, Txn};
use crate::tree::{Ino, Time, Tree};
use crate::util::cow_map::CowMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The xattr of an orphan that lists the directories of its quotas, in 8 bytes each.
const CHARGED_XATTR: &[u8] = b"user.keepfs.charged";

/// Directories that have a quota. The inodes of one directory share a set.
type QuotaSet = Arc<BTreeSet<Ino>>;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Ledger {
    /// The usage of each quota.
    totals: CowMap<Ino, SubtreeUsage, 64>,
    /// The quotas of each inode that has any, so that a write need not look for them.
    charged: CowMap<Ino, QuotaSet, 64>,
}

impl Ledger {
    pub fn is_empty(&self) -> bool {
        self.totals.is_empty()
    }

    /// Returns the directories whose quotas an inode is charged to.
    pub fn quotas_of(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        self.set_of(ino).into_iter().flat_map(|quotas| quotas.iter().copied())
    }

    pub fn is_charged(&self, ino: Ino, quota: Ino) -> bool {
        self.set_of(ino).is_some_and(|quotas| quotas.contains(&quota))
    }

    /// Records that an inode, its znode or its names have gone from `old` to `new` bytes.
    pub fn resize(&mut self, ino: Ino, old: u64, new: u64) {
        if old != new {
            self.add(ino, SubtreeUsage::of_resize(old, new));
        }
    }

    fn add(&mut self, ino: Ino, change: SubtreeUsage) {
        let Some(quotas) = self.set_of(ino).cloned() else { return };
        for quota in quotas.iter() {
            *self.totals.get_mut(*quota).expect("a charged quota has a total") += change;
        }
    }

    fn set_of(&self, ino: Ino) -> Option<&QuotaSet> {
        if self.is_empty() { None } else { self.charged.get(ino) }
    }

    fn assign(&mut self, ino: Ino, quotas: QuotaSet) {
        if quotas.is_empty() {
            self.charged.remove(ino);
        } else {
            self.charged.insert(ino, quotas);
        }
    }

    /// Changes the sets of many inodes. Those that were equal stay shared.
    fn edit_sets(&mut self, inodes: BTreeSet<Ino>, edit: impl Fn(&mut BTreeSet<Ino>)) {
        let none = QuotaSet::default();
        let mut edited = BTreeMap::<QuotaSet, QuotaSet>::new();

        for ino in inodes {
            let old = self.charged.get(ino).unwrap_or(&none).clone();
            let new = edited.entry(old).or_insert_with_key(|old| {
                let mut quotas = BTreeSet::clone(old);
                edit(&mut quotas);
                Arc::new(quotas)
            });
            self.assign(ino, new.clone());
        }
    }
}

/// Counting.
impl Tree {
    /// Returns what a directory's quota is charged. Visits all of it if the ledger was dropped.
    pub(super) fn quota_usage(&self, quota: Ino) -> SubtreeUsage {
        let total = self.ledger.totals.get(quota).copied();
        total.unwrap_or_else(|| self.sum_of_charges(&self.charged_to(quota)))
    }

    /// Returns whether a quota may be charged for removed files. A projection cannot tell.
    pub(crate) fn may_have_quotas(&self) -> bool {
        self.is_projection() || !self.ledger.is_empty()
    }

    /// Returns the removed inodes that a quota is charged for, but probably nobody has open.
    pub(crate) fn pending_frees(&self) -> impl Iterator<Item = Ino> {
        let since = Time::of(self.stamp.saturating_sub(FREE_DELAY_MAX.as_nanos() as u64));
        let is_pending = move |inode: &Inode| {
            let is_charged =
                inode.ext.as_ref().is_some_and(|it| it.xattrs.contains_key(CHARGED_XATTR));
            is_charged && inode.ctime > since
        };

        let orphans = self.orphans.iter().map(|(ino, _)| ino);
        let unwritten = orphans.filter(|ino| !self.writers.files.contains(*ino));
        unwritten.filter(move |ino| self.inodes.get(*ino).is_some_and(is_pending))
    }

    /// While this holds, a quota's refusal is not final, and so no reason for a warning.
    pub(crate) fn has_pending_frees(&self) -> bool {
        self.pending_frees().next().is_some()
    }

    /// Returns what an inode adds to a quota. The names in a directory are part of it.
    pub(super) fn charge_of(&self, ino: Ino) -> SubtreeUsage {
        let Some(inode) = self.inodes.get(ino) else { return SubtreeUsage::default() };
        let entries = inode.directory().into_iter().flat_map(|it| it.entries.after(0));
        let names: u64 = entries.map(|(_, entry)| entry.name.as_bytes().len() as u64).sum();

        let beside = self.znodes.stored_by(ino) + self.writers.reserved_in(ino);
        SubtreeUsage::new(1, inode.stored() + names + beside)
    }

    fn sum_of_charges(&self, inodes: &BTreeSet<Ino>) -> SubtreeUsage {
        let mut sum = SubtreeUsage::default();
        inodes.iter().for_each(|ino| sum += self.charge_of(*ino));
        sum
    }

    /// Finds the inodes of a quota, without the ledger.
    fn charged_to(&self, quota: Ino) -> BTreeSet<Ino> {
        let lists_quota = |orphan: &Ino| {
            let ext = self.inodes.get(*orphan).and_then(|inode| inode.ext.as_ref());
            let listed = ext.and_then(|rare| rare.xattrs.get(CHARGED_XATTR));
            listed.is_some_and(|listed| listed.chunks(8).any(|it| it == quota.0.to_le_bytes()))
        };
        let orphans = self.orphans.iter().map(|(ino, _)| ino).filter(lists_quota);

        let mut pending = Vec::from_iter(orphans.chain([quota]));
        let mut found = BTreeSet::new();
        while let Some(ino) = pending.pop() {
            if found.insert(ino)
                && let Some(directory) = self.inodes.get(ino).and_then(Inode::directory)
            {
                pending.extend(directory.entries.after(0).map(|(_, entry)| entry.ino));
                pending.extend(directory.hidden.iter().map(|(_, ticket)| *ticket));
            }
        }
        found
    }

    /// Starts to follow the usage of a directory that has got a quota.
    pub(super) fn open_total(&mut self, quota: Ino) {
        let inodes = self.charged_to(quota);
        let total = self.sum_of_charges(&inodes);

        self.ledger.totals.insert(quota, total);
        self.ledger.edit_sets(inodes, |quotas| _ = quotas.insert(quota));
    }

    /// Reverses [`Tree::open_total`].
    pub(super) fn close_total(&mut self, quota: Ino) {
        if self.ledger.totals.remove(quota).is_some() {
            let inodes = self.charged_to(quota);
            self.ledger.edit_sets(inodes, |quotas| _ = quotas.remove(&quota));
        }
    }

    /// Drops the ledger of a tree that is changed without commands. Its quotas are then counted
    /// for each query, and no command may be applied before [`Tree::rebuild_ledger`].
    pub(in crate::tree) fn drop_ledger(&mut self) {
        self.ledger = Ledger::default();
    }

    pub(in crate::tree) fn rebuild_ledger(&mut self) {
        let directories =
            self.inodes.iter().filter(|(_, it)| it.is_directory() && it.ext.is_some());
        let quotas = directories.map(|(ino, _)| ino).filter(|it| self.quota_limits(*it).is_some());
        let quotas = Vec::from_iter(quotas);

        self.drop_ledger();
        quotas.into_iter().for_each(|quota| self.open_total(quota));
    }

    /// Compares the ledger with a new one.
    pub(in crate::tree) fn check_ledger(&self) -> Result<(), String> {
        let mut rebuilt = self.clone();
        rebuilt.rebuild_ledger();

        if rebuilt.ledger == self.ledger {
            return Ok(());
        }
        Err(format!("quotas use {:?}, not {:?}", rebuilt.ledger.totals, self.ledger.totals))
    }
}

/// What the primitive operations call.
impl Tree {
    /// Charges an inode that has been put into `parent`. A directory brings no entries into a new
    /// quota, because it cannot be renamed there.
    pub(in crate::tree) fn charge(&mut self, parent: Ino, ino: Ino) {
        let Some(above) = self.ledger.set_of(parent) else { return };
        let quotas = match self.ledger.set_of(ino) {
            None => above.clone(),
            Some(own) if own.is_superset(above) => return,
            Some(own) => Arc::new(own.union(above).copied().collect()),
        };

        self.recharge(ino, quotas);
    }

    /// Stops charging an inode that is about to be freed.
    pub(in crate::tree) fn discharge(&mut self, ino: Ino) {
        if self.ledger.set_of(ino).is_some() {
            self.close_total(ino);
            self.recharge(ino, QuotaSet::default());
        }
    }

    fn recharge(&mut self, ino: Ino, quotas: QuotaSet) {
        let charge = self.charge_of(ino);

        self.ledger.add(ino, -charge);
        self.ledger.assign(ino, quotas);
        self.ledger.add(ino, charge);
    }
}

impl Txn<'_> {
    /// Like [`Txn::drop_link`], and updates the inode's quotas.
    pub fn release_name(&mut self, ino: Ino) {
        self.drop_link(ino);
        self.settle_quotas(ino);
    }

    /// Removes the list of quotas from an orphan that is about to get a name.
    pub fn forget_charges(&mut self, ino: Ino) {
        self.update_inode(ino, |inode| inode.update_ext(|rare| rare.xattrs.remove(CHARGED_XATTR)));
    }

    /// Updates the quotas of an inode that has lost a name.
    pub fn settle_quotas(&mut self, ino: Ino) {
        let Some(quotas) = self.tree.ledger.set_of(ino).cloned() else { return };
        let inode = self.tree.inodes.get(ino).expect(INODE_EXISTS);

        if inode.links == 0 {
            let listed = quotas.iter().flat_map(|quota| quota.0.to_le_bytes()).collect();
            self.update_inode(ino, |inode| {
                inode.update_ext(|rare| rare.xattrs.insert(CHARGED_XATTR.into(), listed))
            });
        } else if !inode.is_directory() {
            let mut remaining = BTreeSet::new();
            for parent in inode.parent_hints().filter_map(|hint| hint.parent()) {
                remaining.extend(self.tree.ledger.quotas_of(parent));
                if remaining == *quotas {
                    return;
                }
            }
            self.tree.recharge(ino, Arc::new(remaining));
        }
    }
}
