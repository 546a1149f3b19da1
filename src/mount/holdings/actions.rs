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
}

/// The part of an action that release 0.1.5 has too.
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

/// The stored form of some actions. Release 0.1.5 ignores the causes, and writes none.
#[derive(Default, Encode, Decode)]
pub(super) struct StoredActions {
    signals: Vec<Signal>,
    causes: Vec<Cause>,
}

impl StoredActions {
    pub fn of(actions: &[GuardAction]) -> StoredActions {
        StoredActions {
            signals: actions.iter().map(|action| action.signal.clone()).collect(),
            causes: actions.iter().map(|action| action.cause).collect(),
        }
    }

    pub fn into_actions(self) -> Vec<GuardAction> {
        let unknown = Cause { session: SessionId::NONE, lock: None, method: Method::Signals };
        let causes = self.causes.into_iter().chain(std::iter::repeat(unknown));

        let both = self.signals.into_iter().zip(causes);
        both.map(|(signal, cause)| GuardAction { signal, cause }).collect()
    }
}

impl GuardAction {
    /// Returns the action as users see it. `path_of` names its lock.
    pub fn describe(self, path_of: impl FnOnce(Ino) -> Option<String>) -> SignaledProcess {
        let Signal { pid, name, effect, .. } = self.signal;
        let lock = self.cause.lock.and_then(path_of);
        SignaledProcess { pid, name, effect, lock, frozen: self.cause.method == Method::Freezer }
    }
}
