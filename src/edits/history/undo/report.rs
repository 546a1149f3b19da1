//! What an undo tells its user, beside its steps.

use super::grouping::Group;
use crate::cluster::history::When;
use crate::edits::graft::remarks::{WHY_JOB_RECORD, WHY_LOCKED};
use crate::edits::graft::widening::Widening;
use crate::edits::history::AuthorRow;
use crate::tree::Zxid;
use crate::util::escape;
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The field names are keys of the JSON output.
#[derive(Clone, Default, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct Report {
    /// The command that was reverted. `None` for an undo to a point in time.
    pub reverted: Option<CommandRow>,
    /// The latest other command, which remains.
    pub previous: Option<CommandRow>,
    /// The reverted command's changes outside the path, which remain too.
    pub outside: Option<Outside>,
    /// The first of the paths that were left alone.
    pub left: Vec<Left>,
    pub left_count: u64,
    /// The first of the paths that get new readers.
    #[serde(default)]
    pub new_readers: Vec<Widening>,
}

#[derive(Clone, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct CommandRow {
    #[serde(flatten)]
    pub author: AuthorRow,
    /// The time of its first change of the path.
    pub time: String,
    /// The zxid to which to go back to revert it, and all that came later.
    pub before: Zxid,
}

#[derive(Clone, Serialize, Deserialize, Encode, Decode)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(crate) enum Outside {
    /// This many paths at or below `directory`.
    Changed { paths: u64, directory: String },
    /// Too much has happened since to search all of it.
    Unknown,
}

#[derive(Clone, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct Left {
    pub path: String,
    pub reason: Reason,
}

/// Why an undo leaves a path alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    Changed,
    Locked,
    JobRecord,
    /// The file was moved here from a path that is left alone.
    Moved,
    /// It is a hard link to a path that is left alone.
    Linked,
    /// Its content is back, but the user could not give it its owner or group.
    Owner,
}

impl CommandRow {
    pub(super) fn of(group: &Group) -> CommandRow {
        let first = group.oldest();
        CommandRow {
            author: AuthorRow::of(&group.newest().actor),
            time: When::Time(first.stamp).to_string(),
            before: first.zxid - 1,
        }
    }
}

impl fmt::Display for CommandRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AuthorRow { host, uid, user, command, .. } = &self.author;
        let user = user.clone().or_else(|| uid.map(|uid| format!("uid {uid}")));

        let mut text = command.as_deref().unwrap_or("a change").to_owned();
        text.extend(user.map(|user| format!(" by {user}")));
        text.extend(host.as_ref().map(|host| format!(" on {host}")));
        write!(f, "{} at {}", escape::line(text), self.time)
    }
}

impl fmt::Display for Left {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Changed => "another command has changed it",
            Reason::Locked => WHY_LOCKED,
            Reason::JobRecord => WHY_JOB_RECORD,
            Reason::Moved => "it cannot move back to its old name",
            Reason::Owner => "only root can give it back its owner or group",
            Reason::Linked => "it is a hard link to a file that was left",
        };
        write!(f, "{}: {reason}", escape::line(&self.path))
    }
}
