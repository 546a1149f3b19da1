//! Watermarks, by which any number of observers release an orphan in one entry per replica.
//!
//! An observer's watermark is a log index. Of the orphans up to there, it has open only those that
//! it has kept by name ([`OrphanCommand::Keep`]). It reports the watermark to its replica, outside
//! the log. The replica proposes the lowest of its observers ([`ReplicaWatermark`]), and an orphan
//! stays *pending* until every replica that has observers has passed it.

use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::meta::session::Session;
use crate::tree::txn::Txn;
use crate::tree::{
    Ino, Level, OBSERVER_PREFIX, Refusal, ReplicaId, Reply, SessionId, Tree, WATERMARK_LEVEL, Zxid,
};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

/// What an observer says about orphans. The order of variants is part of the disk format.
#[derive(Encode, Decode)]
pub(crate) enum OrphanCommand {
    /// The session has these open, until it sends `LetGo`.
    Keep(Vec<Ino>),
    /// The session's watermark. The replica takes it, and proposes nothing.
    Report(Zxid),
}

/// The lowest watermark among a replica's observers. The order of fields is part of the disk
/// format.
#[derive(Encode, Decode)]
pub(crate) struct ReplicaWatermark {
    pub replica: ReplicaId,
    pub up_to: Zxid,
    /// The index of the tree from which the replica knew its observers' sessions.
    pub as_of: Zxid,
}

#[derive(Clone, Default)]
pub(in crate::tree) struct Watermarks {
    /// The pending orphans, by the entry that unlinked them.
    pub pending: CowMap<(Zxid, Ino), (), 64>,
    pub marks: Marks,
}

/// The order of the fields here and in [`Mark`] is the snapshot encoding.
#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(in crate::tree) struct Marks {
    by_replica: BTreeMap<ReplicaId, Mark>,
    /// Every observer has passed this index.
    lowest: Zxid,
}

#[derive(Clone, Copy, Default, PartialEq, Encode, Decode)]
struct Mark {
    up_to: Zxid,
    /// The last entry that moved an observer's session to the replica.
    last_arrival: Zxid,
}

/// An orphan that some observer may not have passed.
#[derive(Clone, Copy)]
pub(crate) struct PendingOrphan {
    pub unlinked_at: Zxid,
    pub ino: Ino,
}

impl Watermarks {
    /// Returns the oldest pending orphan, if every observer has passed it.
    pub fn first_passed(&self) -> Option<(Zxid, Ino)> {
        let (key, ()) = self.pending.first()?;
        (key.0 <= self.marks.lowest).then_some(key)
    }

    /// Makes replica `to` answer for a session that arrives in entry `zxid`.
    pub fn move_session(&mut self, from: ReplicaId, to: ReplicaId, zxid: Zxid) {
        let brought = self.up_to(from);
        let mark = self.marks.by_replica.entry(to).or_default();

        *mark = Mark { up_to: mark.up_to.min(brought), last_arrival: zxid };
    }

    fn up_to(&self, replica: ReplicaId) -> Zxid {
        self.marks.by_replica.get(&replica).map_or(0, |mark| mark.up_to)
    }
}

impl Session {
    /// Returns whether the session releases orphans by a watermark.
    pub fn has_watermark(&self, level: Level) -> bool {
        level >= WATERMARK_LEVEL && self.state.client.starts_with(OBSERVER_PREFIX)
    }
}

impl Tree {
    /// Returns the pending orphans that were unlinked after `zxid`, oldest first.
    pub(crate) fn pending_orphans(&self, after: Zxid) -> impl Iterator<Item = PendingOrphan> {
        let later = self.watermarks.pending.from((after.saturating_add(1), Ino(0)));
        later.map(|((unlinked_at, ino), ())| PendingOrphan { unlinked_at, ino })
    }

    /// Returns the oldest pending orphan that the replica's watermark has not passed.
    pub(crate) fn next_orphan_at(&self, replica: ReplicaId) -> Option<PendingOrphan> {
        self.pending_orphans(self.watermarks.up_to(replica)).next()
    }

    /// Returns the orphans that the session keeps until it sends `LetGo`.
    pub(crate) fn kept_by_name(&self, session: SessionId) -> impl Iterator<Item = Ino> {
        let open = self.open_orphans.from((session, Ino(0)));
        open.map_while(move |((owner, ino), ())| (owner == session).then_some(ino))
    }

    pub(crate) fn is_orphan(&self, ino: Ino) -> bool {
        self.orphans.contains(ino)
    }

    /// Raises the lowest watermark to that of the replicas that have observers.
    pub(in crate::tree) fn raise_lowest_watermark(&mut self) {
        let observers = self.sessions.iter().filter(|(_, it)| it.has_watermark(self.level));
        let replicas = BTreeSet::from_iter(observers.map(|(_, session)| session.state.replica));
        let lowest = replicas.iter().map(|replica| self.watermarks.up_to(*replica)).min();

        let marks = &mut self.watermarks.marks;
        marks.lowest = marks.lowest.max(lowest.unwrap_or(self.zxid));
        marks.by_replica.retain(|replica, _| replicas.contains(replica));
    }
}

