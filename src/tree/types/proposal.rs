//! A command as it is proposed to the log.

use super::ids::SessionId;
use crate::tree::Command;
use bincode::{Decode, Encode};

/// A command with the session and sequence number that make it apply exactly once, however often it
/// is proposed.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Proposal {
    /// The proposing session, or [`SessionId::NONE`] for the cluster's own idempotent commands.
    pub session: SessionId,
    /// The number of this proposal within its session, starting at 1. It is 0 without a session.
    pub sequence: u64,
    /// All proposals with a lower sequence number have been answered or abandoned. The tree drops
    /// their cached results and rejects late copies of them.
    pub acknowledged: u64,
    pub command: Command,
}
