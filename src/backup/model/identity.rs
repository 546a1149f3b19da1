//! What identifies a host, whose name several hosts can have.

use crate::cluster::health::observers::has_session;
use crate::tree::{OBSERVER_PREFIX, Tree};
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
    /// Whether it has a session.
    pub is_running: bool,
}

impl IdentifiedHost {
    /// Returns the replica or observer that runs backups as `name`, if there is one.
    pub fn named(tree: &Tree, name: &str) -> Option<IdentifiedHost> {
        if !tree.is_replica_name(name) {
            return Some(IdentifiedHost::observer(tree, name, tree.binding(name)?.key));
        }

        let is_running = tree.sessions().iter().any(|session| {
            *session.host == *name.as_bytes() && !session.client.starts_with(OBSERVER_PREFIX)
        });
        Some(IdentifiedHost { name: name.to_owned(), identity: Identity::Replica, is_running })
    }

    /// Returns the host of a snapshot that was made as `name`. Once the `certificate` of that time
    /// is out of use, this is the host that has the name now, as after a reinstallation.
    pub fn of_writer(tree: &Tree, name: &str, certificate: Option<u64>) -> Option<IdentifiedHost> {
        let original = certificate.map(|number| IdentifiedHost::observer(tree, name, number));
        original.filter(|host| host.is_running).or_else(|| IdentifiedHost::named(tree, name))
    }

    fn observer(tree: &Tree, name: &str, number: u64) -> IdentifiedHost {
        IdentifiedHost {
            name: name.to_owned(),
            identity: Identity::Certificate(number),
            is_running: has_session(tree, number),
        }
    }
}
