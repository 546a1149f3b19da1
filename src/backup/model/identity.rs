//! What identifies a host, whose name several hosts can have.

use crate::tree::{SessionView, Tree};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Identity {
    /// No two replicas have one name.
    Replica,
    /// An observer, by the number of its certificate.
    Certificate(u64),
}

/// The host that a name stands for in backups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IdentifiedHost {
    pub name: String,
    pub identity: Identity,
    /// Its sessions, as a status shows them. It has none while it is down.
    pub sessions: Vec<String>,
}

impl IdentifiedHost {
    /// Returns the replica or observer that runs backups as `name`, if there is one.
    pub fn named(tree: &Tree, name: &str) -> Option<IdentifiedHost> {
        let identity = match tree.is_replica_name(name) {
            true => Identity::Replica,
            false => Identity::Certificate(tree.binding(name)?.key),
        };

        let is_own = |session: &SessionView| match tree.observer_of(session.session) {
            Some(observer) => identity == Identity::Certificate(observer.key),
            None => identity == Identity::Replica && *session.host == *name.as_bytes(),
        };
        let sessions = tree.sessions().into_iter().filter(is_own);
        let sessions = sessions.map(|it| it.session.to_string()).collect();

        Some(IdentifiedHost { name: name.to_owned(), identity, sessions })
    }
}
