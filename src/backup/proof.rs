//! Reading back: every file of every repository here is read once in a while, for a disk loses bits
//! that nobody touches. Takes no key. What is damaged is put away, and then missing, and the keeper
//! gets it from a peer.
//!
//! What is doubtful comes first: a file that changed, or whose proof was lost. The rest follows
//! when its proof has little time left, slowly: this disk has other work.

use super::Context;
use super::files::FileKind;
use super::ledger::{Key, now};
use super::store::{Present, Store};
use crate::error::Error;
use crossbeam_channel::RecvTimeoutError;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a file, as a multiple of the time it took to read it.
const PAUSE: u32 = 9;
/// The same after a doubtful one.
const PAUSE_IN_DOUBT: u32 = 1;
/// Looking for what is due takes at most this part of the time.
const SHARE: u32 = 50;

pub struct Prover {
    pub context: Arc<Context>,
}

/// A file to be read back.
struct Due {
    /// `None` is before all times.
    proven: Option<u64>,
    store: Arc<Store>,
    file: Key,
}

impl Prover {
    /// Until the backup stops.
    pub fn run(self) {
        let every = self.context.config.catch_up;
        let mut pause = every;
        while self.rest(pause) {
            let began = Instant::now();
            let due = self.due().unwrap_or_else(|error| {
                log::warn!("backup: cannot look for files to read back: {error}");
                Vec::new()
            });
            pause = every.max(began.elapsed() * SHARE);
            for due in due {
                if !self.read(&due) {
                    return;
                }
            }
        }
    }

    /// Whether the backup goes on after so long.
    fn rest(&self, pause: Duration) -> bool {
        self.context.stopping.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }

    /// What is to be read now, the longest unproven first.
    fn due(&self) -> Result<Vec<Due>, Error> {
        // Time enough is left to read the rest before its proof ends.
        let age = self.context.config.scrub.as_secs() / 5 * 4;
        let old = now().saturating_sub(age);
        let mut found = Vec::new();
        for store in self.context.repositories.stores.all()? {
            for kind in FileKind::ALL {
                let held = store.survey(kind)?.into_iter();
                let due = held.filter(|held| held.proven.is_none_or(|at| at < old));
                found.extend(due.map(|Present { file, proven }| Due {
                    proven,
                    store: store.clone(),
                    file: (file.kind, file.id),
                }));
            }
        }
        found.sort_by_key(|due| due.proven);
        Ok(found)
    }

    /// Reads a file back, and rests; false if the backup stops.
    fn read(&self, Due { proven, store, file: (kind, id) }: &Due) -> bool {
        let began = Instant::now();
        // Perhaps it went meanwhile: a pending snapshot does.
        if let Err(error) = store.prove(*kind, *id) {
            log::debug!("backup: {error}");
        }
        let pause = if proven.is_some() { PAUSE } else { PAUSE_IN_DOUBT };
        self.rest(began.elapsed() * pause)
    }
}
