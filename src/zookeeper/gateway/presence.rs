//! The gateway's proof that no reaper is timing its sessions, without which it sends its clients
//! nothing. `zookeeper/reaper.rs` has the argument.
//!
//! A *pulse* is a keep-alive, which tells the leader that the gateway lives, and a read barrier,
//! which tells the gateway whether it has been declared absent. Neither reaches the log.
//!
//! A gateway *attends* to its sessions while its pulses are answered, however late. It then times
//! them itself. Otherwise it does nothing that would keep the reaper from timing them.

use super::Context;
use super::effects::{Caller, Outbox};
use crate::cluster::Answer;
use crate::tree::znodes::{Attendance, ZnodeCommand};
use crate::tree::{SessionId, Zxid};
use std::time::Duration;

/// The interval between pulses. The leader declares a gateway absent after a second without one.
const PULSE_INTERVAL: Duration = Duration::from_millis(300);
/// The [`pulse_validity`] for short timeouts.
pub(crate) const PULSE_VALIDITY_MIN: Duration = Duration::from_millis(1500);

/// Returns how long after its start a successful pulse allows sending to a client with this session
/// timeout. Patient clients are thus served even while barriers are slow. Gateways and reapers of
/// all versions must agree on it.
pub(crate) fn pulse_validity(timeout: Duration) -> Duration {
    PULSE_VALIDITY_MIN.max(timeout / 10)
}

/// Returns how long a host must wait before it expires a session that another gateway may serve,
/// from when it sees the entry that takes the session from that gateway.
pub(crate) fn takeover_wait(timeout: Duration) -> Duration {
    pulse_validity(timeout) + timeout
}

#[derive(Default)]
pub(super) struct Presence {
    next_pulse: Duration,
    /// The start of the latest pulse that has succeeded.
    proven_at: Option<Duration>,
    /// The time at which the last success arrived.
    answered_at: Option<Duration>,
    /// The shortest [`pulse_validity`] among the gateway's sessions, if it has any.
    pub shortest_validity: Option<Duration>,
    /// The last entry before the gateway began to serve. It has no connection of an earlier epoch.
    serving_since: Zxid,
    /// Whether it has yet to give up sessions of such epochs.
    has_inherited: bool,
    /// The `serving_since` of the unanswered report, if there is one.
    reporting: Option<Zxid>,
}

impl Presence {
    /// Starts over because the gateway begins to serve, after the entry `zxid`.
    pub fn begin(&mut self, zxid: Zxid, has_inherited: bool) {
        self.serving_since = zxid;
        self.has_inherited = has_inherited;
        self.next_pulse = Duration::ZERO;
    }

    /// Returns the age of the proof for the gateway of this keepfs session. Without one, it is
    /// [`Duration::MAX`].
    pub fn age(&self, gateway: SessionId, context: Context<'_>) -> Duration {
        let proven_at = self.proven_at.filter(|_| context.tree.znodes().absence(gateway).is_none());
        proven_at.map_or(Duration::MAX, |started| context.now.saturating_sub(started))
    }

    /// Returns the time since a pulse last succeeded, or [`Duration::MAX`] if none has.
    pub fn answer_age(&self, now: Duration) -> Duration {
        self.answered_at.map_or(Duration::MAX, |answered| now.saturating_sub(answered))
    }

    /// Returns whether the gateway times all its sessions.
    pub fn is_attending(&self, now: Duration) -> bool {
        self.answer_age(now) < self.shortest_validity.unwrap_or(PULSE_VALIDITY_MIN)
    }

    pub fn pulse_if_due(&mut self, now: Duration, outbox: &mut Outbox) {
        if now < self.next_pulse {
            return;
        }

        self.next_pulse = now + PULSE_INTERVAL;
        if self.is_attending(now) { outbox.pulse(now) } else { outbox.quiet_pulse(now) }
    }

    pub fn record_pulse(&mut self, started: Duration, answer: &Answer, now: Duration) {
        if answer.is_ok() {
            self.answered_at = Some(now);
            self.proven_at = self.proven_at.max(Some(started));
        }
    }

    /// Proposes to end the gateway's absence and to give up what it has inherited, if need be.
    pub fn report(&mut self, gateway: SessionId, context: Context<'_>, outbox: &mut Outbox) {
        let is_back =
            self.is_attending(context.now) && context.tree.znodes().absence(gateway).is_some();
        let is_needed = self.has_inherited || is_back;
        if !is_needed || self.reporting.is_some() {
            return;
        }

        let present = Attendance::Present { serving_since: self.serving_since };
        outbox.submit(Caller::Presence, gateway, &ZnodeCommand::Attendance(present));
        self.reporting = Some(self.serving_since);
    }

    /// Proposes to give up the sessions of a gateway that has a lease but does not serve. With a
    /// short `session_timeout`, its keep-alives are too frequent for it to be declared absent.
    pub fn resign(&mut self, context: Context<'_>, outbox: &mut Outbox) {
        let Context { tree, lease: Some(gateway), .. } = context else { return };
        if self.reporting.is_some() {
            return;
        }

        let is_untimed = tree.znodes().absence(gateway).is_none()
            && tree.znodes().sessions().any(|(_, state)| state.gateway == gateway);
        if is_untimed {
            let present = Attendance::Present { serving_since: tree.zxid() };
            outbox.submit(Caller::Presence, gateway, &ZnodeCommand::Attendance(present));
            self.reporting = Some(tree.zxid());
        }
    }

    pub fn record_report(&mut self, answer: &Answer) {
        if self.reporting.take() == Some(self.serving_since) && answer.is_ok() {
            self.has_inherited = false;
        }
    }
}
