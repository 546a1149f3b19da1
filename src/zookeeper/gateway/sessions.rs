//! The timers of the ZooKeeper sessions that are attached through this gateway.
//!
//! The tree decides which sessions these are. A session is thus timed even if its connection has
//! ended, or the answer to its handshake was lost. A timer pauses while the cluster does not
//! answer, so that elections neither count against a live client nor keep a dead one's session. It
//! runs while the answers are only late, because no reaper times the sessions of such a gateway.

use super::effects::ConnectionId;
use super::presence::{pulse_validity, takeover_wait};
use crate::tree::znodes::{Attachment, Znodes};
use crate::tree::{SessionId, Zxid};
use crate::util::rules::Rule;
use std::collections::BTreeMap;
use std::time::Duration;

/// A gap between ticks that shows the host to have been paused, with its clients' pings unread.
const PAUSE: Duration = Duration::from_secs(1);
/// The sessions and ephemeral znodes at which a round of expiries takes no further session.
const EXPIRY_WORK_MAX: usize = 2000;

/// Returns a filter that admits sessions to one round of expiries. The next round waits for its
/// answers, so that many large sessions do not stall the replicas together.
pub(crate) fn expiry_budget(znodes: Znodes<'_>) -> impl FnMut(SessionId) -> bool {
    let mut work = 0;
    move |session| {
        let fits = work < EXPIRY_WORK_MAX;
        work += 1 + znodes.ephemeral_count_of(session);
        fits
    }
}

struct Timer {
    epoch: Zxid,
    timeout: Duration,
    /// The time without a packet, up to `counted_at`.
    silence: Duration,
    /// What is left of the [`takeover_wait`] after a resume. The handshake may have been read late,
    /// with the client at another gateway by then. No packet shortens or restarts it.
    takeover_left: Duration,
    counted_at: Duration,
    /// The connection of this epoch, which may have ended.
    connection: Option<ConnectionId>,
    has_fired: bool,
}

impl Timer {
    fn is_due(&self) -> bool {
        self.silence > self.timeout && self.takeover_left.is_zero()
    }
}

/// A session whose client has been silent for its timeout.
pub(super) struct Silent {
    pub attachment: Attachment,
    pub connection: Option<ConnectionId>,
}

#[derive(Default)]
pub(super) struct SessionTimers {
    timers: BTreeMap<SessionId, Timer>,
    last_tick: Duration,
}

impl SessionTimers {
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.timers.keys().copied()
    }

    pub fn timeout(&self, session: SessionId) -> Option<Duration> {
        self.timers.get(&session).map(|timer| timer.timeout)
    }

    /// Returns for how long all timers run without an answer, or `None` if there are none.
    pub fn shortest_validity(&self) -> Option<Duration> {
        self.timers.values().map(|timer| timer.timeout).min().map(pulse_validity)
    }

    /// Times the session if it is attached through the keepfs session `gateway`, and forgets it
    /// otherwise. Returns the connection that has lost it, if any.
    pub fn reconcile(
        &mut self,
        session: SessionId,
        znodes: Znodes<'_>,
        gateway: Option<SessionId>,
        now: Duration,
    ) -> Option<ConnectionId> {
        let Some(state) = znodes.session(session).filter(|own| Some(own.gateway) == gateway) else {
            return self.timers.remove(&session)?.connection;
        };
        if self.timers.get(&session).is_some_and(|timer| timer.epoch == state.epoch) {
            return None;
        }

        let timeout = Duration::from_millis(state.timeout_ms.into());
        // A session's id is its first epoch.
        let is_resumed =
            SessionId(state.epoch) != session && Rule::ResumeWaitsForOldGateway.holds();
        let timer = Timer {
            epoch: state.epoch,
            timeout,
            silence: Duration::ZERO,
            takeover_left: if is_resumed { takeover_wait(timeout) } else { Duration::ZERO },
            counted_at: now,
            connection: None,
            has_fired: false,
        };
        self.timers.insert(session, timer)?.connection
    }

    /// Restarts the timer because the client is active on `connection`. Returns `false` if the
    /// session has moved, has ended or is about to.
    pub fn touch(
        &mut self,
        attachment: Attachment,
        connection: ConnectionId,
        now: Duration,
    ) -> bool {
        match self.timers.get_mut(&attachment.session) {
            Some(timer) if timer.epoch == attachment.epoch && !timer.has_fired => {
                timer.silence = Duration::ZERO;
                timer.counted_at = now;
                timer.connection = Some(connection);
                true
            }
            _ => false,
        }
    }

    /// Advances the timers if the cluster has worked since the last call. `answer_age` is the time
    /// since it last answered a pulse.
    pub fn count(&mut self, has_quorum: bool, answer_age: Duration, now: Duration) {
        let was_paused = now > std::mem::replace(&mut self.last_tick, now) + PAUSE;
        for timer in self.timers.values_mut() {
            let step = now.saturating_sub(std::mem::replace(&mut timer.counted_at, now));
            if has_quorum && !was_paused && answer_age < pulse_validity(timer.timeout) {
                timer.silence += step;
                timer.takeover_left = timer.takeover_left.saturating_sub(step);
            }
        }
    }

    /// Returns the next sessions to expire. One that outlives the attempt is returned again after
    /// another timeout.
    pub fn take_silent(&mut self, znodes: Znodes<'_>) -> Vec<Silent> {
        let mut fits = expiry_budget(znodes);
        let due = self.timers.iter_mut().filter(|(_, timer)| timer.is_due());

        let mut silent = Vec::new();
        for (&session, timer) in due.take_while(|(session, _)| fits(**session)) {
            timer.silence = Duration::ZERO;
            timer.has_fired = true;
            let attachment = Attachment { session, epoch: timer.epoch };
            silent.push(Silent { attachment, connection: timer.connection });
        }
        silent
    }
}
