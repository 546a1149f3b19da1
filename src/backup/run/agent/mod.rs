//! Runs the strategies of nodes whose host is an observer.
//!
//! A replica's scheduler handles such a node like one of its own. It sends the steps that need the
//! host to the observer's *agent*: a hook, a command, or one pass over the paths. The lock, the
//! keys, the commit, the status and prunes stay on the replica.
//!
//! The agent keeps one idle connection to a replica, which therefore schedules its nodes. Each step
//! uses up a connection, and the agent opens the next before it begins. During a step the agent
//! sends and the replica replies. Its progress reports are also keep-alives, and their replies
//! carry cancellations.
//!
//! A scheduler on the observer would need rights to the catalog and the status files, and a second
//! one would still have to prune. The agent sends blobs that only TLS encrypts, and the replica
//! checks and packs them. The observer thus writes no index, and cannot damage an earlier snapshot.
//!
//! The tree decides who may edit a strategy, and marks the edit in the same log entry
//! (`tree/access/own_strategy.rs`). Code that deletes must use the reviewed text
//! (`backup/run/status/observers.rs`).

mod handle;
mod protocol;
mod registry;
mod step;
mod worker;

pub(super) use handle::{AgentHandle, run_hook};
pub(crate) use protocol::SERVICE;
pub(super) use protocol::{Hook, StrategyEdit};
pub(super) use registry::Agents;
pub(crate) use worker::{Agent, AgentConfig, check_strategy};
