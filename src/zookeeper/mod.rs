//! The ZooKeeper front end: serves the znodes under `/zk` to unmodified ZooKeeper clients.
//!
//! ```text
//! clients <--> server <--> gateway --- writes ---> cluster --> log --> tree on every host
//!                             ^------- reads and watch events -------- local tree
//! ```
//!
//! The tree holds the znodes and sessions, and decides every write. The [`gateway`] holds what
//! belongs to a connection: its place in the [`protocol`], its identities ([`auth`]) and its
//! watches. The [`server`] gives the gateway sockets and a clock. The [`reaper`] ends what no
//! gateway is responsible for.
//!
//! A gateway has one ordinary session, in which it proposes the writes of all its clients, one log
//! entry each. The entry's index is the zxid. Like a mount's write, it is applied once and answered
//! when it is visible on the mounts.
//!
//! A gateway numbers each connection's writes, and the tree accepts only the next number. If a
//! retry reorders them, the gateway closes the connection, and a prefix of its writes has taken
//! effect.

pub(crate) mod auth;
pub(crate) mod backup;
mod epochs;
pub(crate) mod export;
pub(crate) mod follow;
pub(crate) mod gateway;
pub(crate) mod import;
pub(crate) mod members;
pub(crate) mod monitoring;
#[cfg(test)]
mod mutator;
pub(crate) mod protocol;
pub(crate) mod reaper;
mod server;
pub(crate) mod settings;

pub(crate) use server::Server;
pub(crate) use server::deferred::{DeferredServer, ListenerState};
