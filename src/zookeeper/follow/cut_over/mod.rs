//! Ends following, once no member of the ensemble runs and keepfs has all that was acknowledged.
//!
//! The end of the leader's stream proves nothing: a leader that goes down drops what it has queued,
//! and another may have succeeded it. But every acknowledged write is in the logs of a quorum. A
//! voter is *accounted for* if its log has been read, or if it stopped before the leader last
//! confirmed that the command had all of its commits. If the remaining voters are fewer than a
//! quorum, no write can be missing.
//!
//! The command [`observe`]s the members and the leader by itself, so it does not matter which
//! replica follows. The [`witness`] keeps the account, [`logs`] adds to it, and the [`replica`]
//! applies the rest and opens its ports.

mod advice;
mod local_servers;
mod logs;
mod observe;
mod procedure;
pub(crate) mod readiness;
mod refusal;
pub(crate) mod replica;
#[cfg(test)]
mod tests;
mod witness;

pub(crate) use local_servers::Jvm;
pub(crate) use procedure::{Options, Replica, run};
