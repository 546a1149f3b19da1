//! A mount's lock state across a handover or a crash.

use super::Locks;
use super::close_detection::SavedWatches;
use super::dotlocks::SavedDotlocks;
use super::holders::Holders;
use super::request::Waits;
use crate::cluster::jobs::REGISTRY;
use crate::cluster::release_queue::Key;
use crate::mount::holdings::{FileLock, LockKind};
use crate::mount::recovery::Accounts;
use crate::tree::locks::Owner;
use crate::tree::{LockOwner, SessionId, Tree};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Encode, Decode)]
pub(crate) struct SavedLocks {
    holders: Holders,
    /// The holders that had a lock in the tree. The others had unlocked all their ranges.
    held: BTreeSet<Key>,
    waits: Waits,
    polling_jobs: BTreeSet<u64>,
    registrations: BTreeMap<u64, SessionId>,
    watches: SavedWatches,
    dotlocks: SavedDotlocks,
}

impl Locks {
    /// Restores a lock of the holdings, whose handle is open again.
    pub(in crate::mount) fn recover(&self, lock: &FileLock, is_job: bool) {
        if let LockKind::Range(owner) = lock.kind {
            self.holders.lock().add(lock.session, (lock.ino, owner), lock.fh);
            self.restore_extent(lock.session, (lock.ino, owner));
        }

        if is_job {
            self.jobs.lock().handles.insert(lock.fh);
            self.registrations.0.lock().insert(lock.fh, lock.session);
        }
    }

    pub(in crate::mount) fn account(&self, accounts: &mut Accounts) {
        accounts.owners.extend(self.holders.lock().all().map(|(_, key)| key));
        accounts.owners.extend(self.registrations.0.lock().keys().map(|fh| (REGISTRY, *fh)));
        accounts.waiters.extend(self.inherited_waits.lock().keys());
    }

    pub(in crate::mount) fn owners(&self) -> BTreeSet<LockOwner> {
        self.holders.lock().all().map(|(_, (_, owner))| owner).collect()
    }

    pub(in crate::mount) fn save(&self, tree: &Tree) -> SavedLocks {
        let holders = self.holders.lock().clone();
        let mut waits = self.waits.lock().clone();
        waits.append(&mut self.inherited_waits.lock());

        let watches = self.close_detector.save();
        let dotlocks = self.save_dotlocks();
        let polling_jobs = self.jobs.lock().handles.clone();
        let registrations = self.registrations.0.lock().clone();
        let held = held_in(&holders, tree);
        SavedLocks { holders, held, waits, polling_jobs, registrations, watches, dotlocks }
    }

    /// Restores the state, and fences the holders whose locks were broken meanwhile.
    pub(in crate::mount) fn restore(&self, saved: SavedLocks) {
        let still_held = held_in(&saved.holders, &self.core.cluster.tree());

        *self.holders.lock() = saved.holders;
        *self.inherited_waits.lock() = saved.waits;
        *self.registrations.0.lock() = saved.registrations;
        self.jobs.lock().handles = saved.polling_jobs;
        self.close_detector.restore(saved.watches);
        self.restore_dotlocks(saved.dotlocks);

        for (ino, owner) in saved.held.difference(&still_held) {
            self.lock_broken(*ino, *owner);
        }

        // A daemon of 0.1.9 also hands over the owners that have unlocked their last range.
        let owners = BTreeSet::from_iter(self.holders.lock().all());
        for (session, key) in owners {
            self.remove_owner_without_ranges(session, key, None);
            self.restore_extent(session, key);
        }
    }

    /// Tells an owner's handles what it has locked, so that they know the unlock of a lost lock.
    fn restore_extent(&self, session: SessionId, key @ (ino, owner): Key) {
        let extent = self.core.cluster.tree().lock_extent(ino, Owner { session, owner });
        let Some(extent) = extent else { return };

        let handles = Vec::from_iter(self.holders.lock().handles_of(key));
        handles.into_iter().for_each(|fh| self.core.handles.record_range(fh, session, extent));
    }

    /// Fences the recovered holders whose locks were broken since `saved`. Those of an ended
    /// session are fenced by its end, and stay in the holdings for the guard.
    pub(in crate::mount) fn fence_broken(&self, saved: &SavedLocks) {
        let tree = self.core.cluster.frozen();

        for &(ino, owner) in saved.held.difference(&held_in(&saved.holders, &tree)) {
            let session = saved.holders.session((ino, owner));
            if session.is_some_and(|session| tree.client_of(session).is_some()) {
                self.lock_broken(ino, owner);
            }
        }
    }
}

fn held_in(holders: &Holders, tree: &Tree) -> BTreeSet<Key> {
    let is_held = |&(session, (ino, owner)): &(SessionId, Key)| {
        tree.lock_token(ino, Owner { session, owner }).is_some()
    };
    holders.all().filter(is_held).map(|(_, key)| key).collect()
}
