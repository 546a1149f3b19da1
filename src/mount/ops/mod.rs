//! The handlers of FUSE requests, as methods of `Mount` grouped by topic. Those for the files
//! under `/backup` are methods of the parts that serve these files.
//!
//! A handler never blocks. It either replies from the local tree, or passes the reply to a callback
//! that runs when a command is committed or a pool job is done.
//!
//! Handlers follow three rules:
//!
//! * Read the session once, and submit in that session, so that a write validated under a lock
//!   cannot commit after the lock is lost.
//! * Hold `MountCore::lock_replies` from reading the tree until a cacheable reply is sent.
//! * Record what the kernel will cache before replying, so that the invalidator sees it.

mod attributes;
mod backup;
mod control;
mod create;
mod data;
mod dir_reply;
mod history;
mod lookup;
mod permissions;
mod readdir;
mod remove;
mod statfs;
mod xattr;

pub use attributes::SetattrArgs;
pub(crate) use backup::{BackupControls, Streams};
pub use data::read::ReadArgs;
pub use data::write::WriteArgs;
