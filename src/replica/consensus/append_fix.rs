//! Works around two faults of `batch_append` in raft-rs 0.7 by correcting outgoing appends.
//!
//! raft-rs adds entries to an append that is still queued. If that append is empty, it does not
//! check that the entries follow its index, and after a follower's rejection they do not. The
//! follower would drop the message as invalid and wait for the next heartbeat.
//!
//! Nor does it keep such an append to `max_size_per_msg`. On a slow link, nothing would commit
//! until the whole backlog has arrived, and observers would see no progress.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Raft, Storage};

/// Sets the index and log term of each current-term append to the entry before its first one.
pub(crate) fn fix_prev_index<S: Storage>(leader: &Raft<S>, messages: &mut [Message]) {
    let is_append = |message: &&mut Message| {
        message.get_msg_type() == MessageType::MsgAppend && message.term == leader.term
    };
    for append in messages.iter_mut().filter(is_append) {
        let before = append.entries.first().map(|first| first.index - 1);
        if let Some(before) = before.filter(|before| *before != append.index)
            && let Ok(term) = leader.raft_log.term(before)
        {
            (append.index, append.log_term) = (before, term);
        }
    }
}

/// Divides each append into ones with at most `bytes_max` of entries. A larger entry goes alone.
pub(crate) fn split_large(messages: Vec<Message>, bytes_max: u64) -> Vec<Message> {
    let mut split = Vec::with_capacity(messages.len());

    for mut message in messages {
        while message.get_msg_type() == MessageType::MsgAppend
            && let Some(count) = count_fitting(&message.entries, bytes_max)
        {
            let mut entries = message.take_entries().into_vec();
            let mut first = message.clone();

            (message.index, message.log_term) = (entries[count - 1].index, entries[count - 1].term);
            message.set_entries(entries.split_off(count).into());
            first.set_entries(entries.into());
            split.push(first);
        }
        split.push(message);
    }
    split
}

/// Returns how many of `entries` the first append takes, or `None` if it takes all.
fn count_fitting(entries: &[Entry], bytes_max: u64) -> Option<usize> {
    let mut bytes = 0;

    entries.iter().enumerate().position(|(number, entry)| {
        bytes += entry.data.len() as u64;
        number > 0 && bytes > bytes_max
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::Config;
    use raft::storage::MemStorage;

    #[test]
    fn a_large_append_becomes_a_chain_of_small_ones() {
        let entry = |(index, bytes)| Entry {
            index,
            term: index / 2,
            data: vec![0; bytes].into(),
            ..Entry::default()
        };
        let mut append = Message { index: 4, log_term: 2, commit: 3, ..Message::default() };
        append.set_msg_type(MessageType::MsgAppend);
        append.set_entries((5..).zip([11, 4, 6, 1, 10]).map(entry).collect());

        let split = split_large(vec![append], 10);
        let spans = split.iter().map(|it| (it.index, it.log_term, it.entries.len(), it.commit));
        assert_eq!(Vec::from_iter(spans), [(4, 2, 1, 3), (5, 2, 2, 3), (7, 3, 1, 3), (8, 4, 1, 3)]);
    }

    #[test]
    fn fixes_entries_batched_into_an_empty_append() {
        let config =
            Config { id: 1, batch_append: true, max_size_per_msg: 999, ..Config::default() };
        let storage = MemStorage::new_with_conf_state((vec![1, 2], vec![]));
        let mut leader =
            Raft::new(&config, storage, &slog::Logger::root(slog::Discard, slog::o!())).unwrap();
        leader.become_candidate();
        leader.become_leader();
        assert!(leader.append_entry(&mut [Entry::default(), Entry::default()]));
        let follower = leader.mut_prs().get_mut(2).unwrap();
        follower.maybe_update(1);
        follower.become_replicate();
        leader.send_append(2);
        leader.msgs.clear();

        leader.send_append(2);
        let mut rejection = Message { from: 2, to: 1, term: 1, ..Message::default() };
        rejection.set_msg_type(MessageType::MsgAppendResponse);
        (rejection.reject, rejection.index, rejection.reject_hint) = (true, 3, 1);
        leader.step(rejection).unwrap();

        let mut messages = std::mem::take(&mut leader.msgs);
        let span = |message: &Message| (message.index, message.log_term, message.entries[0].index);
        assert_eq!(span(&messages[0]), (3, 1, 2), "raft-rs is fixed; remove this workaround");
        fix_prev_index(&leader, &mut messages);
        assert_eq!(span(&messages[0]), (1, 1, 2));
    }
}
