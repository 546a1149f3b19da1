//! keepfs is a filesystem for the small, important state of a cluster: configuration, locks and
//! the catalog of backups. A few *replicas* keep one tree of files in memory and replicate it with
//! Raft. Any number of *observers* follow the tree without voting. Both can mount it with FUSE.
//!
//! Most programs do not need this crate. **To take a lock, call `flock` on a file in a mount**. The
//! manual in `docs/` describes the `keepfs` program, which makes the mount.
//!
//! Use this crate to run a replica, an observer or a mount inside your own program, or to use the
//! tree without FUSE. `examples/lock.rs` enrolls a host that has no mount, takes a lock, reads its
//! fencing token and unlocks.
//!
//! # Which module to use
//!
//! | To | Use |
//! |---|---|
//! | run a replica | [`node`] |
//! | follow a cluster from a host that is not a replica | [`observer`] |
//! | parse the join token of such a host | [`peers::identity`] |
//! | read, write, watch and lock files by path | [`client`] |
//! | submit commands, hold a session and follow the change feed | [`cluster`] |
//! | mount the tree with FUSE | [`mount`] |
//! | look up commands and their results, or use a tree without a cluster | [`tree`] |
//! | load the settings that the `keepfs` program uses | [`config`] |
//! | handle local failures | [`error`] |
//! | look up maximum sizes and counts | [`limits`] |
//! | simulate a cluster with faults, from a seed | `sim`, with the Cargo feature `sim` |
//!
//! [`node::Node`] and [`observer::Observer`] both implement [`cluster::Cluster`]. A client or a
//! mount works on either.
//!
//! # Example
//!
//! This program starts a replica from a settings file, writes a file and reads it back.
//!
//! ```no_run
//! use keepfs::client::{Files, Owner};
//! use keepfs::config::{Config, Flags};
//! use keepfs::node::Node;
//! use std::path::Path;
//! use std::sync::Arc;
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let config = Config::of_process(Some(Path::new("/etc/keepfs.toml")), Flags::default())?;
//!     let node = Node::start(config.node()?)?;
//!     let files = Files::new(Arc::new(node.clone()), Owner { uid: 0, gid: 0, umask: 0o022 });
//!
//!     // Replaces the file atomically, and returns once the change is committed.
//!     let (path, must_be_new) = (Path::new("/app.conf"), false);
//!     files.put(path, b"workers = 8\n", must_be_new)?;
//!
//!     // Reads are local. Catch up first to see everything that other hosts have committed.
//!     files.catch_up()?;
//!     println!("{}", String::from_utf8_lossy(&files.read(path)?));
//!
//!     node.hand_over();
//!     node.stop();
//!     Ok(())
//! }
//! ```
//!
//! # The life of a write
//!
//! 1. A mount or a client turns the write into a [`tree::Command`], and submits it in its session
//!    with [`cluster::Cluster::submit`].
//! 2. The session gives the command a sequence number, so that it is applied exactly once even if
//!    it is sent again. Observers and followers forward it to the leader.
//! 3. The leader adds a timestamp and appends the command to the Raft log. The entry is committed
//!    once a majority of the replicas have it on disk.
//! 4. Every replica and observer passes the entry to [`tree::Tree::apply`]. The resulting
//!    [`tree::Outcome`] holds the reply for the writer and a list of [`tree::Change`]s.
//! 5. The changes enter the [`cluster::feed`] on each host. A mount invalidates what the kernel has
//!    cached of them, and reports them as visible.
//! 6. The write returns once it is visible on all mounts that are in sync, so a later read on any
//!    of them sees it.
//!
//! A read is served from the local copy of the tree, without network traffic.
//! `docs/reference/semantics.md` states the guarantees, and `limits.md` beside it their limits.

pub mod client;
pub mod cluster;
pub mod config;
pub mod error;
pub mod limits;
pub mod mount;
pub mod node;
pub mod observer;
pub mod peers;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
pub mod tree;

mod admin;
mod cli;
mod console;
mod daemon;
mod edits;
mod http;
mod migration;
mod report;
mod zookeeper;

// Internal too, but the tests and the benchmarks reach them through the feature `testing`.
#[cfg(feature = "testing")]
pub mod backup;
#[cfg(not(feature = "testing"))]
mod backup;
#[cfg(feature = "testing")]
pub mod backup_api;
#[cfg(not(feature = "testing"))]
mod backup_api;
#[cfg(feature = "testing")]
pub mod disk;
#[cfg(not(feature = "testing"))]
mod disk;
#[cfg(feature = "testing")]
pub mod procfs;
#[cfg(not(feature = "testing"))]
mod procfs;
#[cfg(feature = "testing")]
pub mod replica;
#[cfg(not(feature = "testing"))]
mod replica;
#[cfg(feature = "testing")]
pub mod session;
#[cfg(not(feature = "testing"))]
mod session;
#[cfg(feature = "testing")]
pub mod util;
#[cfg(not(feature = "testing"))]
mod util;

/// The entry of the `keepfs` binary.
#[doc(hidden)]
pub use cli::main;
#[cfg(feature = "testing")]
pub use cli::main_as;
#[cfg(feature = "testing")]
pub use daemon::run_daemon;

#[cfg(test)]
#[path = "../tests/support/needs.rs"]
#[allow(dead_code, reason = "other test programs use the rest")]
mod needs;
#[cfg(test)]
#[path = "../tests/support/seeds.rs"]
#[allow(dead_code, reason = "other test programs use the rest")]
mod seeds;
