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
//! connection as soon as the observer's token is revoked.

mod entries;
mod jobs;
mod link;
mod log_reader;
mod patches;
mod poller;
mod requests;
mod turn;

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
