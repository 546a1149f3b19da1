//! Serves the connections of all observers on one thread, which waits for neither a socket nor the
//! disk.
//!
//! [`poller`] is its event loop, and a [`link`] is one connection. That passes [`requests`] to the
//! driver, and sends the observer's queue together with its [`entries`]. A second thread reads the
//! log for observers that lag ([`log_reader`]). An observer that reads only some subtrees gets
//! [`patches`] instead of entries.
//!
//! An observer is trusted only as far as its certificate goes. It may propose only in sessions of
//! its own name and key, and only commands that a mount issues. The peer listener closes the
//! connection as soon as the observer's token is revoked. A connection is also closed once a newer
//! one names its session (`replica/clients/observers.rs`).
//!
//! # Cost per observer
//!
//! Each connection sends at most 128 KiB before the next has its turn, and an idle one holds a few
//! KiB of buffers.
//!
//! Entries are encoded once, into a list that all connections read (`node/recent_entries.rs`). For
//! an observer that is over 8 MiB behind, a second thread reads the log, or the observer fetches
//! the newest snapshot. A slow disk thus delays no keep-alive.
//!
//! Keep-alives and routine probes wait for others: 1 ms per observer, and at most 1/64 of the
//! session's timeout. A batch shares one message to the leader (`replica/clients/keep_alives.rs`)
//! and its ReadIndex rounds. The status goes with each acknowledgment, which is thus the only
//! packet that an idle observer gets.
//!
//! Entries that no writer or observer waits for wake no thread. They leave together after 20 to 200
//! ms: later with more observers, and later for strict observers than for relaxed ones. A command
//! that has named its paths gets their changes at once (`node/send_queue.rs`).
//!
//! An idle observer skips its ticks until the next keep-alive or probe (`observer/driver/idle.rs`),
//! and its mount while it has no read lease and no lock (`mount/hosted.rs`). The health monitor
//! reads the observers' records and `/once` only after they have changed
//! (`daemon/health/tree_scan.rs`).
//!
//! Every 2 s, a replica with more than its share of the sessions asks up to 64 observers to move to
//! replicas that are in sync (`replica/clients/balance.rs`).
//!
//! Relays serve entries of 2 KiB and more, and are chosen by depth and load. If one takes a quarter
//! of `visibility_timeout`, the observer asks the replica.
//!
//! # Interest sets
//!
//! A new observer counts for visibility once it has caught up. The replica tests the union of all
//! interest sets first, so an entry that touches none costs the same for any number of observers.
//! Once a minute, an observer replaces its set with what its kernel still holds.
//!
//! The report to a slow observer is an interest reply with a reserved id. The replica keeps timing
//! confirmations that no writer waits for. When its reports cease, the observer registers its whole
//! set, catches up, and only then caches again.
//!
//! # Projections
//!
//! While a replica has hosts with a projection, its maps keep the earlier values of what an entry
//! changes. An index of the hosts' paths gives those that it concerns, and hosts that see the same
//! share one patch. The others learn of the log's progress only with the next status. An image is
//! encoded a piece at a time from a clone of the tree, without the blocks that its host has.

mod drain;
mod entries;
mod jobs;
mod link;
mod log_reader;
mod patches;
mod poller;
mod requests;
mod turn;

pub use drain::drain;

use super::send_queue::{Arrival, Signal};
use super::shared::Shared;
use crate::error::Error;
use crate::peers::identity::Subject;
use crate::peers::wire::framed::Frames;
use poller::Poller;
use std::io;
use std::sync::Arc;

/// Starts the threads. They end when the send queues stop.
pub fn start(shared: &Arc<Shared>) -> Result<(), Error> {
    let poller = Poller::new(Arc::clone(shared))
        .map_err(|error| Error::Other(format!("cannot poll the observers' sockets: {error}")))?;

    shared.spawn("observers", |_| poller.run())?;
    Ok(shared.spawn("observer-log", |shared| log_reader::run(shared))?)
}

/// Takes over an observer's connection. `key` is the number of its certificate.
pub fn adopt(shared: &Shared, mount: &Subject, key: u64, frames: Frames) -> io::Result<()> {
    let address = frames.stream().peer_addr()?;
    let arrival = Arrival { mount: mount.clone(), key, address, frames: frames.into_polled()? };

    let sent = shared.queues.send_queues.signals.send(Signal::Connected(Box::new(arrival)));
    sent.map_err(|_| io::Error::other("this replica has stopped"))
}
