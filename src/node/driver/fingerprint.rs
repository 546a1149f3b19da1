//! Periodically rewrites the data directory's fingerprint, which reveals a copied or rolled-back
//! directory at the next start.

use super::Driver;
use crate::error::Error;
use log::{info, warn};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The time of the last fingerprint write, and the thread that may still be performing it.
pub struct FingerprintRefresh {
    last_write: Instant,
    /// Alive while that thread runs.
    writer: Weak<()>,
}

impl FingerprintRefresh {
    pub fn now() -> FingerprintRefresh {
        FingerprintRefresh { last_write: Instant::now(), writer: Weak::new() }
    }

    fn is_due(&self) -> bool {
        self.last_write.elapsed() >= REFRESH_INTERVAL && self.writer.strong_count() == 0
    }
}

impl Driver {
    /// Rewrites the fingerprint if recovery has just ended or a refresh is due. Must not be called
    /// during recovery.
    ///
    /// A failure is harmless: at the next start, the replica checks its state with its peers.
    pub(super) fn refresh_fingerprint(&mut self, was_recovering: bool) {
        if was_recovering {
            info!(
                "recovery is complete: the data directory holds everything that this replica \
                 acknowledged"
            );
            log_failure(self.shared.services.directory.settle());
            self.fingerprint = FingerprintRefresh::now();
        } else if self.fingerprint.is_due() {
            // Write on another thread, so that a hung disk does not block the driver.
            let alive = Arc::new(());
            let writer = Arc::downgrade(&alive);
            let started = self.shared.spawn("place", move |shared| {
                log_failure(shared.services.directory.settle());
                drop(alive);
            });
            log_failure(started.map_err(Error::from));
            self.fingerprint = FingerprintRefresh { last_write: Instant::now(), writer };
        }
    }
}

fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        warn!("{error}");
    }
}
