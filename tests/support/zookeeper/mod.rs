//! Fixtures for ZooKeeper's protocol, shared by the tests and `benches/peers`.
//!
//! [`Client`] speaks the protocol without any of the server's code, so a mistake in the server's
//! encoding cannot cancel out. It talks to a keepfs cluster from [`start_cluster`], or to Debian's
//! ZooKeeper in an [`Ensemble`]. [`Program`] runs scripts that use kazoo or Curator.

mod client;
mod ensemble;
mod jute;
mod listeners;
mod program;
mod request;
mod response;
mod takeover;

pub use client::{Client, Handshake, Session, four_letter_word, leader_among, server_mode};
pub use ensemble::{Ensemble, QUICK_START, UPSTREAM_HEAP, ZOOKEEPER_JAR, has_zookeeper};
pub use jute::Encoder;
pub use listeners::{LISTENER_SETTINGS, start_cluster, start_cluster_as};
pub use program::{PYTHON, Program, has_curator, has_kazoo, kazoo};
pub use request::{ANY_VERSION, Acl, Mode, Request, WatchKind, Watches};
pub use response::{Code, Event, EventKind, Outcome, Reply, Response, Stat};

/// The limit for everything that must happen eventually. It is far above any stall of the machine.
pub const WAIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);
