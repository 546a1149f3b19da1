//! Keeps followers of releases up to 0.1.7 from acknowledging writes early.
//!
//! If all new entries are writes by clients of the leader, such a follower may promise to block its
//! reads until it has applied them. It then reports them as visible only with its next heartbeat.
//! The promise can run out too soon, so this leader ignores it, and its writers would wait for that
//! heartbeat. While the members run different versions, it therefore begins each such batch with an
//! empty entry.

use crate::replica::PeerMessage;
use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::replica::session_table::SessionTable;
use crate::tree::{ReplicaId, Zxid, entry};
use raft::eraftpb::Entry;

/// Inserts an empty entry before a batch that could be acknowledged early.
pub(crate) fn prevent_early_ack(ctx: &Context, sessions: &SessionTable, batch: &mut Vec<Entry>) {
    let is_own_write = |entry: &Entry| {
        let write = entry::writer_and_file(&entry.data, ctx.config.program.level);
        write.is_some_and(|(session, _)| sessions.replica(session) == Some(ctx.config.id))
    };

    if batch.iter().all(is_own_write) {
        batch.insert(0, Entry::default());
    }
}

/// Answers [`PeerMessage::Recall`]. A follower of release 0.1.2 blocks its mounts until it learns
/// where its open-ended early ack ends.
pub(crate) fn release_open_early_ack(
    ctx: &Context,
    outbox: &mut Outbox,
    follower: ReplicaId,
    term: u64,
    zxid: Zxid,
) {
    if ctx.leads_in(term) {
        let filler = Vec::new();
        outbox.send(follower, PeerMessage::Discharge { term, zxid, end: zxid, filler });
    }
}
