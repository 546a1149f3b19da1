//! Tracks which lock owners hold ranges through which handles of this mount.

use crate::cluster::release_queue::Key;
use crate::tree::locks::Span;
use crate::tree::{Ino, LockOwner, SessionId, Zxid};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of conversions recorded per owner. Beyond it, the oldest two are merged.
const CONVERSIONS_MAX: usize = 64;

/// The locks held through this mount, indexed by owner and by handle.
#[derive(Clone, Default, Encode, Decode)]
pub struct Holders {
    /// The session in which each (inode, owner, handle) was granted a lock.
    by_owner: BTreeMap<(Ino, LockOwner, u64), SessionId>,
    /// The same entries, ordered by handle.
    by_handle: BTreeSet<(u64, Ino, LockOwner)>,
    /// The conversions of each owner: ranges it requested while it already held or awaited part of
    /// them, with the tree's zxid at the time.
    converted: BTreeMap<Key, Vec<(Span, Zxid)>>,
}

impl Holders {
    pub fn add(&mut self, session: SessionId, (ino, owner): Key, fh: u64) {
        self.by_owner.insert((ino, owner, fh), session);
        self.by_handle.insert((fh, ino, owner));
    }

    /// Adds `fh` for an owner that already holds a lock and requests another. Otherwise closing the
    /// older handles would release the new lock too.
    pub fn extend(&mut self, session: SessionId, key: Key, fh: u64) {
        if self.session(key).is_some() {
            self.add(session, key, fh);
        }
    }

    /// Records a conversion. Its result counts as held, whatever reply the caller gets.
    pub fn convert(&mut self, session: SessionId, key: Key, fh: u64, (span, at): (Span, Zxid)) {
        self.add(session, key, fh);
        let all = self.converted.entry(key).or_default();
        all.retain(|(other, _)| *other != span);
        all.push((span, at));
        if all.len() > CONVERSIONS_MAX {
            let ((oldest, _), (next, _)) = (all.remove(0), &mut all[0]);
            *next = Span { start: oldest.start.min(next.start), end: oldest.end.max(next.end) };
        }
    }

    /// Returns whether the owner requested a conversion overlapping `span` at or after zxid
    /// `since`.
    pub fn has_converted(&self, key: Key, span: Span, since: Zxid) -> bool {
        let mut all = self.converted.get(&key).into_iter().flatten();
        all.any(|(other, at)| *at >= since && other.overlaps(span))
    }

    /// Returns all owners with their sessions, once per handle.
    pub fn all(&self) -> impl Iterator<Item = (SessionId, Key)> {
        self.by_owner.iter().map(|(&(ino, owner, _), session)| (*session, (ino, owner)))
    }

    /// Returns whether any owner holds a lock on the file.
    pub fn any(&self, ino: Ino) -> bool {
        self.by_owner.range((ino, 0, 0)..=(ino, u64::MAX, u64::MAX)).next().is_some()
    }

    /// Returns the newest session in which the owner holds a lock on the file.
    pub fn session(&self, (ino, owner): Key) -> Option<SessionId> {
        self.by_owner.range((ino, owner, 0)..=(ino, owner, u64::MAX)).map(|(_, s)| *s).max()
    }

    /// Returns the locks held through a handle, with their sessions.
    pub fn through(&self, fh: u64) -> Vec<(SessionId, Key)> {
        self.keys_of(fh).filter_map(|key| Some((self.session(key)?, key))).collect()
    }

    /// Drops all locks of session `lost` and of earlier sessions.
    pub fn session_lost(&mut self, lost: SessionId) {
        let Holders { by_owner, by_handle, converted } = self;
        by_owner.retain(|&(ino, owner, fh), session| {
            let is_current = *session > lost;
            if !is_current {
                by_handle.remove(&(fh, ino, owner));
                converted.remove(&(ino, owner));
            }
            is_current
        });
    }

    /// Removes all of an owner's locks on the file. Returns their session, and the handles that now
    /// hold no lock.
    pub fn forget(&mut self, key: Key) -> (Option<SessionId>, Vec<u64>) {
        let session = self.session(key);
        self.converted.remove(&key);
        let handles: Vec<u64> = self.handles_of(key).collect();
        for &fh in &handles {
            self.by_owner.remove(&(key.0, key.1, fh));
            self.by_handle.remove(&(fh, key.0, key.1));
        }
        (session, handles.into_iter().filter(|&fh| self.keys_of(fh).next().is_none()).collect())
    }

    /// Removes a closed handle from an owner. Returns the session of its locks if that was the
    /// owner's last handle.
    pub fn close(&mut self, key @ (ino, owner): Key, fh: u64) -> Option<SessionId> {
        self.by_handle.remove(&(fh, ino, owner));
        let session = self.by_owner.remove(&(ino, owner, fh));
        session
            .filter(|_| self.session(key).is_none())
            .inspect(|_| drop(self.converted.remove(&key)))
    }

    pub fn handles_of(&self, (ino, owner): Key) -> impl Iterator<Item = u64> {
        self.by_owner.range((ino, owner, 0)..=(ino, owner, u64::MAX)).map(|(&(_, _, fh), _)| fh)
    }

    fn keys_of(&self, fh: u64) -> impl Iterator<Item = Key> {
        let (first, last) = ((fh, Ino(0), 0), (fh, Ino(u64::MAX), u64::MAX));
        self.by_handle.range(first..=last).map(|&(_, ino, owner)| (ino, owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionId = SessionId(5);

    #[test]
    fn a_lock_is_released_with_its_last_handle() {
        let mut held = Holders::default();
        let (one, other) = ((Ino(20), 7), (Ino(21), 7));
        held.add(SESSION, one, 1);
        held.add(SESSION, one, 2);
        held.add(SESSION, other, 2);
        assert_eq!(held.close(one, 1), None);
        assert_eq!(held.session(one), Some(SESSION));
        assert_eq!([one, other].map(|key| held.close(key, 2)), [Some(SESSION); 2]);
        assert_eq!(held.session(one), None);
    }

    #[test]
    fn conversions_cover_their_own_range_and_survive_merging() {
        let (mut held, key) = (Holders::default(), (Ino(20), 7));
        let byte = |at| Span { start: at, end: at };
        (100..300).for_each(|at| held.convert(SESSION, key, 1, (byte(at), at)));
        assert!((100..300).all(|at| held.has_converted(key, byte(at), at)));
        assert!(!held.has_converted(key, byte(0), 0) && !held.has_converted(key, byte(298), 299));
    }

    #[test]
    fn removing_an_owner_clears_all_its_handles() {
        let mut held = Holders::default();
        held.add(SESSION, (Ino(20), 7), 1);
        held.add(SESSION, (Ino(20), 7), 2);
        held.add(SESSION, (Ino(20), 8), 2);
        assert_eq!(held.forget((Ino(20), 7)), (Some(SESSION), vec![1]));
        assert_eq!(held.forget((Ino(20), 7)), (None, vec![]));
        assert_eq!(held.forget((Ino(20), 8)), (Some(SESSION), vec![2]));
    }

    #[test]
    fn session_loss_keeps_locks_of_later_sessions() {
        let mut held = Holders::default();
        held.add(SessionId(3), (Ino(20), 7), 1);
        held.add(SESSION, (Ino(20), 8), 2);
        held.session_lost(SessionId(3));
        assert_eq!(held.session((Ino(20), 7)), None);
        assert_eq!(held.close((Ino(20), 7), 1), None);
        assert_eq!(held.session((Ino(20), 8)), Some(SESSION));
    }
}
