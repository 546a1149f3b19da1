//! Passes the observers of a replica that stops to the others, a few at a time.
//!
//! Hundreds that reconnect at once can overload those for longer than a lease. Here the next ones
//! leave only when the log shows that others have arrived, and the rest keep their connections.

use crate::node::api::status;
use crate::node::send_queue::Signal;
use crate::node::shared::Shared;
use crate::tree::OBSERVER_PREFIX;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The observers that are between two replicas at one time.
const MOVING_MAX: usize = 16;
/// This leaves half of the units' `TimeoutStopSec` to the backups and the mounts.
const TIME_MAX: Duration = Duration::from_secs(30);
/// If no session leaves for this long, the observers have nowhere to go.
const STANDSTILL_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Blocks until few observers are left, or no more of them move.
pub fn drain(shared: &Shared) {
    let send_queues = &shared.queues.send_queues;
    let began = Instant::now();
    let mut fewest = usize::MAX;
    let mut advanced_at = began;

    while began.elapsed() < TIME_MAX && advanced_at.elapsed() < STANDSTILL_MAX {
        let here = count_sessions(shared);
        if here.min(send_queues.count()) <= MOVING_MAX || !has_other_replica(shared) {
            return;
        }
        if !send_queues.is_draining.swap(true, Ordering::Relaxed) {
            log::info!("passing {here} observers to the other replicas");
        }
        if here < fewest {
            fewest = here;
            advanced_at = Instant::now();
        }

        let _ = send_queues.signals.send(Signal::Shed { kept: here - MOVING_MAX });
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn count_sessions(shared: &Shared) -> usize {
    let sessions = shared.tree.read().sessions();
    let here = sessions.iter().filter(|session| session.replica == shared.id);
    here.filter(|session| session.client.starts_with(OBSERVER_PREFIX)).count()
}

fn has_other_replica(shared: &Shared) -> bool {
    let members = shared.tree.read().members().len();
    members > 1 + status::unreachable_peers(shared).len()
}
