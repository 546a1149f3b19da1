//! What the hosts tell each other so that one of them can notify the operator for all.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Where a replica sends its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Route {
    Mail,
    Command,
}

/// When the beginning of a problem is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Urgency {
    AtOnce,
    #[default]
    AfterAMinute,
    /// Not while it stays so: another problem or a planned stop explains it.
    Explained,
}

/// A problem as a message states it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Facts {
    /// Stays the same while the problem lasts, whoever sees it. No message shows it.
    pub key: String,
    pub kind: String,
    pub is_critical: bool,
    /// The host that has the problem, unless that is the whole cluster.
    pub host: Option<String>,
    pub message: String,
    pub remedy: String,
    /// The messages of the problems that come with it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<String>,
}

/// A command that has failed to take a message, or hangs. The command and its output can hold
/// secrets, so only the log has them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FailedNotification {
    pub host: String,
    /// The backup node, if it is the command of its strategy.
    pub node: Option<String>,
}

impl fmt::Display for FailedNotification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = &self.host;
        match &self.node {
            Some(node) => write!(f, "the `notify` command of backup node {node} fails or hangs"),
            None => write!(f, "{host} cannot send a message: sendmail or `notify` fails or hangs"),
        }
    }
}
