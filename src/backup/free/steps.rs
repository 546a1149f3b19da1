//! What each replica does with its own copy for `keepfs backup free`.

use crate::backup::Backup;
use crate::backup::error::error_text;
use crate::backup::file_id::FileId;
use crate::backup::store::Store;
use crate::backup_api::backups::Space;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// How long a node must be in use before a step is refused. Background checks take less.
const PATIENCE: Duration = Duration::from_secs(4);
/// A copy of files out of `snapshots/` has none open between two of them.
const BROWSING_GAP: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub node: String,
    pub repository: FileId,
    /// Whether the whole node goes.
    pub is_deleted: bool,
    pub step: Step,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Fails if the node is being read or written.
    Check,
    /// Does the same, and then deletes what waits.
    Sweep,
}

#[derive(Serialize, Deserialize)]
pub struct Progress {
    pub freed_bytes: u64,
    pub waiting_bytes: u64,
}

pub type Outcome = Result<Progress, String>;

pub fn take(backup: &Backup, request: &Request) -> Outcome {
    try_step(backup, request).map_err(|error| error_text(&error))
}

fn try_step(backup: &Backup, request: &Request) -> Result<Progress, Error> {
    // A writer that begins after this relies on nothing that has been pruned.
    backup.catalog.now()?;
    await_idle(backup, &request.node, &*backup.repositories.stores.get(request.repository)?)?;

    let measure = || match request.is_deleted {
        true => space_of_deleted(backup, request),
        false => space(backup, &request.node),
    };
    let before = measure()?;

    match request.step {
        Step::Check => return Ok(Progress { freed_bytes: 0, waiting_bytes: before.waiting_bytes }),
        Step::Sweep if request.is_deleted => {
            backup.deleter()?.delete_files_now(request.repository)?
        }
        Step::Sweep => backup.sweeper.lock().free(&request.node)?,
    }

    let after = measure()?;
    backup.await_scheduler()?;
    let freed_bytes = before.stored_bytes.saturating_sub(after.stored_bytes);
    Ok(Progress { freed_bytes, waiting_bytes: after.waiting_bytes })
}

fn space(backup: &Backup, node: &str) -> Result<Space, Error> {
    let repository = backup.repositories.existing(node, &*backup.catalog)?;
    backup.overview.measure(&*backup.catalog, &*backup.engine, node, &repository)
}

/// The catalog may have lost the node already.
fn space_of_deleted(backup: &Backup, request: &Request) -> Result<Space, Error> {
    let bytes = backup.repositories.stores.get(request.repository)?.bytes()?;
    Ok(Space { stored_bytes: bytes, waiting_bytes: bytes })
}

fn await_idle(backup: &Backup, node: &str, store: &Store) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        backup.browser.cache.let_go_of(node, BROWSING_GAP);
        let activity = if store.residency().has_writers() {
            "a backup or a prune is under way"
        } else if store.has_readers() {
            "a snapshot is being read"
        } else if store.restic_locks().has_fresh()? {
            "a restic client has a lock, which `restic unlock` removes if that client is gone"
        } else {
            return Ok(());
        };

        if began.elapsed() > PATIENCE || !backup.threads.shutdown().sleep(POLL_INTERVAL) {
            return Err(Error::Backup(format!("{activity}; try again later")));
        }
    }
}
