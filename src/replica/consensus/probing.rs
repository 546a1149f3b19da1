//! Adjusts how a leader probes a follower's log, for slow links and slow disks.
//!
//! raft-rs repeats a probe, with up to 1 MiB of entries, at every heartbeat response until the
//! follower acknowledges it. On a slow link the copies pile up behind the first. So a large probe
//! leaves without its entries, and they are sent once, after the follower has accepted it.

use super::commit_notice::is_append_ack;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Raft, StateRole, Storage};

/// A probe keeps its entries up to this size, which saves a round trip after most elections.
const PROBE_BYTES_MAX: usize = 4 << 10;

/// Removes the entries from large probes that raft has not handed out yet.
pub(crate) fn strip<S: Storage>(raft: &mut Raft<S>) {
    if raft.state != StateRole::Leader {
        return;
    }
    let mut messages = std::mem::take(&mut raft.msgs);
    for message in &mut messages {
        let is_probed =
            |to| raft.prs().get(to).is_some_and(|peer| peer.state == ProgressState::Probe);
        if message.get_msg_type() == MessageType::MsgAppend
            && is_probed(message.to)
            && message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > PROBE_BYTES_MAX
        {
            message.take_entries();
        }
    }
    raft.msgs = messages;
}

/// Looks at a message before raft steps it, and ends probing if it accepts an empty probe.
///
/// raft-rs ends probing only when an acknowledgment advances the follower's matched index.
pub(crate) fn before_step<S: Storage>(raft: &mut Raft<S>, message: &Message) {
    if !is_append_ack(message) || raft.state != StateRole::Leader || message.term != raft.term {
        return;
    }
    let progress = raft.prs().get(message.from);
    let Some(progress) = progress.filter(|peer| peer.state == ProgressState::Probe) else { return };
    let accepts_empty_probe = progress.matched == message.index
        && progress.next_idx == message.index + 1
        && message.index < raft.raft_log.last_index();
    // A probe that is still queued cannot be recognized once probing has ended.
    strip(raft);
    if accepts_empty_probe && let Some(progress) = raft.mut_prs().get_mut(message.from) {
        progress.become_replicate();
        raft.send_append(message.from);
    }
}

/// Sends more entries to a follower that has applied the log up to `index`. Its disk may be far
/// from acknowledging them, but they have arrived, and its log matches up to there.
pub(crate) fn on_applied<S: Storage>(raft: &mut Raft<S>, follower: u64, index: u64) {
    if raft.state != StateRole::Leader || index > raft.raft_log.last_index() {
        return;
    }
    let Some(progress) = raft.mut_prs().get_mut(follower) else { return };

    // Before its first acknowledgment, the follower may not have stored this term.
    let ends_probe =
        progress.state == ProgressState::Probe && (1..index).contains(&progress.matched);
    if ends_probe {
        progress.become_replicate();
        progress.optimistic_update(index);
    }

    let was_paused = progress.is_paused();
    progress.ins.free_to(index);
    if ends_probe || (was_paused && !progress.is_paused()) {
        raft.send_append(follower);
    }
}
