//! Looks for a replica with a quorum while the followed one is suspect, and moves there.
//!
//! The current connection stays up until another replica has answered a barrier. During an
//! election or a total outage no replica does, so the observer stays where it is.

use super::search::{Search, jittered, shuffled};
use super::shared::{Failover, LinkEvent, Shared, Upstream};
use crate::peers::rpc::observer::{ReplicaConnection, Request, Update};
use crate::session::signals::{BarrierId, Position};
use crate::tree::ReplicaId;
use crate::util::threads::{self, Shutdown};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the thread checks whether it is cancelled.
const POLL: Duration = Duration::from_millis(20);
/// Limit of each read and write of a probe. Replicas report every second.
const PROBE_SILENCE: Duration = Duration::from_secs(2);

pub fn start(shared: &Arc<Shared>, upstream: &Upstream, grace: Duration) -> io::Result<Failover> {
    let (cancel, cancellation) = Shutdown::channel();
    let (shared, upstream) = (Arc::clone(shared), upstream.clone());
    threads::spawn_child("failover", move || {
        if cancellation.sleep(jittered(grace + grace / 3))
            && let Err(error) = run(&shared, &upstream, grace, &cancellation)
        {
            log::warn!("cannot look for another replica: {error}");
            upstream.writer.close();
        }
    })?;
    Ok(Box::new(cancel))
}

fn run(
    shared: &Arc<Shared>,
    upstream: &Upstream,
    grace: Duration,
    cancellation: &Shutdown,
) -> io::Result<()> {
    // The followed replica is probed too, and first: its connection may only be congested.
    let mut addresses = shuffled(shared.replicas());
    let followed = shared.address_of(upstream.replica);
    addresses.sort_by_key(|address| Some(address) != followed.as_ref());
    let mut search = Search::start(shared, addresses, probe)?;
    let mut better: Option<(String, Instant)> = None;
    while !cancellation.is_stopping() {
        match search.poll(POLL) {
            Some((_, replica)) if replica == upstream.replica => {
                shared.send_job(upstream.job(LinkEvent::Confirmed));
                return Ok(());
            }
            Some((address, _)) => drop(better.get_or_insert((address, Instant::now()))),
            None => {}
        }
        if let Some((address, _)) = better.take_if(|(_, found)| found.elapsed() >= grace) {
            log::warn!("the followed replica reaches no quorum, or hangs: moving to {address}");
            *shared.next_replica.lock() = Some(address);
            upstream.writer.close();
            break;
        }
    }
    Ok(())
}

/// Returns the replica's id once it has answered a barrier.
pub(super) fn probe(
    connection: ReplicaConnection,
    cancellation: &Shutdown,
) -> io::Result<ReplicaId> {
    let ReplicaConnection { welcome, speaking, mut hearing } = connection;
    speaking.set_timeouts(Some(PROBE_SILENCE), PROBE_SILENCE)?;

    let after = Position::Nowhere.encode();
    speaking.request(&Request::Follow { after, session: None, relaxed: true })?;
    let mut is_barrier_pending = false;
    while !cancellation.is_stopping() {
        match hearing.next_update()? {
            Update::Standing(status) if status.quorum && !is_barrier_pending => {
                speaking.request(&Request::Barrier { id: BarrierId::PROBE.encode() })?;
                is_barrier_pending = true;
            }
            Update::Barrier { zxid: Some(_), .. } => return Ok(welcome.id),
            Update::Barrier { zxid: None, .. } => is_barrier_pending = false,
            _ => {}
        }
    }
    Err(ErrorKind::Interrupted.into())
}
