//! Decides when two reports are of the same problem, although its words have changed or another
//! host has made them. A problem whose message has a figure or a time must say what it is about.

use super::{Kind, Problem};
use std::fmt::Display;

impl Problem {
    /// Makes it the only problem of its kind on `host`.
    pub(super) fn on(self, host: &str) -> Problem {
        Problem { host: Some(crate::util::escape::line(host)), ..self.about("") }
    }

    pub(super) fn about(self, subject: impl Display) -> Problem {
        Problem { subject: Some(subject.to_string()), ..self }
    }

    pub fn key(&self) -> String {
        let kind = match self.kind {
            Kind::OwnDiskStalled => Kind::DiskStalled,
            Kind::OwnMountLost => Kind::MountLost,
            other => other,
        };

        // A backup node keeps its problems when it moves to another host.
        let is_of_node = matches!(kind, Kind::Backup | Kind::BackupLost | Kind::KeyExposed);
        let host = self.host.as_deref().filter(|_| !is_of_node).unwrap_or_default();
        format!("{kind:?}/{host}/{}", self.subject.as_ref().unwrap_or(&self.message))
    }
}

impl Kind {
    /// Returns whether only the status of the host that has such a problem lists it.
    pub fn is_local(self) -> bool {
        use Kind::{BackupsRefused, ClosedListener, LimitReached, LockHolder, Offline};
        use Kind::{SubtreeReplaced, UnsafeLock, UnsavedFile, Upgrade};

        self.stops_writes()
            || matches!(self, Offline | ClosedListener | SubtreeReplaced | LimitReached)
            || matches!(self, LockHolder | UnsafeLock | UnsavedFile | BackupsRefused | Upgrade)
    }
}
