//! The scrubber: periodically rereads every local repository file and checks its SHA-256, to detect
//! silent disk corruption.
//!
//! It needs no key. A damaged file is moved to `damaged/` and so becomes missing; the reconciler
//! then fetches it from a peer.
//!
//! Unverified files come first: those that changed or whose ledger entry was lost. The others are
//! read shortly before their verification expires, slowly, to leave the disk to other work.

use super::rotation::Rotation;
use crate::backup::file_id::FileKind;
use crate::backup::store::ledger::{FileKey, now};
use crate::backup::store::registry::StoreRegistry;
use crate::backup::store::{Present, Store};
use crate::error::Error;
use crate::util::threads::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a file, as a multiple of the time taken to read it.
const PAUSE_FACTOR: u32 = 9;
/// Like `PAUSE_FACTOR`, after an unverified file.
const UNVERIFIED_PAUSE_FACTOR: u32 = 1;
/// The minimum pause between scans for due files, as a multiple of a scan's duration.
const SCAN_PAUSE_FACTOR: u32 = 50;

/// Rereads this replica's files.
pub struct Scrubber {
    pub stores: Arc<StoreRegistry>,
    pub shutdown: Shutdown,
    /// The shortest pause between rounds.
    pub interval: Duration,
    /// How long the verification of a file stays valid.
    pub scrub_period: Duration,
}

/// A file that is due for scrubbing.
struct DueFile {
    /// Seconds since the epoch. `None` means unverified, and sorts first.
    verified_at: Option<u64>,
    store: Arc<Store>,
    file: FileKey,
}

impl Scrubber {
    /// Scrubs until the subsystem stops.
    pub fn run(self) {
        let interval = self.interval;
        let mut rotation = Rotation::default();
        let mut pause = interval;
        while self.shutdown.sleep(pause) {
            let began = Instant::now();
            let due = self.due_files(&mut rotation).unwrap_or_else(|error| {
                log::warn!("backup: cannot list the files to scrub: {error}");
                Vec::new()
            });
            pause = interval.max(began.elapsed() * SCAN_PAUSE_FACTOR);
            for due in due {
                if !self.scrub(&due) {
                    return;
                }
            }
        }
    }

    /// Returns the files to scrub now, least recently verified first.
    fn due_files(&self, rotation: &mut Rotation) -> Result<Vec<DueFile>, Error> {
        // Start at 80 % of the period, to finish before the verifications expire.
        let age = self.scrub_period.as_secs() / 5 * 4;
        let old = now().saturating_sub(age);
        let mut found = Vec::new();
        let stores = self.stores.all()?;
        rotation.advance(stores.len());

        for (_, store) in
            stores.iter().enumerate().filter(|(at, it)| rotation.includes(*at, it.ledger().count()))
        {
            for kind in FileKind::ALL {
                let held = store.survey(kind)?.into_iter();
                let due = held.filter(|held| held.proven.is_none_or(|at| at < old));
                found.extend(due.map(|Present { file, proven: verified_at }| DueFile {
                    verified_at,
                    store: store.clone(),
                    file: (file.kind, file.id),
                }));
            }
        }
        found.sort_by_key(|due| due.verified_at);
        Ok(found)
    }

    /// Verifies one file and then pauses. Returns `false` if the subsystem is stopping.
    fn scrub(&self, DueFile { verified_at, store, file: (kind, id) }: &DueFile) -> bool {
        let began = Instant::now();
        // The file may have disappeared since the scan, as a pending snapshot can.
        if let Err(error) = store.prove(*kind, *id) {
            log::debug!("backup: {error}");
        }
        let pause = if verified_at.is_some() { PAUSE_FACTOR } else { UNVERIFIED_PAUSE_FACTOR };
        self.shutdown.sleep(began.elapsed() * pause)
    }
}