impl Txn<'_> {
    /// Runs an [`OrphanCommand`]. Inodes that are not orphans are ignored.
    pub fn execute_orphan_command(&mut self, command: OrphanCommand) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        let inodes = match command {
            OrphanCommand::Keep(inodes) if inodes.len() <= WORK_IN_ONE_ENTRY_MAX => inodes,
            _ => return Err(Refusal::Invalid),
        };

        for ino in inodes {
            if self.tree.session_may_read(session, ino)
                && !self.tree.is_kept_by_holds(ino)
                && let Some(orphan) = self.tree.orphans.get_mut(ino)
                && self.tree.open_orphans.insert((session, ino), ()).is_none()
            {
                orphan.open_count += 1;
            }
        }
        Ok(Reply::Done)
    }

    /// Runs a [`ReplicaWatermark`].
    ///
    /// # Errors
    /// `Stale` if a session has arrived that the replica did not know of.
    pub fn raise_watermark(&mut self, watermark: ReplicaWatermark) -> Result<Reply, Refusal> {
        let ReplicaWatermark { replica, up_to, as_of } = watermark;
        if self.session != SessionId::NONE || up_to > as_of || as_of >= self.zxid() {
            return Err(Refusal::Invalid);
        }

        let mark = self.tree.watermarks.marks.by_replica.entry(replica).or_default();
        if mark.last_arrival > as_of {
            return Err(Refusal::Stale);
        }
        mark.up_to = mark.up_to.max(up_to);

        self.tree.raise_lowest_watermark();
        self.run_deferred_work();
        Ok(Reply::Done)
    }

    /// Ends the wait for the orphans that every observer has passed, within `budget`.
    pub fn release_passed_orphans(&mut self, budget: &mut usize) {
        while *budget > 0
            && let Some((unlinked_at, ino)) = self.tree.watermarks.first_passed()
        {
            self.tree.watermarks.pending.remove((unlinked_at, ino));
            self.free_if_released(ino);
            *budget -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::znodes::tests::fixture::Fixture;
    use crate::tree::{Command, NewNode};

    /// Returns a tree whose only sessions are observers of replicas 1 and 2, and an orphan.
    fn with_orphan() -> (Fixture, [SessionId; 2], Ino) {
        let mut it = Fixture::new();
        it.tree.level = WATERMARK_LEVEL;
        for session in [it.gateway, it.mount] {
            it.apply(session, Command::CloseSession).unwrap();
        }

        let observers = [1, 2].map(|number| {
            let host = b"h"[..].into();
            let client = format!("mount-{number:016x}").into_bytes().into();
            let replica = ReplicaId(number);
            let open =
                Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };
            it.apply(SessionId::NONE, open).unwrap();
            SessionId(it.tree.zxid())
        });

        it.mount = observers[0];
        it.make("/f", NewNode::File, 0o644).unwrap();
        let ino = it.ino("/f").unwrap();
        it.remove("/f").unwrap();
        (it, observers, ino)
    }

    fn raise(it: &mut Fixture, replica: u64, as_of: Zxid) -> Result<Reply, Refusal> {
        let watermark = ReplicaWatermark { replica: ReplicaId(replica), up_to: as_of, as_of };
        it.apply(SessionId::NONE, watermark.to_command())
    }

    /// F9
    #[test]
    fn an_orphan_waits_for_every_replica_and_for_who_keeps_it() {
        let (mut it, observers, ino) = with_orphan();
        let unlinked_at = it.tree.zxid();
        raise(&mut it, 1, unlinked_at).unwrap();
        raise(&mut it, 2, unlinked_at - 1).unwrap();
        assert_eq!(it.tree.kept_for(observers[1]), [ino]);

        it.apply(observers[1], OrphanCommand::Keep(vec![ino]).to_command()).unwrap();
        raise(&mut it, 2, unlinked_at).unwrap();
        it.tree = Tree::read_snapshot(&mut &it.snapshot()[..], WATERMARK_LEVEL).unwrap();
        assert!(it.tree.is_orphan(ino) && it.tree.kept_for(observers[0]).is_empty());

        it.apply(observers[1], Command::LetGo { inodes: vec![ino] }).unwrap();
        assert!(it.tree.attributes(ino).is_none());
    }

    /// F9
    #[test]
    fn a_session_that_moves_brings_its_orphans_along() {
        let (mut it, observers, ino) = with_orphan();
        let unlinked_at = it.tree.zxid();
        raise(&mut it, 1, unlinked_at).unwrap();

        let session = observers[1];
        let replica = ReplicaId(1);
        it.apply(SessionId::NONE, Command::MoveSession { session, nonce: 1, moves: 1, replica })
            .unwrap();
        assert_eq!(raise(&mut it, 1, unlinked_at), Err(Refusal::Stale));
        raise(&mut it, 2, unlinked_at).unwrap();
        assert!(it.tree.is_orphan(ino));

        let moved_at = it.tree.zxid();
        raise(&mut it, 1, moved_at).unwrap();
        assert!(it.tree.attributes(ino).is_none());
    }
}
