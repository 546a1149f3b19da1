//! Lets the keep-alives of many observers share one message to the leader.
//!
//! A message has one time, which its acknowledgment repeats. This replica puts its own time there,
//! and remembers the observers' times. Each of those is earlier, so no lease grows by that.

use crate::tree::SessionId;
use std::collections::BTreeMap;

/// The time of each session's keep-alive, on its observer's clock.
type SentTimes = BTreeMap<SessionId, u64>;

#[derive(Default)]
pub(crate) struct RelayedKeepAlives {
    waiting: SentTimes,
    /// What is not acknowledged yet, by the time in its message.
    in_flight: BTreeMap<u64, SentTimes>,
}

impl RelayedKeepAlives {
    pub(crate) fn push(&mut self, session: SessionId, sent: u64) {
        self.waiting.insert(session, sent);
    }

    /// Takes the sessions for a message with the time `now`, or `None` if none waits. Forgets the
    /// messages that are older than `timeout`.
    pub(crate) fn take_batch(&mut self, now: u64, timeout: u64) -> Option<Vec<SessionId>> {
        if self.waiting.is_empty() {
            return None;
        }

        while let Some(oldest) = self.in_flight.first_entry()
            && oldest.key() + timeout < now
        {
            oldest.remove();
        }

        let sessions = self.waiting.keys().copied().collect();
        self.in_flight.entry(now).or_default().append(&mut self.waiting);
        Some(sessions)
    }

    /// Returns the observer's time for a session that was acknowledged with the time `batch`.
    pub(crate) fn acknowledge(&mut self, session: SessionId, batch: u64) -> Option<u64> {
        let times = self.in_flight.get_mut(&batch)?;
        let sent = times.remove(&session);

        if times.is_empty() {
            self.in_flight.remove(&batch);
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u64 = 100;

    #[test]
    fn an_acknowledgment_covers_only_the_keep_alives_of_its_own_message() {
        let [first, second] = [SessionId(1), SessionId(2)];
        let mut relayed = RelayedKeepAlives::default();
        relayed.push(first, 7000);
        relayed.push(second, 3);
        assert_eq!(relayed.take_batch(10, TIMEOUT), Some(vec![first, second]));
        assert_eq!(relayed.take_batch(11, TIMEOUT), None);

        relayed.push(first, 8000);
        assert_eq!(relayed.take_batch(20, TIMEOUT), Some(vec![first]));
        assert_eq!(relayed.acknowledge(first, 10), Some(7000));
        assert_eq!(relayed.acknowledge(second, 20), None);
        assert_eq!(relayed.acknowledge(second, 10), Some(3));
        assert_eq!(relayed.acknowledge(first, 20), Some(8000));
        assert!(relayed.in_flight.is_empty());
    }

    #[test]
    fn unanswered_messages_are_forgotten() {
        let mut relayed = RelayedKeepAlives::default();
        for now in 0..10 * TIMEOUT {
            relayed.push(SessionId(1), now);
            relayed.take_batch(now, TIMEOUT);
        }
        assert_eq!(relayed.in_flight.len() as u64, TIMEOUT + 1);
    }
}
