//! What a guard has done to the holders of locks, for the daemon's log and status and for the next
//! guard.

use crate::cluster::health::{SignalEffect, SignaledProcess};
use crate::procfs::pause::Method;
use crate::tree::{Ino, SessionId};
use bincode::{Decode, Encode};

#[derive(Clone)]
pub(crate) struct GuardAction {
    pub signal: Signal,
    pub cause: Cause,
    /// Whether a kill is for a SIGTERM during the pause, and not for a lost lock.
    pub was_told_to_stop: bool,
}

/// What was done to which process, and when.
#[derive(Clone, Encode, Decode)]
pub(crate) struct Signal {
    pub pid: u32,
    pub name: String,
    pub effect: SignalEffect,
    /// Nanoseconds of `CLOCK_BOOTTIME`.
    pub at: u64,
}

#[derive(Clone, Copy, Encode, Decode)]
pub(crate) struct Cause {
    pub session: SessionId,
    /// The locked file or the lock directory, if it is known.
    pub lock: Option<Ino>,
    pub method: Method,
}

/// The stored form of some actions: one list for each of their fields.
#[derive(Default, Encode, Decode)]
pub(super) struct StoredActions {
    signals: Vec<Signal>,
    causes: Vec<Cause>,
    told_to_stop: Vec<bool>,
}

impl StoredActions {
    pub fn of(actions: &[GuardAction]) -> StoredActions {
        StoredActions {
            signals: actions.iter().map(|action| action.signal.clone()).collect(),
            causes: actions.iter().map(|action| action.cause).collect(),
            told_to_stop: actions.iter().map(|action| action.was_told_to_stop).collect(),
        }
    }

    pub fn into_actions(self) -> Vec<GuardAction> {
        let all = self.signals.into_iter().zip(self.causes).zip(self.told_to_stop);
        all.map(|((signal, cause), told)| GuardAction { signal, cause, was_told_to_stop: told })
            .collect()
    }
}

impl GuardAction {
    /// Returns the action as users see it. `path_of` names its lock.
    pub fn describe(self, path_of: impl FnOnce(Ino) -> Option<String>) -> SignaledProcess {
        let Signal { pid, name, effect, .. } = self.signal;
        let lock = self.cause.lock.and_then(path_of);
        let frozen = self.cause.method == Method::Freezer;
        SignaledProcess { pid, name, effect, lock, frozen, was_told_to_stop: self.was_told_to_stop }
    }
}
