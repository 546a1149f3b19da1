//! Filters the change feed and wakes the scheduler for the changes that concern it.

use crate::backup::run::status::files::BackupDir;
use crate::cluster::{CacheSubscriber, Event};
use crate::error::Error;
use crate::tree::{Batch, Change, Ino, SessionId, Zxid};
use crate::util::threads::Spawner;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// What the scheduler read in its last tick.
#[derive(Default)]
pub struct WatchSet(Mutex<Watched>);

#[derive(Default)]
struct Watched {
    inodes: BTreeSet<Ino>,
    /// The sessions of the schedulers and of the agents' hosts. When one ends, its nodes fail.
    sessions: BTreeSet<SessionId>,
}

impl WatchSet {
    pub fn set(&self, inodes: BTreeSet<Ino>, sessions: BTreeSet<SessionId>) {
        *self.0.lock() = Watched { inodes, sessions };
    }

    fn is_touched_by(&self, batch: &Batch) -> bool {
        let watched = self.0.lock();
        let mut changes = batch.applied.iter().flat_map(|applied| &applied.changes);
        batch.reset
            || changes.any(|change| match change {
                Change::Added { parent: ino, .. }
                | Change::Removed { parent: ino, .. }
                | Change::Replaced { parent: ino, .. }
                | Change::Data { ino, .. } => watched.inodes.contains(ino),
                Change::SessionEnded { session } => watched.sessions.contains(session),
                _ => false,
            })
    }
}

/// A subscriber that caches nothing for readers, so writes never wait for it.
struct PassiveSubscriber(Arc<WatchSet>);

impl CacheSubscriber for PassiveSubscriber {
    fn is_untouched_by(&self, _batch: &Batch) -> bool {
        true
    }

    fn takes(&self, batch: &Batch) -> bool {
        !self.0.is_touched_by(batch)
    }

    fn pledges(&self, _: Zxid, _: &[Ino], _: Instant) -> bool {
        true
    }
}

/// Starts a thread that calls `wake` for each batch that touches a watched inode and for each
/// session change.
pub fn start(
    threads: &Spawner,
    backup_dir: &BackupDir,
    watched: Arc<WatchSet>,
    wake: impl Fn() + Send + 'static,
) -> Result<(), Error> {
    let reader = backup_dir.0.subscribe(Some(Arc::new(PassiveSubscriber(Arc::clone(&watched)))));
    let closer = reader.closer();
    threads.on_stop(move || closer.close());

    let cluster = backup_dir.0.clone();
    threads.spawn("backup watch", move || {
        while let Ok(event) = reader.next(None) {
            let Event::Batch(batch) = event else {
                // Work may be waiting for a new session, or must stop because the old one ended.
                wake();
                continue;
            };
            cluster.made_visible(batch.last);
            if watched.is_touched_by(&batch) {
                wake();
            }
        }
    })?;
    Ok(())
}
