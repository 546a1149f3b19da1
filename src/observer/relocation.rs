//! Moves to another replica when the followed one asks for that, because it has too many observers.
//!
//! The observer first tests the other replica. It then lets its read lease run out, which writers
//! would otherwise wait for, and reconnects as after a failure. Its session moves with it.

use super::failover::probe;
use super::search::{Handshake, dial};
use super::shared::{Shared, Upstream};
use crate::session::READ_LEASE;
use crate::tree::ReplicaId;
use crate::util::threads::{self, Shutdown};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// An observer acts on one request in this time. It may be unable to reach the other replica.
const PAUSE: Duration = Duration::from_secs(30);
/// After a slower test the observer stays, because its replica may have asked another by then.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the observer asks for no read lease before it leaves.
const LEASE_WAIT: Duration = Duration::from_nanos(READ_LEASE / 2 * 3);

/// The link thread's record of the requests to move.
#[derive(Default)]
pub struct Relocations {
    accepted_at: Option<Instant>,
}

impl Relocations {
    /// Starts a move to replica `to`, unless the last one was recent.
    pub fn request(&mut self, shared: &Arc<Shared>, to: ReplicaId) {
        let upstream = shared.upstream.lock().clone();
        let Some((upstream, address)) = upstream.zip(shared.address_of(to)) else { return };
        if self.accepted_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return;
        }
        self.accepted_at = Some(Instant::now());

        let shared = Arc::clone(shared);
        let run = move || {
            if let Err(error) = relocate(&shared, &upstream, &address) {
                log::debug!("cannot move to the replica at {address}: {error}");
            }
        };
        if let Err(error) = threads::spawn_child("relocate", run) {
            log::warn!("cannot move to another replica: {error}");
        }
    }
}

fn relocate(shared: &Shared, upstream: &Upstream, address: &str) -> io::Result<()> {
    let shutdown = Shutdown::current();
    let began = Instant::now();
    probe(dial(shared, address, &Handshake::default())?, &shutdown)?;
    if began.elapsed() > TEST_TIMEOUT {
        return Err(ErrorKind::TimedOut.into());
    }

    shared.leaving.store(upstream.number, Ordering::Relaxed);
    if !shutdown.sleep(LEASE_WAIT) {
        return Ok(());
    }

    let current = shared.upstream.lock();
    if current.as_ref().is_some_and(|current| current.number == upstream.number) {
        log::info!("moving to the replica at {address}, which has fewer observers");
        *shared.next_replica.lock() = Some(address.to_owned());
        upstream.writer.close();
    }
    Ok(())
}
