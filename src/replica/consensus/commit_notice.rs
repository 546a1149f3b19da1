//! Spares a follower the response to an append that only advances the commit index.
//!
//! That response would repeat the previous one. If the previous one was lost, the leader sends
//! another empty append after its next heartbeat. That one advances nothing, and is answered.

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, Storage};

/// The last append response of this follower.
#[derive(Default, PartialEq)]
pub(crate) struct LastAck {
    term: u64,
    index: u64,
}

impl LastAck {
    /// Steps Raft with `message`, and drops the response if it is redundant.
    pub(crate) fn step<S: Storage>(
        &mut self,
        raw: &mut RawNode<S>,
        message: Message,
    ) -> raft::Result<()> {
        let is_empty_append =
            message.get_msg_type() == MessageType::MsgAppend && message.entries.is_empty();
        let committed = raw.raft.raft_log.committed;
        let queued = raw.raft.msgs.len();
        raw.step(message)?;

        if let Some(response) = raw.raft.msgs.get(queued).filter(|it| is_append_ack(it)) {
            let ack = LastAck { term: response.term, index: response.index };
            if is_empty_append && ack == *self && raw.raft.raft_log.committed > committed {
                raw.raft.msgs.remove(queued);
            }
            *self = ack;
        }
        Ok(())
    }
}

/// Returns whether the message is a successful append response.
pub(super) fn is_append_ack(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}
