//! Tests of the library with real disks and sockets, inside the test process.

mod backup;
mod cluster;
mod disk;
mod mount;
mod peers;

use std::time::{Duration, Instant};

/// Polls until `condition` is true, more often than [`crate::support::eventually`]. Panics with
/// `description` after a minute.
fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "not within a minute: {description}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
