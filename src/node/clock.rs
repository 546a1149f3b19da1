//! What time it is here: the only place that asks the operating system for the replica.

use crate::cluster::clock;
use crate::replica::Moment;
use std::time::UNIX_EPOCH;

/// Now, by both clocks. The wall's is the C library's, so that tests can set it.
pub fn now() -> Moment {
    let wall = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    Moment { monotonic: clock::now(), wall }
}
