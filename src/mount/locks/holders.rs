//! Which owners hold ranges through which handles of this mount.

use crate::cluster::releases::Key;
use crate::tree::locks::Span;
use crate::tree::{Ino, LockOwner, SessionId, Zxid};
use std::collections::{BTreeMap, BTreeSet};

/// So many of an owner's are told apart; older ones are taken for one.
const CONVERSIONS_MAX: usize = 64;

#[derive(Default)]
pub struct Holders {
    /// The session in which each was granted.
    by_owner: BTreeMap<(Ino, LockOwner, u64), SessionId>,
    /// The same facts.
    by_handle: BTreeSet<(u64, Ino, LockOwner)>,
    /// The bytes that each asked for although it held or waited for some, and where the tree stood.
    converted: BTreeMap<Key, Vec<(Span, Zxid)>>,
}

impl Holders {
    pub fn add(&mut self, session: SessionId, (ino, owner): Key, fh: u64) {
        self.by_owner.insert((ino, owner, fh), session);
        self.by_handle.insert((fh, ino, owner));
    }

    /// An owner asks for more: what it has had through other handles does not go with them now, for
    /// this would go too.
    pub fn extend(&mut self, session: SessionId, key: Key, fh: u64) {
        if self.session(key).is_some() {
            self.add(session, key, fh);
        }
    }

    /// What comes of a conversion is held, whatever its caller is told.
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

    pub fn has_converted(&self, key: Key, span: Span, since: Zxid) -> bool {
        let mut all = self.converted.get(&key).into_iter().flatten();
        all.any(|(other, at)| *at >= since && other.overlaps(span))
    }

    /// Whether anybody holds anything of the file.
    pub fn any(&self, ino: Ino) -> bool {
        self.by_owner.range((ino, 0, 0)..=(ino, u64::MAX, u64::MAX)).next().is_some()
    }

    /// The session, the newest of them, in which the owner holds anything of the file.
    pub fn session(&self, (ino, owner): Key) -> Option<SessionId> {
        self.by_owner.range((ino, owner, 0)..=(ino, owner, u64::MAX)).map(|(_, s)| *s).max()
    }

    /// What is held through a handle, and in which session.
    pub fn through(&self, fh: u64) -> Vec<(SessionId, Key)> {
        self.keys_of(fh).filter_map(|key| Some((self.session(key)?, key))).collect()
    }

    /// This session and those before it are over, and all that was held in them.
    pub fn session_lost(&mut self, lost: SessionId) {
        let Holders { by_owner, by_handle, converted } = self;
        by_owner.retain(|&(ino, owner, fh), session| {
            let keeps = *session > lost;
            if !keeps {
                by_handle.remove(&(fh, ino, owner));
                converted.remove(&(ino, owner));
            }
            keeps
        });
    }

    /// The owner gave back all it held of the file. In which session; and the handles through which
    /// nothing is held now.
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

    /// The handle is closed. The session in which the owner held something through it, unless it
    /// has another handle for that.
    pub fn close(&mut self, key @ (ino, owner): Key, fh: u64) -> Option<SessionId> {
        self.by_handle.remove(&(fh, ino, owner));
        let session = self.by_owner.remove(&(ino, owner, fh));
        session
            .filter(|_| self.session(key).is_none())
            .inspect(|_| drop(self.converted.remove(&key)))
    }

    fn handles_of(&self, (ino, owner): Key) -> impl Iterator<Item = u64> {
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

    const NOW: SessionId = SessionId(5);

    #[test]
    fn a_lock_is_given_back_with_the_last_handle_it_was_taken_through() {
        let mut held = Holders::default();
        let (one, other) = ((Ino(20), 7), (Ino(21), 7));
        held.add(NOW, one, 1);
        held.add(NOW, one, 2);
        held.add(NOW, other, 2);
        assert_eq!(held.close(one, 1), None);
        assert_eq!(held.session(one), Some(NOW));
        assert_eq!([one, other].map(|key| held.close(key, 2)), [Some(NOW); 2]);
        assert_eq!(held.session(one), None);
    }

    #[test]
    fn a_conversion_is_of_its_own_bytes_and_never_forgotten() {
        let (mut held, key) = (Holders::default(), (Ino(20), 7));
        let byte = |at| Span { start: at, end: at };
        (100..300).for_each(|at| held.convert(NOW, key, 1, (byte(at), at)));
        assert!((100..300).all(|at| held.has_converted(key, byte(at), at)));
        assert!(!held.has_converted(key, byte(0), 0) && !held.has_converted(key, byte(298), 299));
    }

    #[test]
    fn an_owner_gives_back_through_all_its_handles() {
        let mut held = Holders::default();
        held.add(NOW, (Ino(20), 7), 1);
        held.add(NOW, (Ino(20), 7), 2);
        held.add(NOW, (Ino(20), 8), 2);
        assert_eq!(held.forget((Ino(20), 7)), (Some(NOW), vec![1]));
        assert_eq!(held.forget((Ino(20), 7)), (None, vec![]));
        assert_eq!(held.forget((Ino(20), 8)), (Some(NOW), vec![2]));
    }

    #[test]
    fn a_lost_session_takes_what_was_held_in_it_and_nothing_of_the_next() {
        let mut held = Holders::default();
        held.add(SessionId(3), (Ino(20), 7), 1);
        held.add(NOW, (Ino(20), 8), 2);
        held.session_lost(SessionId(3));
        assert_eq!(held.session((Ino(20), 7)), None);
        assert_eq!(held.close((Ino(20), 7), 1), None);
        assert_eq!(held.session((Ino(20), 8)), Some(NOW));
    }
}
