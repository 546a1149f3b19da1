//! The `after` hooks that this host still has to run.
//!
//! `after` undoes what `before` did, such as stopping a database. It is therefore recorded on the
//! host's disk before a run begins, and the record is removed when the hook has ended. If a run
//! loses its daemon or its scheduler, its hook is *abandoned*, and the host runs it by itself,
//! followed by `failed`.

use super::command;
use crate::backup::file_id::FileId;
use crate::backup::io::atomic_write::{AtomicWriter, sync_directory};
use crate::backup::model::progress::ProgressTracker;
use crate::error::Error;
use crate::util::escape;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the `after` and `failed` hooks may run once their run is canceled or abandoned.
pub const CLEANUP_GRACE: Duration = Duration::from_secs(120);
/// How long a stopping daemon waits for its runs and their hooks. It is longer than the kill of a
/// command, and leaves most of the units' `TimeoutStopSec` to the mounts.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The `after` hook of one run. Other releases read it, so only optional fields may be added.
#[derive(Serialize, Deserialize)]
pub struct AfterHook {
    pub node: String,
    pub strategy: String,
    pub command: String,
    pub limit: Option<Duration>,
    /// The `failed` hook, for a run that is interrupted.
    pub failed: Option<String>,
}

/// The recorded hooks of one host.
pub struct AfterHooks {
    directory: PathBuf,
    writer: AtomicWriter,
    /// The hooks of the runs in progress, by node.
    active: Mutex<BTreeMap<String, AfterHook>>,
    /// Locked while they run.
    abandoned: Mutex<Vec<AfterHook>>,
}

impl AfterHooks {
    /// Opens the records in `DATA/backup` or a state directory. Those that exist are abandoned.
    pub fn within(parent: &Path) -> Result<AfterHooks, Error> {
        let directory = parent.join("hooks");
        let writer = AtomicWriter::open(directory.join("tmp"))?;

        let mut abandoned = Vec::new();
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            match read_record(&entry.path()) {
                Ok(hook) => abandoned.push(hook),
                Err(error) => log::error!("ignoring the hook {}: {error}", entry.path().display()),
            }
        }

        Ok(AfterHooks { directory, writer, active: Mutex::default(), abandoned: abandoned.into() })
    }

    /// Records the hook of a run that is about to begin. A full disk does not prevent the run.
    pub fn begin(&self, hook: AfterHook) {
        let unfinished = self.active.lock().remove(&hook.node);
        if let Some(unfinished) = unfinished {
            self.run_alone(&unfinished);
        }

        let path = self.path(&hook.node);
        let text = serde_json::to_vec(&hook).expect("a hook is plain data");
        self.active.lock().insert(hook.node.clone(), hook);
        if let Err(error) = self.writer.put(&path, None, &mut |file| file.write_all(&text)) {
            log::warn!("backup: {error}; after a crash, the `after` hook would not run");
        }
    }

    /// Runs the node's hook through `run`, and removes its record. Fails if it was abandoned.
    pub fn finish(&self, node: &str, run: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        if self.active.lock().remove(node).is_none() {
            return Err(Error::Backup("`after` ran early, when the host lost its replica".into()));
        }

        let outcome = run();
        self.remove_record(node);
        outcome
    }

    pub fn has_active(&self) -> bool {
        !self.active.lock().is_empty()
    }

    /// Returns whether an abandoned hook has yet to end. It would undo the `before` of a new run.
    pub fn has_abandoned(&self) -> bool {
        self.abandoned.try_lock().is_none_or(|hooks| !hooks.is_empty())
    }

    /// Abandons the hooks of all runs in progress.
    pub fn abandon_active(&self) {
        let mut abandoned = self.abandoned.lock();
        abandoned.extend(std::mem::take(&mut *self.active.lock()).into_values());
    }

    /// Runs the abandoned hooks, or waits for the thread that does.
    pub fn run_abandoned(&self) {
        self.abandoned.lock().drain(..).for_each(|hook| self.run_alone(&hook));
    }

    fn run_alone(&self, AfterHook { node, strategy, command, limit, failed }: &AfterHook) {
        let name = escape::line(node);
        log::warn!("backup of {name}: running the hooks of an interrupted run");

        let run = |command: &str, result| {
            let variables = [result, ("KEEPFS_STRATEGY", strategy.as_str())];
            let tally = ProgressTracker::default();
            tally.stop("a hook of an interrupted run takes too long");

            let outcome = command::hook(node, command, &variables, &tally, CLEANUP_GRACE, *limit);
            if let Err(error) = outcome {
                log::error!("backup of {name}: {error}");
            }
        };
        run(command, ("KEEPFS_SNAPSHOT", ""));
        if let Some(failed) = failed {
            run(failed, ("KEEPFS_ERROR", "the run was interrupted"));
        }

        self.remove_record(node);
    }

    /// Removes the node's record, unless a later run has replaced it.
    fn remove_record(&self, node: &str) {
        let active = self.active.lock();
        let is_removed = !active.contains_key(node) && fs::remove_file(self.path(node)).is_ok();
        drop(active);

        if is_removed && let Err(error) = sync_directory(&self.directory) {
            log::warn!("backup: {error}");
        }
    }

    fn path(&self, node: &str) -> PathBuf {
        self.directory.join(FileId::of(node.as_bytes()).to_string())
    }
}

/// Reads a record. Its command will run as this user, so this user must own it.
fn read_record(path: &Path) -> io::Result<AfterHook> {
    let file = File::open(path)?;
    if file.metadata()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other("it belongs to another user"));
    }

    Ok(serde_json::from_reader(BufReader::new(file))?)
}
