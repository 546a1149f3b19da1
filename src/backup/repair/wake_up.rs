//! Lets an event start the next round of a periodic task early.

use crate::util::threads::Shutdown;
use crossbeam_channel::{Receiver, Sender, bounded};
use std::time::Duration;

/// The wake-up of one task. All that come during a round cause one more round.
#[derive(Clone)]
pub(crate) struct WakeUp(Sender<()>, Receiver<()>);

/// Why a round begins.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Event,
    Timer,
}

impl Default for WakeUp {
    fn default() -> WakeUp {
        let (sender, receiver) = bounded(1);
        WakeUp(sender, receiver)
    }
}

impl WakeUp {
    /// Wakes the task. Never blocks.
    pub fn wake(&self) {
        let _ = self.0.try_send(());
    }

    /// Sleeps for at most `pause`. Returns `None` if the task must stop.
    pub(super) fn sleep(&self, shutdown: &Shutdown, pause: Duration) -> Option<Cause> {
        let woken = shutdown.recv_timeout(&self.1, pause);
        (!shutdown.is_stopping()).then_some(if woken.is_ok() { Cause::Event } else { Cause::Timer })
    }
}
