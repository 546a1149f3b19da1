//! The author of a change, as listings and the report of an undo show it.

use crate::tree::history::Actor;
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// The field names are keys of the JSON output.
#[derive(Clone, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct AuthorRow {
    pub host: Option<String>,
    pub uid: Option<u32>,
    /// The login of a ZooKeeper client or the console, or the name of `uid`, which the command
    /// fills in.
    pub user: Option<String>,
    pub command: Option<String>,
    /// What the changes of one command share.
    pub command_id: Option<String>,
}

impl AuthorRow {
    pub(super) fn of(actor: &Actor) -> AuthorRow {
        AuthorRow {
            host: (!actor.host.is_empty()).then(|| String::from_utf8_lossy(&actor.host).into()),
            uid: actor.uid(),
            user: actor.login().map(String::from),
            command: actor.program().map(String::from),
            command_id: actor.command_label(),
        }
    }
}
